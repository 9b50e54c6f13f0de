//! Finds and ends the processes of a command whose client is lost.
//!
//! No single sign finds them all: a process can leave its session, lose its parent or clear its environment. So each
//! of the three counts. Each open command has a file in the directory of its task, for the next daemon.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use procfs_core::process::Stat;
use rustix::process::{Pid, Signal, pidfd_send_signal};

use crate::executor::local::{
    procfs,
    record::{ProcessIdentity, Record},
};

/// The variable with the ID of the command that a process belongs to.
const MARK: &str = "SKEP_EXEC_ID";
/// The directory with the files of open commands, in that of a task.
const DIR: &str = "commands";
/// The pause between two searches, and their number before processes are killed. An editor can save its state meanwhile.
const PAUSE: Duration = Duration::from_millis(100);
const PATIENCE: u32 = 10;
/// The largest number of searches. A process cannot end during a blocked disk access.
const SEARCHES: u32 = 50;

/// A command with a client.
pub(crate) struct OpenCommand {
    /// The name of the file is the ID of the command. Its content is the [`Record`] of the first process.
    file: PathBuf,
}

impl OpenCommand {
    /// Records a command before its start.
    pub(crate) fn begin(task_dir: &Path) -> io::Result<Self> {
        let dir = task_dir.join(DIR);
        let file = dir.join(skep_proto::id::random());
        // A full disk must not prevent the command that makes room.
        match fs::create_dir_all(&dir).and_then(|()| fs::write(&file, "")) {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(error),
            _ => Ok(Self { file }),
        }
    }

    /// Returns the variable that the command must have.
    pub(crate) fn mark(&self) -> String {
        format!(
            "{MARK}={}",
            self.file.file_name().unwrap_or_default().display()
        )
    }

    /// Records the first process. Without that record, only the variable finds processes.
    pub(crate) fn add(&self, pid: Option<Pid>) {
        let record = Record::of(pid.and_then(ProcessIdentity::of));
        let _ = record.and_then(|it| fs::write(&self.file, serde_json::to_vec(&it)?));
    }

    pub(crate) fn forget(self) {
        let _ = fs::remove_file(self.file);
    }

    /// Sends SIGHUP to all processes of the command, and kills those that stay. Blocks.
    #[expect(
        clippy::disallowed_methods,
        reason = "callers run on a thread that may block"
    )]
    pub(super) fn end(self) {
        let record = fs::read(&self.file).and_then(|it| Record::decode(&it)).ok();
        let first = record.filter(Record::is_alive).and_then(|it| it.process);
        let mut known: BTreeMap<_, _> = first
            .map(|it| (it.pid, it.start_time))
            .into_iter()
            .collect();
        let mark = self.mark();
        let is_marked = |pid: i32| {
            let environ = Pid::from_raw(pid)
                .and_then(procfs::environ)
                .unwrap_or_default();
            environ
                .split(|byte| *byte == 0)
                .any(|it| it == mark.as_bytes())
        };
        for search in 0..SEARCHES {
            let all: Vec<_> = procfs::processes()
                .into_iter()
                .flatten()
                .filter_map(procfs::stat)
                .collect();
            let found = members(&all, &known, is_marked);
            if found.is_empty() {
                break;
            }
            known.extend(found.iter().map(|it| (it.pid, it.start_time)));
            let signal = match search {
                0 => Some(Signal::HUP),
                _ => (search >= PATIENCE).then_some(Signal::KILL),
            };
            for (process, signal) in found.into_iter().filter_map(|it| it.open().zip(signal)) {
                let _ = pidfd_send_signal(process.pidfd, signal);
            }
            thread::sleep(PAUSE);
        }
        self.forget();
    }
}

/// Returns the living processes that are known or marked, their descendants, and the members of their sessions.
/// `known` has the start time of each process ID.
fn members(
    all: &[Stat],
    known: &BTreeMap<i32, u64>,
    is_marked: impl Fn(i32) -> bool,
) -> Vec<ProcessIdentity> {
    // The ID of an ended leader still names its session, unless another process has got it.
    let mut ids: BTreeSet<i32> = known.keys().copied().collect();
    for it in all {
        match known.get(&it.pid) == Some(&it.starttime) || is_marked(it.pid) {
            true => ids.insert(it.pid),
            false => ids.remove(&it.pid),
        };
    }
    let own = procfs::stat(rustix::process::getpid()).map_or(0, |it| it.session);
    let existing: BTreeSet<i32> = all.iter().map(|it| it.pid).collect();
    loop {
        // crun starts a command in a session whose leader ends at once.
        let sessions = all
            .iter()
            .filter(|it| ids.contains(&it.pid))
            .map(|it| it.session);
        let abandoned: Vec<_> = sessions
            .filter(|it| *it > 0 && *it != own && !existing.contains(it))
            .collect();
        ids.extend(abandoned);
        let related = all
            .iter()
            .filter(|it| ids.contains(&it.ppid) || ids.contains(&it.session));
        let new: Vec<_> = related
            .map(|it| it.pid)
            .filter(|it| !ids.contains(it))
            .collect();
        if new.is_empty() {
            break;
        }
        ids.extend(new);
    }
    let living = all
        .iter()
        .filter(|it| ids.contains(&it.pid) && it.state != 'Z');
    living
        .map(|it| ProcessIdentity {
            pid: it.pid,
            start_time: it.starttime,
        })
        .collect()
}

/// Ends the commands that an earlier daemon has served in a task. Blocks.
pub(crate) fn end_leftovers(task_dir: &Path) {
    let files = fs::read_dir(task_dir.join(DIR))
        .into_iter()
        .flatten()
        .flatten();
    thread::scope(|scope| {
        for file in files {
            scope.spawn(move || OpenCommand { file: file.path() }.end());
        }
    });
}
