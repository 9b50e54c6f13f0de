//! Checks that the paths which a task mounts from its host answer.
//!
//! A call to a file system that hangs cannot be cancelled. If the preparation of a task made it, the task would wait
//! without a reason, and could not be stopped.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use skep_model::{service::container, volume::directory};
use skep_proto::v1;
use tokio::{sync::watch, time::timeout};

use crate::executor::Failure;

/// How long a path may take before the status of the task names it.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the sources of bind mounts, and the directories that the options of volumes name.
pub(crate) fn of(task: &v1::Task) -> Vec<PathBuf> {
    let mounts = container(task.spec())
        .into_iter()
        .flat_map(|spec| &spec.mounts);
    let sources = mounts.filter_map(directory::of);
    sources.map(PathBuf::from).collect()
}

/// Fails for a path whose file system does not answer. Other errors are left to the executor.
pub(crate) async fn check(paths: &[PathBuf]) -> Result<(), Failure> {
    for path in paths {
        if timeout(TIMEOUT, ask(path).changed()).await.is_err() {
            return Err(Failure::Temporary(format!(
                "the file system of {} does not answer; repair or unmount it on the node",
                path.display()
            )));
        }
    }
    Ok(())
}

/// Returns a channel that closes when the path has answered. Each path has at most one thread, however long it hangs.
fn ask(path: &Path) -> watch::Receiver<()> {
    static ASKED: Mutex<BTreeMap<PathBuf, watch::Receiver<()>>> = Mutex::new(BTreeMap::new());
    let mut asked = ASKED.lock();
    asked.retain(|_, answer| answer.has_changed().is_ok());
    let answer = asked.entry(path.to_owned()).or_insert_with(|| {
        let ((open, answer), path) = (watch::channel(()), path.to_owned());
        // Without a thread, the channel closes at once.
        let _ = thread::Builder::new().spawn(move || {
            let _open = open;
            // Unlike the attributes of a file, this is never answered from a cache.
            let _ = rustix::fs::statvfs(&path);
        });
        answer
    });
    answer.clone()
}
