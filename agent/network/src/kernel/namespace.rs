//! Network namespaces. An open file, a socket or a mount keeps one alive.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd as _, AsRawFd as _},
    path::Path,
};

use nix::sched::{CloneFlags, unshare};
use rustix::{
    mount::{UnmountFlags, mount_bind, unmount},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};

/// The network namespace of the calling thread.
pub(crate) const OWN: &str = "/proc/thread-self/ns/net";

/// Takes the thread back to its namespace, also after a panic.
struct Return(File);

impl Drop for Return {
    fn drop(&mut self) {
        if enter(&self.0).is_err() {
            // The thread would do its later work in the network of a container.
            std::process::abort();
        }
    }
}

/// Creates a namespace without leaving the present one.
pub(crate) fn create() -> io::Result<File> {
    let _return = Return(File::open(OWN)?);
    unshare(CloneFlags::CLONE_NEWNET)?;
    File::open(OWN)
}

/// Opens a namespace. Fails if the file is something else, such as a mount point that is not mounted yet.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    inside(&file, || Ok(()))?;
    Ok(file)
}

/// Opens the namespace that is mounted at `path`, or mounts a new one there.
pub(crate) fn mounted(path: &Path) -> io::Result<File> {
    open(path).or_else(|_| {
        let file = create()?;
        File::create(path)?;
        mount_bind(format!("/proc/self/fd/{}", file.as_raw_fd()), path)?;
        Ok(file)
    })
}

/// Reverses [`mounted`].
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    // If a mount remains, the next call fails.
    let _ = unmount(path, UnmountFlags::DETACH);
    fs::remove_file(path)
}

/// Runs `work` in a namespace. Only this thread enters it.
pub(crate) fn inside<T>(namespace: &File, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let _return = Return(File::open(OWN)?);
    enter(namespace)?;
    work()
}

fn enter(namespace: &File) -> io::Result<()> {
    let kind = Some(LinkNameSpaceType::Network);
    Ok(move_into_link_name_space(namespace.as_fd(), kind)?)
}
