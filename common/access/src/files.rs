//! Copies of files, directories and links. The functions block, and need a thread of a tokio runtime that may block.
//!
//! The processes of a task can change its files during a copy. So only the path that the user has named is resolved,
//! by the kernel and inside of a [`Root`]. Below it, each name is opened in its directory without following links.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod portable;
mod receive;
mod send;
#[cfg(test)]
mod tests;

use std::{
    fmt::Display,
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use rustix::{
    fs::{self, Mode, OFlags},
    io::Errno,
};
use tonic::{Code, Status};

#[cfg(target_os = "linux")]
use self::linux as system;
#[cfg(not(target_os = "linux"))]
use self::portable as system;
pub use self::{receive::receive, send::send};

/// The greatest depth of a directory. Deeper trees would need too many open files.
const MAX_DEPTH: usize = 128;
/// The permissions that the copy of a file keeps. A copy from the other side must not run with the rights of its new owner.
const PERMISSIONS: u32 = 0o777;

/// The place in which paths are resolved.
#[derive(Debug)]
pub enum Root {
    /// The files of this process.
    Here,
    /// The files of a task. No link and no `..` leads out of them.
    Task {
        /// The root directory.
        dir: OwnedFd,
        /// The user and the group of new files.
        owner: (u32, u32),
    },
}

impl Root {
    /// Returns a handle of a path.
    fn find(&self, path: &Path) -> Result<OwnedFd, Errno> {
        match self {
            Self::Here => fs::open(path, system::HANDLE, Mode::empty()),
            Self::Task { dir, .. } => system::find_inside(dir, path),
        }
    }
}

/// Returns the name that the copy of `source` gets in a directory. It is `.` if only the content is copied.
pub fn name(source: &str) -> &str {
    match source.trim_end_matches('/').rsplit('/').next() {
        None | Some("" | "..") => ".",
        Some(name) => name,
    }
}

/// Returns a handle of a name in a directory. It follows no link.
fn child(dir: impl AsFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    fs::openat(dir, name, system::HANDLE | OFlags::NOFOLLOW, Mode::empty())
}

fn refused(path: &Path, why: impl Display) -> Status {
    Status::failed_precondition(format!("{}: {why}", path.display()))
}

/// Returns a function that adds a path to an error of the system.
fn at<E: Into<io::Error>>(path: &Path) -> impl Fn(E) -> Status {
    move |error| {
        let error: io::Error = error.into();
        let code = match error.kind() {
            io::ErrorKind::NotFound => Code::NotFound,
            _ => Code::FailedPrecondition,
        };
        let text = match Errno::from_io_error(&error) {
            Some(Errno::NOSYS) => "copies need Linux 5.6 or later on the node".to_owned(),
            _ => error.to_string(),
        };
        let text = text.split(" (os error").next().unwrap_or_default();
        Status::new(code, format!("{}: {text}", path.display()))
    }
}
