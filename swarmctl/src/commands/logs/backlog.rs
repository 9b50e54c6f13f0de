//! Sorts the lines of several tasks by time, within bounded memory.

use skep_proto::v1::LogMessage;

use super::Tail;

/// The maximum size of the lines that wait to be sorted, in bytes. Nodes send at about the same speed. So at this
/// limit, the older half of the lines should be complete and can be printed.
const MAX_BYTES: usize = 64 << 20;

/// The approximate memory of a line in addition to its text, in bytes.
const OVERHEAD: usize = 256;

/// Returns the time when a line was written, in seconds and nanoseconds since 1970.
fn time(line: &LogMessage) -> (i64, i32) {
    let at = line.timestamp.unwrap_or_default();
    (at.seconds, at.nanos)
}

/// Lines that wait to be printed.
pub(super) struct Backlog {
    lines: Vec<LogMessage>,
    bytes: usize,
    tail: Tail,
    max_bytes: usize,
}

impl Backlog {
    /// Creates an empty backlog. It keeps only the newest lines if `tail` limits their number.
    pub(super) fn new(tail: Tail) -> Self {
        Self {
            lines: Vec::new(),
            bytes: 0,
            tail,
            max_bytes: MAX_BYTES,
        }
    }

    /// Adds lines. If there are too many, returns the older half, which must be printed now.
    pub(super) fn add(&mut self, lines: impl IntoIterator<Item = LogMessage>) -> Vec<LogMessage> {
        for line in lines {
            self.bytes += line.data.len() + OVERHEAD;
            self.lines.push(line);
        }
        if self.bytes <= self.max_bytes {
            return Vec::new();
        }
        self.sort();
        let newer = self.lines.split_off(self.lines.len().div_ceil(2));
        let older = std::mem::replace(&mut self.lines, newer);
        self.bytes = self
            .lines
            .iter()
            .map(|line| line.data.len() + OVERHEAD)
            .sum();
        older
    }

    /// Returns the remaining lines.
    pub(super) fn finish(mut self) -> Vec<LogMessage> {
        self.sort();
        self.lines
    }

    fn sort(&mut self) {
        // The sort is stable, so lines of one task with the same time keep their order.
        self.lines.sort_by_key(time);
        if let Tail::Last(count) = self.tail {
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            self.lines.drain(..self.lines.len().saturating_sub(count));
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::Timestamp;

    use super::*;

    fn line(second: i64) -> LogMessage {
        LogMessage {
            timestamp: Some(Timestamp {
                seconds: second,
                nanos: 0,
            }),
            ..Default::default()
        }
    }

    fn seconds(lines: &[LogMessage]) -> Vec<i64> {
        lines.iter().map(|line| time(line).0).collect()
    }

    #[test]
    fn n19_lines_of_several_tasks_come_in_the_order_of_time() {
        let mut backlog = Backlog::new(Tail::All);
        assert!(backlog.add([1, 3, 5].map(line)).is_empty());
        assert!(backlog.add([2, 4, 6].map(line)).is_empty());
        assert_eq!(seconds(&backlog.finish()), [1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn n18_the_newest_lines_are_those_of_all_tasks() {
        let mut backlog = Backlog::new(Tail::Last(2));
        backlog.add([1, 2].map(line));
        backlog.add([7, 8].map(line));
        assert_eq!(seconds(&backlog.finish()), [7, 8]);
        assert!(Backlog::new(Tail::Last(0)).finish().is_empty());
    }

    #[test]
    fn a_large_log_is_printed_while_it_is_read() {
        let mut backlog = Backlog::new(Tail::All);
        backlog.max_bytes = 10 * OVERHEAD;
        let mut printed = Vec::new();
        for second in 0..100 {
            printed.extend(backlog.add([line(2 * second + 1), line(2 * second)]));
            assert!(backlog.lines.len() <= 12);
        }
        printed.extend(backlog.finish());
        assert_eq!(seconds(&printed), (0..200).collect::<Vec<_>>());
    }
}
