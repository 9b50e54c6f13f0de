//! Tracks the read position in each task's log. A log can then be read again without returning a line twice.

use std::collections::BTreeMap;

use skep_proto::{Timestamp, v1::LogMessage};

/// The overlap when a log is read again, in seconds. The clocks of nodes differ, and the lines of one node may
/// arrive later than those of another.
const OVERLAP_SECONDS: i64 = 60;

/// Seconds and nanoseconds since 1970.
type Time = (i64, i32);

/// Returns the time when a line was written.
fn time(line: &LogMessage) -> Time {
    let at = line.timestamp.unwrap_or_default();
    (at.seconds, at.nanos)
}

/// The lines of logs that a client has read.
///
/// A log stream breaks when the leader changes. The client then reads the logs again from [`Self::resume_at`], and
/// [`Self::take`] identifies the new lines.
#[derive(Debug, Default)]
pub struct SeenLines {
    tasks: BTreeMap<String, Position>,
    newest: Option<Time>,
}

/// The position up to which the log of one task was read.
#[derive(Debug, Default)]
struct Position {
    /// The time of the last line, and the number of lines with this time.
    last: Time,
    count: usize,
    /// Counts the repeated lines with the time `last` while the log is read again. `None` after the first new line.
    again: Option<usize>,
}

impl SeenLines {
    /// Must be called before the log is read again.
    pub fn rewind(&mut self) {
        for position in self.tasks.values_mut() {
            position.again = Some(0);
        }
    }

    /// Remembers a line. Returns whether it is new.
    pub fn take(&mut self, line: &LogMessage) -> bool {
        let at = time(line);
        let task = self
            .tasks
            .entry(line.context().task_id.clone())
            .or_default();
        if let Some(again) = &mut task.again {
            if at < task.last {
                return false;
            }
            if at == task.last && *again < task.count {
                *again += 1;
                return false;
            }
            task.again = None;
        }
        if at > task.last || task.count == 0 {
            (task.last, task.count) = (at, 1);
        } else if at == task.last {
            task.count += 1;
        }
        self.newest = self.newest.max(Some(at));
        true
    }

    /// Returns the time from which the log must be read again. Returns `None` if no line was read.
    pub fn resume_at(&self) -> Option<Timestamp> {
        let (seconds, nanos) = self.newest?;
        Some(Timestamp {
            seconds: seconds.saturating_sub(OVERLAP_SECONDS),
            nanos,
        })
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::LogContext;

    use super::*;

    fn line(task: &str, second: i64) -> LogMessage {
        LogMessage {
            context: Some(LogContext {
                task_id: task.to_owned(),
                ..Default::default()
            }),
            timestamp: Some(Timestamp {
                seconds: second,
                nanos: 0,
            }),
            ..Default::default()
        }
    }

    #[test]
    fn what_comes_again_is_known_and_what_comes_later_is_new() {
        let mut seen = SeenLines::default();
        let mut new = |task: &str, seconds: &[i64]| -> Vec<bool> {
            seconds
                .iter()
                .map(|&second| seen.take(&line(task, second)))
                .collect()
        };
        // Clocks may be set back while a task writes.
        assert_eq!(new("a", &[100, 200, 199, 200]), [true; 4]);
        assert_eq!(new("b", &[50]), [true]);
        seen.rewind();
        let mut new = |task: &str, seconds: &[i64]| -> Vec<bool> {
            seconds
                .iter()
                .map(|&second| seen.take(&line(task, second)))
                .collect()
        };
        assert_eq!(
            new("a", &[200, 199, 200, 200, 199, 201]),
            [false, false, false, true, true, true]
        );
        assert_eq!(new("b", &[50, 50]), [false, true]);
        assert_eq!(new("c", &[1]), [true]);
        assert_eq!(seen.resume_at().unwrap().seconds, 201 - OVERLAP_SECONDS);
        assert!(SeenLines::default().resume_at().is_none());
    }
}
