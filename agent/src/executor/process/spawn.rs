//! Starts the process of a task, and finds it again after a restart of the daemon.
//!
//! The daemon can be killed at any moment of a start. So it first stores a record without a process ID. Then it starts
//! the process with marks in its environment, and adds the process ID to the record. The next daemon finds the process
//! by its ID or by its marks.

use std::{
    io,
    os::unix::{net::UnixStream, process::CommandExt as _},
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal};

use super::{
    files,
    launch::{self, LaunchRequest},
    marks::{self, Marks},
    spec::ProcessSpec,
    task::ProcessTask,
};
use crate::executor::local::{
    handle::{ProcessHandle, kill_group},
    limits,
    logs::Pipes,
    procfs,
    record::{ProcessIdentity, Record},
    user,
};

/// Starts the process of a task as the leader of a new process group. Blocks for a few milliseconds.
///
/// Also returns the pipes with its output, or `None` if the task has no log.
pub(super) fn spawn(
    task: &ProcessTask,
    spec: &ProcessSpec,
) -> Result<(ProcessHandle, Option<Pipes>), String> {
    let dir = &task.dir;
    let words = std::iter::once(&spec.program).chain(&spec.args).cloned();
    let start = Start::new(task, spec, words.collect())?;
    let (mut command, socket) = start.command()?;
    let mut pipes = None;
    if spec.settings.logs.is_some() {
        let (ours, theirs) = Pipes::create(dir, start.request.ids)
            .map_err(|error| format!("cannot create pipes in {}: {error}", dir.display()))?;
        command.stdout(theirs.stdout).stderr(theirs.stderr);
        pipes = Some(ours);
    }
    let not_recorded = |error| format!("cannot record the start: {error}");
    let writer = task.record.writer().map_err(not_recorded)?;
    let mut record = Record::starting().map_err(not_recorded)?;
    record.save(&writer).map_err(not_recorded)?;
    let mut child = command
        .spawn()
        .map_err(|error| start.failed(&error.to_string()))?;
    // This closes the daemon's copy of the launcher's socket. Otherwise `release` could not notice that the launcher
    // has closed it.
    drop(command);
    let pid = Pid::from_child(&child);
    record.process = ProcessIdentity::of(pid);
    let handle = record.save(&writer).map_err(not_recorded).and_then(|()| {
        // The child is not reaped yet, so the process ID still belongs to it.
        let handle = ProcessHandle::open(pid)
            .map_err(|error| format!("cannot open a pidfd of the process: {error}"))?;
        start.release(pid, socket)?;
        Ok(handle)
    });
    if handle.is_err() {
        end(&mut child, pid);
    }
    // `child` is dropped, which has no effect on the process. The controller reaps it through the handle.
    handle.map(|handle| (handle, pipes))
}

/// The start of a process for a task: its main process, a health check, or the command of a user.
pub(super) struct Start<'a> {
    task: &'a ProcessTask,
    spec: &'a ProcessSpec,
    pub(super) request: LaunchRequest,
}

impl<'a> Start<'a> {
    /// Prepares the start of the command `words`.
    pub(super) fn new(
        task: &'a ProcessTask,
        spec: &'a ProcessSpec,
        words: Vec<String>,
    ) -> Result<Self, String> {
        let mut env = spec.env.clone();
        if let Some(root) = files::find(&task.task_id, &task.dir) {
            for (name, path) in files::variables(&spec.files, &root) {
                let path = path.to_string_lossy().into_owned();
                env.entry(name.to_owned()).or_insert(path);
            }
        }
        env.extend(
            task.marks
                .variables()
                .map(|(name, value)| (name.to_owned(), value.to_owned())),
        );
        let ids = user::resolve(&spec.user)?;
        let groups = user::groups(&spec.groups)?;
        let mut words = words.into_iter();
        let request = LaunchRequest {
            program: words.next().unwrap_or_default(),
            args: words.collect(),
            env,
            dir: spec.dir.clone(),
            ids: ids.map(|ids| (ids.uid, ids.gid)),
            groups: (!groups.is_empty()).then_some(groups),
            input: None,
        };
        Ok(Self {
            task,
            spec,
            request,
        })
    }

    /// Returns the command to spawn, whose output is discarded, and the socket for [`Start::release`].
    pub(super) fn command(&self) -> Result<(Command, Option<UnixStream>), String> {
        let launcher = self.task.host.launcher.as_ref();
        let launcher =
            launcher.filter(|_| self.spec.needs_launcher() || self.request.input.is_some());
        let mut socket = None;
        let mut command = match launcher {
            Some(launcher) => {
                let (mut command, ours) = launcher
                    .command()
                    .map_err(|error| format!("cannot connect to the launcher: {error}"))?;
                socket = Some(ours);
                command.envs(self.task.marks.variables());
                command
            }
            None => {
                let mut command = Command::new(&self.request.program);
                command
                    .args(&self.request.args)
                    .env_clear()
                    .envs(&self.request.env)
                    .current_dir(&self.request.dir)
                    .stdin(Stdio::null());
                if let Some((uid, gid)) = self.request.ids {
                    command.uid(uid).gid(gid);
                }
                command
            }
        };
        command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0);
        Ok((command, socket))
    }

    /// Sets the limits of a spawned launcher, and then lets it run the command. Without a launcher, the command runs already.
    pub(super) fn release(&self, pid: Pid, socket: Option<UnixStream>) -> Result<(), String> {
        limits::reset_score(pid);
        let Some(socket) = socket else {
            return Ok(());
        };
        self.spec.limits.apply(pid)?;
        self.task.host.cgroups.add(&self.task.task_id, pid)?;
        launch::send(socket, &self.request)
    }

    pub(super) fn failed(&self, why: &str) -> String {
        format!(
            "command {:?} cannot be started: {why}",
            self.request.program
        )
    }
}

fn end(child: &mut Child, pid: Pid) {
    kill_group(pid, Signal::KILL);
    // If this fails, the process can still be found by its marks when the task is removed.
    let _ = child.wait();
}

/// Finds the main process of a task by its marks. It is the group leader that was started first.
pub(super) fn find_marked(task: &Marks) -> io::Result<Option<(ProcessHandle, ProcessIdentity)>> {
    let found = marks::find_task(task)?.into_iter().filter_map(|handle| {
        let stat = procfs::stat(handle.pid)?;
        let pid = handle.pid.as_raw_nonzero().get();
        let process = ProcessIdentity {
            pid,
            start_time: stat.starttime,
        };
        (stat.pgrp == pid).then_some((handle, process))
    });
    Ok(found.min_by_key(|(_, process)| process.start_time))
}
