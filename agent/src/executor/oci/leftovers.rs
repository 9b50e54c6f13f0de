//! Removal of containers whose tasks are not on this node any more.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use rustix::mount::{UnmountFlags, unmount};

use super::{host::Host, run_dir::run_dir, runtime::Container, scratch, volumes::attached};
use crate::{
    disk::remove_dir,
    executor::{local::cgroup::Cgroups, memory_dir},
    task_store::is_safe,
};

/// How long monitors may take after the end of their containers.
const MONITOR_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(10);

/// Returns the tasks that have a container, except those in `known`.
pub(super) fn unknown(state_dir: &Path, known: &[String]) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(run_dir(state_dir)) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let ids = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    Ok(ids
        .filter(|id| is_safe(id) && !known.contains(id))
        .collect())
}

/// Whether a task has a container that has not ended.
pub(crate) fn has_container(state_dir: &Path, task_id: &str) -> bool {
    Container::load(&run_dir(state_dir).join(task_id)).is_some_and(|it| it.exists())
}

/// Removes the containers of `unknown` tasks, and root directories without a container.
pub(super) async fn remove(
    host: Arc<Host>,
    state_dir: &Path,
    known: &[String],
    unknown: Vec<String>,
) {
    for id in unknown {
        tracing::info!(task_id = id, "removing an old container");
        let container = host.container(state_dir, &id, false);
        let deadline = Instant::now() + MONITOR_TIMEOUT;
        // The monitor of a killed container removes the same files, so an attempt can fail until the monitor has ended.
        while let Err(error) = remove_container(Arc::clone(&host), container.clone()).await {
            if Instant::now() >= deadline {
                tracing::warn!(task_id = id, %error, "cannot remove an old container");
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
    let roots = match host.images.roots().await {
        Ok(roots) => roots,
        Err(error) => {
            return tracing::warn!(%error, "cannot list the root directories of containers");
        }
    };
    let dir = run_dir(state_dir);
    // A task that was assigned in the meantime has a directory.
    for id in roots
        .iter()
        .filter(|id| !known.contains(id) && !dir.join(id).exists())
    {
        if let Err(error) = host.images.release_root(id).await {
            tracing::warn!(task_id = id, %error, "cannot remove the root directory of an old container");
        }
    }
}

/// Kills a container, and removes its files and mounts, except for its root directory.
async fn remove_container(host: Arc<Host>, container: Container) -> io::Result<()> {
    tokio::task::spawn_blocking(move || {
        host.delete(&container).map_err(io::Error::other)?;
        memory_dir::remove(&container.id, None)?;
        scratch::remove(&container.bundle)?;
        attached::remove(&container.bundle)?;
        remove_dir(&container.bundle)
    })
    .await?
}

/// Kills all containers of the daemon with this state directory, unmounts their root directories, and removes their
/// bridge.
///
/// The daemon must not run, and must not be started again. Blocks.
#[expect(
    clippy::disallowed_methods,
    reason = "callers run on a thread that may block"
)]
pub(crate) fn end_leftovers(state_dir: &Path) -> io::Result<()> {
    let cgroups = Cgroups::of_host();
    let mut containers = Vec::new();
    for id in unknown(state_dir, &[])? {
        cgroups.remove(&id)?;
        memory_dir::remove(&id, None)?;
        attached::remove(&run_dir(state_dir).join(&id))?;
        containers.extend(Container::load(&run_dir(state_dir).join(id)));
    }
    // The monitor of a container stores its exit code, and then removes the state of the runtime. The caller cannot
    // delete the state directory while a monitor still writes to it. A monitor that was killed removes nothing.
    let deadline = Instant::now() + MONITOR_TIMEOUT;
    while containers.iter().any(Container::exists) && Instant::now() < deadline {
        thread::sleep(PAUSE);
    }
    let state_dir = match state_dir.canonicalize() {
        Ok(path) => path,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    let table = fs::read_to_string("/proc/self/mountinfo")?;
    // Other mounts belong to the operator, such as a disk for the volumes.
    for dir in ["images", "worker/tasks"] {
        let dir = state_dir.join(dir).canonicalize();
        for path in dir.map_or_else(|_| Vec::new(), |dir| mounts_below(&table, &dir)) {
            unmount(&path, UnmountFlags::DETACH)?;
        }
    }
    skep_network::remove(&crate::disk::identity(&state_dir)?)?;
    remove_dir(&run_dir(&state_dir))
}

/// Returns the mount points below a directory, innermost first. `table` is the content of `/proc/self/mountinfo`.
fn mounts_below(table: &str, dir: &Path) -> Vec<PathBuf> {
    let paths = table.lines().filter_map(|line| line.split(' ').nth(4));
    let mut paths: Vec<_> = paths
        .map(unescape)
        .filter(|path| path.starts_with(dir) && path != dir)
        .collect();
    paths.reverse();
    paths
}

/// Decodes a path of `/proc/self/mountinfo`, in which white space and backslashes are octal numbers, such as `\\040`.
fn unescape(text: &str) -> PathBuf {
    let escapes = [
        ("\\040", " "),
        ("\\011", "\t"),
        ("\\012", "\n"),
        ("\\134", "\\"),
    ];
    let replace = |text: String, (code, character)| text.replace(code, character);
    escapes.into_iter().fold(text.to_owned(), replace).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_are_found_innermost_first() {
        let table = "1 0 0:1 / / rw - ext4 a rw\n2 1 0:2 / /s/a rw - overlay o rw\n3 2 0:3 / /s/a/b rw - tmpfs t rw\n\
                     4 1 0:4 / /st rw - tmpfs t rw\nbroken\n5 1 0:4 / /my\\040dir/a rw - tmpfs t rw\n";
        let found = mounts_below(table, Path::new("/s"));
        assert_eq!(found, [Path::new("/s/a/b"), Path::new("/s/a")]);
        assert!(mounts_below(table, Path::new("/st")).is_empty());
        let found = mounts_below(table, Path::new("/my dir"));
        assert_eq!(found, [Path::new("/my dir/a")]);
    }
}
