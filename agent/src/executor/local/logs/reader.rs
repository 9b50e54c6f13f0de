//! Reads a log, even while it is written and rotated.

use std::{
    collections::VecDeque,
    io::{self, Read as _},
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::stream::{self, BoxStream, StreamExt as _};
use skep_proto::v1::{LogStream, LogSubscriptionOptions};
use tokio::time::sleep;

use super::{
    END,
    files::{self, Part},
    line,
};
use crate::executor::{Failure, LogLine};

/// The number of bytes that are read at once.
const CHUNK: u64 = 64 << 10;
/// The longest line in bytes. A longer one can only be damage and is skipped.
const MAX_LINE: usize = 64 << 10;
/// The shortest and the longest pause before a follower checks for new lines. The pause grows while there are none.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Returns the lines of the log in `dir` that `options` select.
pub(crate) fn read(
    dir: PathBuf,
    options: LogSubscriptionOptions,
) -> BoxStream<'static, Result<LogLine, Failure>> {
    let reader = Reader {
        dir,
        filter: LineFilter::new(&options),
        // `-(n + 1)` means the last n lines. 0 means all lines.
        tail: (options.tail < 0).then(|| options.tail.unsigned_abs() - 1),
        follow: options.follow,
        files: None,
        rest: Vec::new(),
        lines: VecDeque::new(),
    };
    stream::unfold(Some(reader), |reader| async {
        let mut reader = reader?;
        match reader.next().await {
            Ok(Some(line)) => Some((Ok(line), Some(reader))),
            Ok(None) => None,
            Err(error) => {
                let failure = Failure::Fatal(format!("cannot read the log: {error}"));
                Some((Err(failure), None))
            }
        }
    })
    .boxed()
}

/// Selects lines by time and stream.
#[derive(Clone, Debug)]
struct LineFilter {
    since: (i64, i32),
    stdout: bool,
    stderr: bool,
}

impl LineFilter {
    fn new(options: &LogSubscriptionOptions) -> Self {
        let has = |stream| options.streams.is_empty() || options.streams.contains(&(stream as i32));
        let since = options.since.as_ref();
        Self {
            since: since.map_or((i64::MIN, 0), |since| (since.seconds, since.nanos)),
            stdout: has(LogStream::Stdout),
            stderr: has(LogStream::Stderr),
        }
    }

    fn matches(&self, line: &LogLine) -> bool {
        let stream = match line.stream {
            LogStream::Stdout => self.stdout,
            _ => self.stderr,
        };
        stream && (line.timestamp.seconds, line.timestamp.nanos) >= self.since
    }
}

struct Reader {
    dir: PathBuf,
    filter: LineFilter,
    /// The number of last lines to return. It applies only to the lines that exist at the start.
    tail: Option<u64>,
    follow: bool,
    /// The files that are not read completely, oldest first. `None` before the start.
    files: Option<VecDeque<Part>>,
    /// An incomplete line at the end of the last chunk.
    rest: Vec<u8>,
    /// The selected lines of the last chunk.
    lines: VecDeque<LogLine>,
}

impl Reader {
    async fn next(&mut self) -> io::Result<Option<LogLine>> {
        let mut pause = MIN_PAUSE;
        loop {
            if let Some(line) = self.lines.pop_front() {
                return Ok(Some(line));
            }
            // The reader moves to a thread that can block, and back.
            let mut away = std::mem::replace(self, Self::empty());
            let (back, more) = tokio::task::spawn_blocking(move || {
                let more = away.fill();
                (away, more)
            })
            .await
            .map_err(io::Error::other)?;
            *self = back;
            match more? {
                More::Read => pause = MIN_PAUSE,
                More::Nothing => {
                    sleep(pause).await;
                    pause = (pause * 2).min(MAX_PAUSE);
                }
                More::End if self.lines.is_empty() => return Ok(None),
                More::End => {}
            }
        }
    }

    fn empty() -> Self {
        Self {
            dir: PathBuf::new(),
            filter: LineFilter::new(&LogSubscriptionOptions::default()),
            tail: None,
            follow: false,
            files: None,
            rest: Vec::new(),
            lines: VecDeque::new(),
        }
    }

    /// Reads the next chunk.
    fn fill(&mut self) -> io::Result<More> {
        // This must come before the read. Otherwise lines that are written between the two would be missed.
        let over = !self.follow || is_over(&self.dir);
        if self.files.is_none() {
            let mut files: VecDeque<_> = files::open_all(&self.dir)?.into();
            if files.is_empty() {
                return Ok(if over { More::End } else { More::Nothing });
            }
            if let Some(tail) = self.tail.take() {
                let all = count(&mut files, &self.filter)?;
                skip(&mut files, &self.filter, all.saturating_sub(tail))?;
            }
            self.files = Some(files);
        }
        let Some(files) = &mut self.files else {
            return Ok(More::End);
        };
        while let Some(file) = files.front_mut() {
            let number = file.number;
            // This must come before the read. If the file was rotated already, the read returns all that is left of it.
            let is_rotated = is_rotated(number, &self.dir)?;
            if read_chunk(file, &mut self.rest)? {
                let filter = &self.filter;
                let lines = &mut self.lines;
                split(&mut self.rest, |line| {
                    if filter.matches(&line) {
                        lines.push_back(line);
                    }
                });
                return Ok(More::Read);
            }
            if files.len() > 1 {
                files.pop_front();
                self.rest.clear();
                continue;
            }
            if !is_rotated {
                return Ok(if over { More::End } else { More::Nothing });
            }
            // Continues with the files that are newer than this one. If this one is already removed, all others are
            // newer.
            let all = files::open_all(&self.dir)?;
            // An older file that was compressed can have had the same number.
            let at = all.iter().rposition(|other| other.number == number);
            let next = at.map_or(0, |at| at + 1);
            if next >= all.len() {
                return Ok(if over { More::End } else { More::Nothing });
            }
            *files = all.into_iter().skip(next).collect();
            self.rest.clear();
        }
        Ok(More::End)
    }
}

/// The result of reading a chunk.
enum More {
    Read,
    /// There are no new lines yet.
    Nothing,
    /// There will be no more lines.
    End,
}

/// Whether the log is complete.
fn is_over(dir: &Path) -> bool {
    dir.join(END).exists() || !dir.exists()
}

/// Whether the file with this inode number is no longer the newest one.
fn is_rotated(number: u64, dir: &Path) -> io::Result<bool> {
    Ok(files::current(dir)?.is_some_and(|current| current != number))
}

/// Appends a chunk to `rest`. Returns `false` at the end of the file.
fn read_chunk(file: &mut Part, rest: &mut Vec<u8>) -> io::Result<bool> {
    Ok(file.take(CHUNK).read_to_end(rest)? > 0)
}

/// Removes the complete lines from `rest`, and calls `each` with them.
fn split(rest: &mut Vec<u8>, mut each: impl FnMut(LogLine)) {
    let mut start = 0;
    while let Some(length) = memchr::memchr(b'\n', &rest[start..]) {
        if let Some(line) = line::decode(&rest[start..start + length]) {
            each(line);
        }
        start += length + 1;
    }
    rest.drain(..start);
    if rest.len() > MAX_LINE {
        rest.clear();
    }
}

/// Counts the selected lines. Afterwards, the files are at their starts again.
fn count(files: &mut VecDeque<Part>, filter: &LineFilter) -> io::Result<u64> {
    let mut count = 0;
    for file in files {
        let mut rest = Vec::new();
        while read_chunk(file, &mut rest)? {
            split(&mut rest, |line| count += u64::from(filter.matches(&line)));
        }
        file.seek(0)?;
    }
    Ok(count)
}

/// Skips this number of selected lines.
fn skip(files: &mut VecDeque<Part>, filter: &LineFilter, mut lines: u64) -> io::Result<()> {
    while lines > 0 {
        let Some(file) = files.front_mut() else {
            return Ok(());
        };
        let mut at = 0_u64;
        let mut rest = Vec::new();
        while read_chunk(file, &mut rest)? {
            let mut start = 0;
            while lines > 0
                && let Some(length) = memchr::memchr(b'\n', &rest[start..])
            {
                let line = line::decode(&rest[start..start + length]);
                lines -= u64::from(line.is_some_and(|line| filter.matches(&line)));
                start += length + 1;
            }
            if rest.len() - start > MAX_LINE {
                start = rest.len();
            }
            rest.drain(..start);
            at += start as u64;
            if lines == 0 {
                file.seek(at)?;
                return Ok(());
            }
        }
        if files.len() == 1 {
            return Ok(());
        }
        files.pop_front();
    }
    Ok(())
}
