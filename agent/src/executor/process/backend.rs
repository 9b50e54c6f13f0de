//! Starts and stops a task as a process of this host.

use std::{io, os::fd::BorrowedFd};

use futures_util::future::{BoxFuture, FutureExt as _};
use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitId, WaitIdOptions, WaitIdStatus, waitid},
};
use skep_proto::{skep::ExecRequest, v1::TaskState};

use super::{adopt, exec, files, spawn, spec::ProcessSpec, task::ProcessTask};
use crate::executor::{
    Exit, Failure,
    entrance::MainProcess,
    local::{
        Backend, SearchResult, Settings, blocking,
        exec::Started,
        handle::{ProcessHandle, kill_group},
        logs::Pipes,
        probe::Probe,
        record::Record,
        signal,
    },
};

impl Backend for ProcessTask {
    type Spec = ProcessSpec;

    fn settings(&self, spec: &ProcessSpec) -> Settings {
        spec.settings.clone()
    }

    fn prepare(&self, spec: ProcessSpec) -> BoxFuture<'static, Result<(), Failure>> {
        let backend = self.clone();
        async move {
            let prepared = blocking(move || {
                let check = spec.check(&backend.host);
                Ok(check.and_then(|()| backend.create(&spec)))
            });
            prepared.await?.map_err(Failure::Fatal)
        }
        .boxed()
    }

    fn start(&self, spec: &ProcessSpec) -> Result<(ProcessHandle, Option<Pipes>), String> {
        // `prepare` may have run before a restart of the machine.
        if !self.exists(spec) {
            self.create(spec)?;
        }
        spawn::spawn(self, spec)
    }

    fn find(&self, last: TaskState) -> io::Result<SearchResult> {
        adopt::find_process(&self.marks, &self.dir, &self.record, last)
    }

    fn probe(&self, spec: &ProcessSpec, command: Vec<String>) -> Result<Probe, String> {
        let start = spawn::Start::new(self, spec, command)?;
        let (command, socket) = start.command()?;
        Probe::start(command, |pid| start.release(pid, socket))
    }

    fn main_process(&self) -> Option<MainProcess> {
        let record = Record::load(&self.record).ok()?.filter(Record::is_alive)?;
        Some(MainProcess {
            identity: record.process?,
            container: None,
        })
    }

    fn exec(&self, spec: &ProcessSpec, request: ExecRequest) -> Result<Started, String> {
        exec::exec(self, spec, request)
    }

    fn signal(&self, pid: Pid, signal: Signal) {
        kill_group(pid, signal);
    }

    fn exit(&self, pid: Pid, pidfd: BorrowedFd<'_>) -> Result<Option<Exit>, Failure> {
        match reap(pid, pidfd) {
            Ok(Some(status)) => {
                let mut exit = signal::exit_of(status.exit_status(), status.terminating_signal());
                if !exit.is_success()
                    && let Some(reason) = self.host.cgroups.memory_kill(&self.task_id)
                {
                    exit.reason += reason.text();
                }
                Ok(Some(exit))
            }
            Ok(None) => Ok(None),
            // An earlier daemon has started the process, so this one cannot reap it. The process ID can belong to
            // another process by now. So the group gets no signal, and `sweep` finds the remaining processes by
            // their marks.
            Err(Errno::CHILD) => Ok(Some(Exit {
                code: None,
                reason: "the exit code is unknown: the daemon that started the process was not \
                         running when it ended"
                    .to_owned(),
            })),
            Err(error) => Err(Failure::Temporary(format!("cannot wait: {error}"))),
        }
    }

    fn sweep(&self) -> BoxFuture<'_, io::Result<()>> {
        self.host.sweeper.end(self.marks.clone()).boxed()
    }

    fn needs_clear(&self, spec: &ProcessSpec) -> bool {
        !(spec.files.is_empty() && spec.limits.group.is_empty())
    }

    fn clear(&self) -> BoxFuture<'static, Result<(), Failure>> {
        let backend = self.clone();
        blocking(move || {
            files::remove(&backend.task_id, &backend.dir)?;
            backend.host.cgroups.remove(&backend.task_id)
        })
        .boxed()
    }
}

/// Reads the exit status, and kills the rest of the process group. Returns `None` if the process still runs.
///
/// The group is killed before the process is reaped. After that, the kernel could give its ID to another group.
fn reap(pid: Pid, pidfd: BorrowedFd<'_>) -> Result<Option<WaitIdStatus>, Errno> {
    let wait = |options| {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | options;
        waitid(WaitId::PidFd(pidfd), options)
    };
    if wait(WaitIdOptions::NOWAIT)?.is_none() {
        return Ok(None);
    }
    kill_group(pid, Signal::KILL);
    wait(WaitIdOptions::empty())
}
