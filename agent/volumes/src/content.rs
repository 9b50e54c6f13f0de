//! The content of volumes: archives, and copies on other nodes. Everything here blocks.
//!
//! Owners, modes, times, links, devices, extended attributes and holes are kept. No link is ever followed.

mod archive;
mod checksums;
mod duplicate;
mod pages;
mod receiver;
mod record;
mod sender;
#[cfg(test)]
mod standby_tests;
#[cfg(test)]
mod tests;

use std::{
    collections::HashSet,
    io,
    path::Path,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use skep_host::walk::{Event, Walk};

pub use self::{
    archive::{export, import},
    checksums::{Checksums, Verifier, fingerprint},
    duplicate::{Twin, duplicate},
    pages::describe,
    receiver::{patch, receive},
    sender::Sender,
};

/// The greatest depth of a directory. Each level needs an open file.
const MAX_DEPTH: usize = 256;
/// The number of directories above which a tree counts as data, even without a file.
const MAX_DIRECTORIES: usize = 10_000;
/// The unit of `st_blocks` in bytes.
const STAT_BLOCK: u64 = 512;

/// Returns the bytes that a directory uses on its disk. `None` if it cannot be read before the deadline.
pub fn size(directory: &Path, deadline: Instant) -> Option<u64> {
    let (mut sum, mut linked) = (0, HashSet::new());
    for entry in Walk::open(directory).ok()? {
        let entry = entry
            .ok()
            .filter(|entry| entry.depth <= MAX_DEPTH && Instant::now() < deadline)?;
        if entry.event == Event::File
            && (entry.stat.st_nlink == 1 || linked.insert(entry.stat.st_ino))
        {
            sum += u64::try_from(entry.stat.st_blocks).unwrap_or(0) * STAT_BLOCK;
        }
    }
    Some(sum)
}

/// Whether a tree may have more than directories. Those also remain of deleted files, and are on a new disk or a mount point.
pub(crate) fn has_files(directory: &Path) -> io::Result<bool> {
    // Each directory is entered and left.
    Ok(Walk::open(directory)?.enumerate().any(|(step, entry)| {
        step >= 2 * MAX_DIRECTORIES || entry.map_or(true, |entry| entry.event == Event::File)
    }))
}

/// Whether anything in a directory has changed after `time`.
pub(crate) fn has_changed_since(directory: &Path, time: SystemTime) -> io::Result<bool> {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let since = (since.as_secs(), u64::from(since.subsec_nanos()));
    for entry in Walk::open(directory)? {
        let stat = entry?.stat;
        // Programs can set the time of a modification, but not this one.
        if (stat.st_ctime.unsigned_abs(), stat.st_ctime_nsec) > since {
            return Ok(true);
        }
    }
    Ok(false)
}
