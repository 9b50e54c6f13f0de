//! Shows the progress of a service as bars on a terminal, as lines elsewhere, or not at all.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use skep_client::Progress;

use super::{
    notice::notice,
    text::{self, RUNNING},
};
use crate::output::one_line;

/// Shows the progress of a service.
pub(crate) trait Report: Send {
    /// Shows `progress`, replacing the previous progress.
    fn show(&mut self, progress: &Progress) -> io::Result<()>;

    /// Ends the drawing. The last progress stays on the screen.
    fn finish(&mut self) {}
}

/// Shows nothing.
pub(crate) struct Quiet;

impl Report for Quiet {
    fn show(&mut self, _: &Progress) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a line for each change.
pub(crate) struct Lines<W> {
    out: W,
    /// The last line about each subject: the summary, each task, the stage.
    shown: BTreeMap<String, String>,
}

impl<W: Write + Send> Lines<W> {
    pub(crate) fn new(out: W) -> Self {
        Self {
            out,
            shown: BTreeMap::new(),
        }
    }

    fn line(&mut self, subject: &str, line: String) -> io::Result<()> {
        if self.shown.get(subject) != Some(&line) {
            writeln!(self.out, "{line}")?;
            self.shown.insert(subject.to_owned(), line);
        }
        Ok(())
    }
}

impl<W: Write + Send> Report for Lines<W> {
    fn show(&mut self, progress: &Progress) -> io::Result<()> {
        if let Some(reason) = &progress.rollback {
            self.line("rollback", format!("rollback: {}", one_line(reason)))?;
        }
        self.line("overall", text::overall(progress))?;
        for slot in text::rows(progress) {
            self.line(&format!("task {}", slot.name), text::row(slot))?;
        }
        if let Some(notice) = notice(progress) {
            self.line("notice", notice)?;
        }
        match text::stage(progress, false) {
            Some(stage) => self.line("stage", stage)?,
            // The same stage is shown again if tasks fail in between.
            None => drop(self.shown.remove("stage")),
        }
        self.out.flush()
    }
}

/// Draws bars on stderr.
pub(crate) struct Bars {
    screen: MultiProgress,
    overall: ProgressBar,
    rows: BTreeMap<String, ProgressBar>,
    /// The line below the tasks.
    footer: Option<ProgressBar>,
}

impl Bars {
    pub(crate) fn new() -> Self {
        // By default, the bars are drawn on stderr. They are hidden if stderr is not a terminal.
        let screen = MultiProgress::new();
        let overall = screen.add(text_bar());
        Self {
            screen,
            overall,
            rows: BTreeMap::new(),
            footer: None,
        }
    }
}

impl Report for Bars {
    fn show(&mut self, progress: &Progress) -> io::Result<()> {
        let overall = text::overall(progress);
        self.overall.set_message(match &progress.rollback {
            Some(reason) => format!("rollback: {}\n{overall}", one_line(reason)),
            None => overall,
        });
        let slots = text::rows(progress);
        let is_gone = |name: &String| !slots.iter().any(|slot| slot.name == *name);
        for (_, bar) in self.rows.extract_if(.., |name, _| is_gone(name)) {
            bar.finish_and_clear();
            self.screen.remove(&bar);
        }
        let mut above = self.overall.clone();
        for slot in slots {
            let bar = self.rows.entry(slot.name.clone()).or_insert_with(|| {
                let bar = ProgressBar::new(RUNNING).with_prefix(slot.name.clone());
                self.screen.insert_after(&above, bar)
            });
            bar.set_style(style(slot.error.is_some()));
            bar.set_message(match text::error(slot) {
                Some(error) => format!("{:<9} {error}", text::state(slot)),
                None => text::state(slot),
            });
            bar.set_position(text::position(slot));
            bar.tick();
            above = bar.clone();
        }
        let stage = text::stage(progress, true);
        match (stage.or_else(|| notice(progress)), &self.footer) {
            (Some(text), shown) => {
                let bar = shown.clone().unwrap_or_else(|| self.screen.add(text_bar()));
                bar.set_message(text);
                self.footer = Some(bar);
            }
            (None, Some(bar)) => {
                bar.finish_and_clear();
                self.screen.remove(bar);
                self.footer = None;
            }
            (None, None) => {}
        }
        Ok(())
    }

    fn finish(&mut self) {
        let bars = self
            .rows
            .values()
            .chain([&self.overall])
            .chain(&self.footer);
        bars.for_each(ProgressBar::abandon);
    }
}

/// A bar that is only a message.
fn text_bar() -> ProgressBar {
    ProgressBar::new(1).with_style(template("{msg}"))
}

/// Returns the style of a task's line: a bar, or an error message.
fn style(error: bool) -> ProgressStyle {
    if error {
        template("{prefix}: {msg}")
    } else {
        template("{prefix}: {msg:9} [{bar:40}]").progress_chars("=> ")
    }
}

fn template(text: &str) -> ProgressStyle {
    ProgressStyle::with_template(text).expect("the templates of this file are well formed")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skep_client::convergence::{Slot, Stage};
    use skep_proto::v1::TaskState;

    use super::*;

    fn progress(ready: u64, states: &[TaskState]) -> Progress {
        let slot = |(index, &state): (usize, &TaskState)| Slot {
            name: format!("{}/2", index + 1),
            state,
            error: None,
        };
        Progress {
            ready,
            wanted: 2,
            slots: states.iter().enumerate().map(slot).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn lines_are_written_only_when_they_change() {
        let stable = |left| Stage::Stability {
            period: Duration::from_secs(5),
            left: Duration::from_secs(left),
        };
        let mut all = [
            progress(0, &[TaskState::New, TaskState::New]),
            progress(0, &[TaskState::New, TaskState::New]),
            progress(1, &[TaskState::Running, TaskState::New]),
            progress(2, &[TaskState::Running, TaskState::Running]),
            progress(2, &[TaskState::Running, TaskState::Running]),
        ];
        all[3].stage = stable(5);
        all[4].stage = stable(4);
        let mut out = Vec::new();
        let mut lines = Lines::new(&mut out);
        all.iter().for_each(|one| lines.show(one).unwrap());
        let expected = "\
overall progress: 0 out of 2 tasks
1/2: new
2/2: new
overall progress: 1 out of 2 tasks
1/2: running
overall progress: 2 out of 2 tasks
2/2: running
verify: Waiting 5 seconds to verify that tasks are stable...
";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn each_task_has_a_bar() {
        let mut bars = Bars::new();
        let mut first = progress(0, &[TaskState::New, TaskState::Running]);
        first.slots[0].error = Some("no suitable node".to_owned());
        bars.show(&first).unwrap();
        assert_eq!(bars.rows.len(), 2);
        assert_eq!(bars.rows["2/2"].position(), RUNNING);
        assert_eq!(bars.rows["1/2"].message(), "new       no suitable node");
        let mut second = progress(1, &[TaskState::Running]);
        second.stage = Stage::Update;
        bars.show(&second).unwrap();
        assert_eq!(bars.rows.len(), 1);
        assert!(bars.footer.is_some());
        bars.show(&progress(1, &[TaskState::New])).unwrap();
        assert!(bars.footer.is_none());
        bars.finish();
        assert!(bars.overall.is_finished());
    }
}
