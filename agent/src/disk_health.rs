//! Proves that the disks with the node's state and data can complete a write, and reports those that cannot.

mod disk;
pub(crate) mod trouble;
mod verdict;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    thread::{self, JoinHandle},
    time::Duration,
};

use skep_model::{
    disk_fault::{Cause, Content, DiskFault},
    labels::Labels,
    service::container,
    volume::directory,
};
use skep_proto::v1::Task;
use tokio::{
    sync::{oneshot, watch},
    time::sleep,
};

use self::{
    disk::Disk,
    trouble::DiskTrouble,
    verdict::{Observation, TICK, Verdict},
};
use crate::{description::replace_labels, worker};

/// The time between two searches for the disks of the tasks.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// A disk and its probe.
struct Watched {
    disk: Disk,
    verdict: Verdict,
    /// A write that stalls cannot be cancelled. So each has a thread of its own, which delays no shutdown of the runtime.
    probe: Option<JoinHandle<Option<Cause>>>,
}

/// Runs for ever, and keeps the faults in `labels`. `own` has the directories of the node's state, containers and volumes.
pub(crate) async fn run(
    trouble: DiskTrouble,
    own: Vec<PathBuf>,
    worker: worker::Handle,
    labels: watch::Sender<Labels>,
) {
    let (found, disks) = watch::channel(Vec::new());
    tokio::join!(search(own, worker, found), probe(&trouble, disks, labels));
}

async fn probe(
    trouble: &DiskTrouble,
    mut disks: watch::Receiver<Vec<Disk>>,
    labels: watch::Sender<Labels>,
) {
    let mut all = BTreeMap::<String, Watched>::new();
    loop {
        sleep(TICK).await;
        if disks.has_changed().unwrap_or_default() {
            all = follow(all, &disks.borrow_and_update());
        }
        all.values_mut().for_each(Watched::tick);
        let mut own = all
            .values()
            .filter(|watched| watched.disk.content == Content::Node);
        if own.any(|watched| watched.verdict.is_suspect()) {
            trouble.note();
        }
        let faults = all.values().filter_map(Watched::fault);
        let faults = Labels::from_iter(faults.map(|fault| fault.to_label()));
        if replace_labels(&labels, &Content::ALL.map(Content::label), &faults) {
            match faults.is_empty() {
                true => tracing::info!("all disks complete writes again"),
                false => tracing::error!(
                    ?faults,
                    "a disk cannot complete a write; this node gets no new tasks"
                ),
            }
        }
    }
}

impl Watched {
    fn tick(&mut self) {
        let observation = match self.probe.take_if(|probe| probe.is_finished()) {
            Some(probe) => Observation::Ended(probe.join().unwrap_or_default()),
            None if self.probe.is_some() => Observation::Waiting(self.disk.completed_writes()),
            None => Observation::Idle,
        };
        self.verdict.observe(observation);
        if self.probe.is_none() && self.verdict.is_due() {
            let disk = self.disk.clone();
            // Without a thread, the next tick tries again.
            self.probe = thread::Builder::new().spawn(move || disk.write()).ok();
        }
    }

    fn fault(&self) -> Option<DiskFault> {
        Some(DiskFault {
            content: self.disk.content,
            cause: self.verdict.fault()?,
            directory: self.disk.directory.display().to_string(),
        })
    }
}

/// Keeps the probes of the disks that are still in use.
fn follow(mut old: BTreeMap<String, Watched>, disks: &[Disk]) -> BTreeMap<String, Watched> {
    let mut all = BTreeMap::new();
    for disk in disks {
        let watched = match old.remove(&disk.device) {
            Some(watched) => Watched {
                disk: disk.clone(),
                ..watched
            },
            None => Watched {
                disk: disk.clone(),
                verdict: Verdict::default(),
                probe: None,
            },
        };
        all.insert(disk.device.clone(), watched);
    }
    all
}

/// Publishes the disks that are in use. The first search leaves out the paths of tasks, because one of them may hang.
async fn search(own: Vec<PathBuf>, worker: worker::Handle, found: watch::Sender<Vec<Disk>>) {
    let mut of_tasks = Vec::new();
    loop {
        let own = own.iter().map(|path| (Content::Node, path.clone()));
        let of_tasks_only = of_tasks.into_iter().map(|path| (Content::Directory, path));
        let directories = Vec::from_iter(own.chain(of_tasks_only));
        let (answer, disks) = oneshot::channel();
        let _ = thread::Builder::new().spawn(move || answer.send(disk::find(directories)));
        if let Ok(Ok(disks)) = disks.await {
            found.send_replace(disks);
        }
        sleep(SEARCH_INTERVAL).await;
        // Tasks that have ended count too. Otherwise the fault would end with the task that it has stopped.
        let tasks = worker.find(|_| true).await;
        of_tasks = tasks
            .iter()
            .flat_map(|task| written_directories(&task.context.task))
            .collect();
        of_tasks.sort();
        of_tasks.dedup();
    }
}

/// Returns the host directories in which a task may keep data.
fn written_directories(task: &Task) -> impl Iterator<Item = PathBuf> {
    let mounts = container(task.spec())
        .into_iter()
        .flat_map(|spec| &spec.mounts);
    let written = mounts.filter(|mount| !mount.readonly);
    written
        .filter_map(|mount| directory::name(directory::of(mount)?))
        .map(PathBuf::from)
}
