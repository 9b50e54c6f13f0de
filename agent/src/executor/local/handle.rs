//! Process handles that stay valid when the kernel reuses a process ID.

use std::os::fd::OwnedFd;

use rustix::{
    io::Errno,
    process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open},
};

/// A process ID, and a pidfd. The pidfd never refers to a later process with the same ID.
#[derive(Debug)]
pub(crate) struct ProcessHandle {
    pub(crate) pid: Pid,
    pub(crate) pidfd: OwnedFd,
}

impl ProcessHandle {
    /// Opens the process that has this ID now.
    pub(crate) fn open(pid: Pid) -> Result<Self, Errno> {
        let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
        Ok(Self { pid, pidfd })
    }
}

/// Sends a signal to a process group. Its leader must not be reaped yet. Otherwise the ID could belong to another
/// group.
pub(crate) fn kill_group(leader: Pid, signal: Signal) {
    if let Err(error) = kill_process_group(leader, signal)
        && error != Errno::SRCH
    {
        tracing::warn!(%error, pid = leader.as_raw_nonzero(), "cannot signal a process group");
    }
}
