//! The logs of tasks.
//!
//! A task writes to two named pipes in its directory. It also has them open for reading, so they survive the daemon.
//! While no daemon runs, the output waits in the pipes. If a pipe is full, the task is blocked until the next daemon
//! reads it.
//!
//! The daemon adds a timestamp to each line and writes it to files, which are rotated by size. With the drivers
//! `journald` and `syslog`, it also forwards the lines.

mod collector;
mod files;
mod forwarder;
pub(crate) mod line;
mod options;
pub(crate) mod pieces;
mod reader;
mod routing;
pub(crate) mod shelf;

pub(crate) use self::reader::read;
pub(crate) use self::{
    collector::{Collector, Ends, Pipes},
    options::Options,
    routing::{ImageFacts, Routing},
    shelf::Shelf,
};

use std::{fs, io, path::Path};

use skep_proto::v1::LogStream;

use crate::executor::LogLine;

/// The names of the log drivers.
pub(crate) const DRIVERS: [&str; 4] = ["journald", "json-file", "local", "syslog"];

/// This file exists if the log is complete.
pub(crate) const END: &str = "log.end";

/// The start of a line that stands for missing ones.
pub(crate) const GAP: &str = "[skep]";

/// Whether a directory has the files of a log.
pub(crate) fn exists(dir: &Path) -> bool {
    files::path(dir, 0).exists()
}

/// Adds lines from another source to the log in a directory. Blocks.
pub(crate) fn append(dir: &Path, lines: &[LogLine]) -> io::Result<()> {
    let mut text = Vec::new();
    for LogLine {
        timestamp,
        stream,
        data,
    } in lines
    {
        let time = jiff::Timestamp::new(timestamp.seconds, timestamp.nanos).unwrap_or_default();
        for piece in data
            .split_inclusive(|byte| *byte == b'\n')
            .flat_map(|text| text.chunks(line::MAX_PIECE))
        {
            line::encode(&mut text, time, *stream, piece);
        }
    }
    crate::disk::create_dir(dir)?;
    files::Writer::open(dir, Options::default())?.write(&text)
}

/// Ends the log of a task that ran when the machine stopped. The kernel may not have stored its last lines. Blocks.
pub(crate) fn mark_cut(dir: &Path) -> io::Result<()> {
    if !exists(dir) || dir.join(END).exists() {
        return Ok(());
    }
    let (mut text, mut unlimited) = (Vec::new(), Options::default());
    let words =
        format!("{GAP} the machine has restarted; the last lines before that may be missing\n");
    line::encode(
        &mut text,
        jiff::Timestamp::now(),
        LogStream::Stderr,
        words.as_bytes(),
    );
    unlimited.max_size = u64::MAX;
    files::Writer::open(dir, unlimited)?.write(&text)?;
    end(dir)
}

/// Marks a log as complete.
pub(crate) fn end(dir: &Path) -> io::Result<()> {
    match fs::write(dir.join(END), "") {
        // The task has no directory, so it has no log either.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        written => written,
    }
}

/// Marks a log as incomplete, because the task starts.
fn begin(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(END)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
