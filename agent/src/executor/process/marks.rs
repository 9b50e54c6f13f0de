//! Finds and ends the processes of tasks by marks in their environment.
//!
//! A process ID or a process group is not enough to find all processes of a task. Children can start a session of their
//! own, and the stored process ID can be lost. But all children inherit the environment, which is visible in `/proc`.
//!
//! A process that clears its environment is not found this way. Only a control group finds it.

use std::{
    collections::BTreeSet,
    io,
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustix::{
    io::Errno,
    process::{Signal, pidfd_send_signal},
};

use crate::{
    disk,
    executor::local::{handle::ProcessHandle, procfs},
};

/// The variable with the ID of the task that a process belongs to.
const TASK: &str = "SKEP_TASK_ID";
/// The variable that identifies the state directory of the daemon. Several daemons can run on one host, even with
/// copies of the same state directory. Each of them must only end its own processes.
const STATE: &str = "SKEP_STATE_ID";
/// How long killed processes may take to end. They cannot end during a blocked disk access.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long killed processes may take to end while an agent starts. The start must be fast.
const STARTUP_KILL_TIMEOUT: Duration = Duration::from_millis(200);
/// The pause between a kill and the next search for processes.
const PAUSE: Duration = Duration::from_millis(5);

/// The marks of a task's processes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Marks {
    task_id: String,
    state_id: Option<String>,
}

impl Marks {
    /// The marks for a task of the daemon with this state directory.
    pub(super) fn new(task_id: &str, state_dir: &Path) -> Self {
        Self {
            task_id: task_id.to_owned(),
            state_id: disk::identity(state_dir).ok(),
        }
    }

    /// The environment variables that a process of the task must have.
    pub(super) fn variables(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let state = self.state_id.iter().map(|id| (STATE, id.as_str()));
        std::iter::once((TASK, self.task_id.as_str())).chain(state)
    }

    /// Reads the marks from an environment.
    fn of(environ: &[u8]) -> Option<Self> {
        let value = |name: &str| {
            let mut variables = environ.split(|&byte| byte == 0);
            let value =
                variables.find_map(|it| it.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
            value.map(|value| String::from_utf8_lossy(value).into_owned())
        };
        Some(Self {
            task_id: value(TASK)?,
            state_id: value(STATE),
        })
    }

    /// Whether these marks, found in a process, mean that the process belongs to `task`.
    ///
    /// Earlier versions wrote the task's ID alone, which is unique in a cluster.
    fn belong_to(&self, task: &Self) -> bool {
        self.task_id == task.task_id && (self.state_id.is_none() || self.state_id == task.state_id)
    }
}

/// Returns all processes whose marks match a filter. Reads the environment of each process of the host.
fn find(filter: impl Fn(&Marks) -> bool) -> io::Result<Vec<ProcessHandle>> {
    let matches = |pid| {
        // The environment is missing if the process has ended or belongs to another user.
        let environ = procfs::environ(pid).unwrap_or_default();
        Marks::of(&environ).is_some_and(|marks| filter(&marks))
    };
    let mut found = Vec::new();
    for pid in procfs::processes()?.filter(|pid| matches(*pid)) {
        // Before the handle was open, the process ID may have passed to another process. So the marks are checked
        // again.
        if let Ok(process) = ProcessHandle::open(pid)
            && matches(pid)
        {
            found.push(process);
        }
    }
    Ok(found)
}

/// Returns all processes of a task.
pub(super) fn find_task(task: &Marks) -> io::Result<Vec<ProcessHandle>> {
    find(|marks| marks.belong_to(task))
}

/// Kills every process of the daemon with this state directory, except those of the tasks in `known`.
pub(super) fn end_unknown(state_dir: &Path, known: &[String]) -> io::Result<()> {
    let own = match disk::identity(state_dir) {
        Ok(own) => Some(own),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    let unknown = |marks: &Marks| marks.state_id == own && !known.contains(&marks.task_id);
    end(unknown, STARTUP_KILL_TIMEOUT)
}

/// Kills all processes whose marks match a filter. Blocks until they have ended.
///
/// A process can start another one just before its end. So this repeats the search until it finds none.
///
/// # Errors
/// Fails if the search fails, or if processes are left after `timeout`.
#[expect(
    clippy::disallowed_methods,
    reason = "this runs while the agent starts, or on a thread that may block"
)]
fn end(filter: impl Fn(&Marks) -> bool, timeout: Duration) -> io::Result<()> {
    let deadline = Instant::now() + timeout;
    loop {
        let found = find(&filter)?;
        let Some(first) = found.first() else {
            return Ok(());
        };
        if Instant::now() > deadline {
            let pid = first.pid.as_raw_nonzero();
            let text = format!("process {pid} was killed but does not end");
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        }
        for process in &found {
            match pidfd_send_signal(&process.pidfd, Signal::KILL) {
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
        thread::sleep(PAUSE);
    }
}

/// Ends the remaining processes of ended tasks.
///
/// A search reads the environment of every process of the host. So tasks that end at about the same time share one
/// search. Clones share the searches too.
#[derive(Clone, Debug, Default)]
pub(super) struct Sweeper {
    /// The tasks for the next search.
    waiting: Arc<Mutex<BTreeSet<Marks>>>,
    /// Locked during a search.
    searching: Arc<tokio::sync::Mutex<()>>,
}

impl Sweeper {
    /// Kills all remaining processes of a task and waits until they have ended. Can be cancelled and called again.
    pub(super) async fn end(&self, task: Marks) -> io::Result<()> {
        self.waiting.lock().insert(task.clone());
        let guard = Arc::clone(&self.searching).lock_owned().await;
        if !self.waiting.lock().contains(&task) {
            // The search that has just ended included this task.
            return Ok(());
        }
        let waiting = Arc::clone(&self.waiting);
        let search = tokio::task::spawn_blocking(move || {
            // The thread owns the lock. So the next search waits for this one, even if this future is dropped.
            let _guard = guard;
            let tasks = std::mem::take(&mut *waiting.lock());
            let ended = end(
                |marks| tasks.iter().any(|task| marks.belong_to(task)),
                KILL_TIMEOUT,
            );
            if ended.is_err() {
                waiting.lock().extend(tasks);
            }
            ended
        });
        search.await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_belongs_to_the_task_of_its_own_daemon() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let task = Marks::new("t1", one.path());
        let environ = |marks: &Marks| {
            let variables = marks
                .variables()
                .map(|(name, value)| format!("{name}={value}\0"));
            format!("A=1\0{}", variables.collect::<String>()).into_bytes()
        };
        let found = |environ: &[u8]| Marks::of(environ).is_some_and(|it| it.belong_to(&task));
        assert!(found(&environ(&task)));
        assert!(!found(&environ(&Marks::new("t2", one.path()))));
        assert!(
            !found(&environ(&Marks::new("t1", other.path()))),
            "a copy of the directory"
        );
        assert!(found(b"SKEP_TASK_ID=t1\0"), "started by an earlier version");
        assert!(!found(b"MY_SKEP_TASK_ID=t1\0SKEP_TASK_IDS=t1\0"));
    }
}
