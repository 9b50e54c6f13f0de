//! Shows the steps of an operation: as a bar on a terminal, as lines elsewhere, or not at all.

use std::{io, time::Duration};

use indicatif::{ProgressBar, ProgressStyle};
use skep_proto::skep::CheckpointProgress;

use crate::{Io, output::one_line};

/// The time between two frames of the spinner.
const TICK: Duration = Duration::from_millis(100);

/// Shows the steps of an operation.
pub(crate) enum Steps {
    Quiet,
    /// Writes a line for each step. The string is the most recent step.
    Lines(String),
    Bar(ProgressBar),
}

impl Steps {
    /// Chooses a bar if stderr is a terminal, and lines otherwise. Shows nothing if `is_quiet` is set.
    pub(crate) fn new(io: &Io, is_quiet: bool) -> Self {
        match (is_quiet, io.err_is_terminal) {
            (true, _) => Self::Quiet,
            (false, true) => {
                let bar = ProgressBar::new_spinner();
                bar.enable_steady_tick(TICK);
                Self::Bar(bar)
            }
            (false, false) => Self::Lines(String::new()),
        }
    }

    /// Shows `progress`, replacing the previous progress.
    pub(crate) fn show(&mut self, io: &mut Io, progress: &CheckpointProgress) -> io::Result<()> {
        let step = one_line(&progress.step);
        if step.is_empty() {
            return Ok(());
        }
        match self {
            Self::Quiet => {}
            Self::Lines(last) if *last == step => {}
            Self::Lines(last) => {
                writeln!(io.err, "{step}")?;
                io.err.flush()?;
                *last = step;
            }
            Self::Bar(bar) => {
                bar.set_style(match progress.bytes_total {
                    0 => style("{spinner} {msg}"),
                    _ => style("{msg} [{bar:30}] {binary_bytes}/{binary_total_bytes}"),
                });
                if progress.bytes_total > 0 {
                    bar.set_length(progress.bytes_total);
                    bar.set_position(progress.bytes_done);
                }
                bar.set_message(step);
            }
        }
        Ok(())
    }
}

impl Drop for Steps {
    fn drop(&mut self) {
        if let Self::Bar(bar) = self {
            bar.finish_and_clear();
        }
    }
}

fn style(text: &str) -> ProgressStyle {
    ProgressStyle::with_template(text)
        .expect("the templates of this file are well formed")
        .progress_chars("=> ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_has_the_bytes_of_its_step() {
        let mut io = Io::process();
        io.err_is_terminal = true;
        let mut steps = Steps::new(&io, false);
        let progress = |bytes_done, bytes_total| CheckpointProgress {
            step: "transferring".to_owned(),
            bytes_done,
            bytes_total,
            result: None,
        };
        for (done, total) in [(0, 0), (10, 30), (30, 30), (0, 0)] {
            steps.show(&mut io, &progress(done, total)).unwrap();
        }
        let Steps::Bar(bar) = &steps else {
            panic!("no bar");
        };
        assert_eq!((bar.position(), bar.length()), (30, Some(30)));
        assert_eq!(bar.message(), "transferring");
    }
}
