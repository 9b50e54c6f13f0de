//! Copies of files, directories and links. The functions block, and need a thread of a tokio runtime that may block.
//!
//! The processes of a task can change its files during a copy. So only the path that the user has named is resolved,
//! by the kernel and inside of a [`Root`]. Below it, each name is opened in its directory without following links.

mod receive;
mod send;
#[cfg(test)]
mod tests;

use std::{
    fmt::Display,
    io,
    os::fd::{AsFd, AsRawFd as _, OwnedFd},
    path::Path,
};

use rustix::{
    fs::{self, Mode, OFlags, ResolveFlags},
    io::Errno,
};
use tonic::{Code, Status};

pub use self::{receive::receive, send::send};

/// The greatest depth of a directory. Deeper trees would need too many open files.
const MAX_DEPTH: usize = 128;
/// The permissions that the copy of a file keeps. A copy from the other side must not run with the rights of its new owner.
const PERMISSIONS: u32 = 0o777;
/// The types of `/proc`, `/sys` and the control groups. The daemon has more rights to their files than a task.
const KERNEL_FILE_SYSTEMS: [u64; 4] = [0x9fa0, 0x6265_6572, 0x0027_e0eb, 0x6367_7270];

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
    /// Returns a handle of a path, without opening the file itself.
    fn find(&self, path: &Path) -> Result<OwnedFd, Errno> {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let Self::Task { dir, .. } = self else {
            return fs::open(path, flags, Mode::empty());
        };
        let inside = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        let open = |_| fs::openat2(dir, path, flags, Mode::empty(), inside);
        // The kernel asks for another attempt if anything was renamed or mounted meanwhile.
        let mut attempts = (0..100).map(open);
        let found = attempts.find(|it| !matches!(it, Err(Errno::AGAIN)));
        found.unwrap_or(Err(Errno::AGAIN))
    }
}

/// Returns the name that the copy of `source` gets in a directory. It is `.` if only the content is copied.
pub fn name(source: &str) -> &str {
    match source.trim_end_matches('/').rsplit('/').next() {
        None | Some("" | "..") => ".",
        Some(name) => name,
    }
}

/// Returns a handle of a name in a directory, or of the link that has the name.
fn child(dir: impl AsFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    fs::openat(dir, name, flags, Mode::empty())
}

/// Opens the file of a handle for reading. Its type cannot have changed, so this never opens a device by mistake.
fn reopen(handle: &OwnedFd) -> Result<OwnedFd, Errno> {
    fs::open(
        path_of(handle),
        OFlags::RDONLY | OFlags::CLOEXEC,
        Mode::empty(),
    )
}

fn path_of(file: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn is_of_kernel(handle: &OwnedFd) -> bool {
    fs::fstatfs(handle).is_ok_and(|it| KERNEL_FILE_SYSTEMS.contains(&(it.f_type as u64)))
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
