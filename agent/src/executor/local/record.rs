//! The record of a task's process. With it, the daemon finds the process again after a restart.

use std::io;

use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use super::{handle::ProcessHandle, procfs};
use crate::task_store::{RecordWriter, TaskRecord};

/// The stored record of a start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The kernel's random ID of the current boot. After a restart of the machine, the process ID is meaningless.
    pub(crate) boot_id: String,
    /// The process. `None` while it is being started.
    pub(crate) process: Option<ProcessIdentity>,
}

/// A process ID with the start time of the process. Together they identify a process even if its ID is reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessIdentity {
    pub(crate) pid: i32,
    /// Field 22 of `/proc/<pid>/stat`, in clock ticks since the boot.
    pub(crate) start_time: u64,
}

impl ProcessIdentity {
    /// Returns the identity of the process that has this ID now, or `None` if there is none.
    pub(crate) fn of(pid: Pid) -> Option<Self> {
        let stat = procfs::stat(pid)?;
        Some(Self {
            pid: pid.as_raw_nonzero().get(),
            start_time: stat.starttime,
        })
    }

    /// Opens the process, or returns `None` if it has ended.
    pub(crate) fn open(self) -> Option<ProcessHandle> {
        let handle = ProcessHandle::open(self.pid()?).ok()?;
        // This must come after the handle is open. From then on, the process ID cannot belong to another process.
        (Self::of(handle.pid) == Some(self)).then_some(handle)
    }

    pub(crate) fn pid(self) -> Option<Pid> {
        if self.pid > 0 {
            Pid::from_raw(self.pid)
        } else {
            None
        }
    }
}

impl Record {
    /// Returns the record of a process that is about to start.
    pub(crate) fn starting() -> io::Result<Self> {
        Ok(Self {
            boot_id: procfs::boot_id()?,
            process: None,
        })
    }

    /// Returns the record of a process that waits for its request.
    pub(crate) fn of(process: Option<ProcessIdentity>) -> io::Result<Self> {
        Ok(Self {
            process,
            ..Self::starting()?
        })
    }

    /// Loads the record of a task, if there is one.
    pub(crate) fn load(saved: &TaskRecord) -> io::Result<Option<Self>> {
        saved.load().map(|bytes| Self::decode(&bytes)).transpose()
    }

    /// Whether the process still runs.
    pub(crate) fn is_alive(&self) -> bool {
        procfs::boot_id().is_ok_and(|id| id == self.boot_id)
            && self.process.and_then(ProcessIdentity::open).is_some()
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        Ok(serde_json::from_slice(bytes)?)
    }

    /// Saves the record. Blocks until it is durable.
    pub(crate) fn save(&self, writer: &RecordWriter) -> io::Result<()> {
        writer.save(serde_json::to_vec(self)?)
    }
}
