//! The sockets of the Docker API that containers get for a mount of Docker's socket. The daemon serves them.
//!
//! A mount of a socket keeps the listener that it has had at its start. So each new daemon mounts its own in the
//! containers that still run.

use std::{
    fs,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use nix::sched::{CloneFlags, unshare};
use rustix::{
    fs::CWD,
    mount::{
        MountFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount_remount, move_mount,
        open_tree, unmount,
    },
    process::geteuid,
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use skep_model::{
    docker_socket::{Socket, redirect},
    service::container,
};
use skep_proto::v1::{Mount, Task, mount::Type};
use tokio::sync::oneshot;

use crate::executor::{Entrance, entrance::MainProcess, memory_dir};

/// The name of the socket with all rights.
pub const FULL: &str = "full.sock";
/// The name of the socket that allows no change.
pub const READ_ONLY: &str = "read-only.sock";
/// The name of the daemon's own socket of the Docker API. A service can also mount that.
pub const OWN: &str = "swarmd-docker.sock";

/// Returns the directory for the sockets, which only the daemon can enter. It is where secrets are, because an engine
/// finds those even if the daemon runs in a container. Blocks.
///
/// # Errors
/// When it cannot be created.
pub fn directory(state_dir: &Path) -> io::Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    std::path::absolute(state_dir)?.hash(&mut hasher);
    let (name, fallback) = (
        format!("api-{:016x}", hasher.finish()),
        state_dir.join("api"),
    );
    let is_private = |dir: &PathBuf| {
        fs::symlink_metadata(dir)
            .is_ok_and(|it| it.uid() == geteuid().as_raw() && it.mode() & 0o077 == 0)
    };
    match memory_dir::find(&name, &fallback).filter(is_private) {
        Some(dir) => Ok(dir),
        None => memory_dir::make(&name, &fallback, false),
    }
}

/// Returns the task as its executor must run it: with the socket of this node instead of that of the host.
pub(crate) fn apply(mut task: Arc<Task>, state_dir: &Path) -> Result<Arc<Task>, String> {
    let name = match Socket::of(task.spec())? {
        Socket::Host => return Ok(task),
        Socket::Full => FULL,
        Socket::ReadOnly => READ_ONLY,
    };
    let dir = directory(state_dir)
        .map_err(|error| format!("cannot find the sockets for tasks: {error}"))?;
    redirect(
        Arc::make_mut(&mut task).spec_mut(),
        &dir.join(name).to_string_lossy(),
    );
    Ok(task)
}

/// Returns the mounts of this daemon's sockets in the result of [`apply`].
pub(crate) fn mounts(task: &Task, state_dir: &Path) -> Vec<Mount> {
    let is_own = |source: &Path| {
        let is_for_tasks = [FULL, READ_ONLY].iter().any(|it| source.ends_with(it));
        source.ends_with(OWN)
            || is_for_tasks && directory(state_dir).is_ok_and(|dir| source.parent() == Some(&dir))
    };
    let all = container(task.spec()).into_iter().flat_map(|it| &it.mounts);
    all.filter(|it| it.r#type() == Type::Bind && is_own(Path::new(&it.source)))
        .cloned()
        .collect()
}

/// Replaces the mounts of an earlier daemon's sockets in a container, if it runs.
pub(crate) async fn renew(entrance: Entrance, task_id: String, mounts: Vec<Mount>) {
    let Ok(process) = entrance.0.process().await else {
        return;
    };
    for mount in mounts {
        if let Err(error) = replace(process.clone(), mount).await {
            tracing::error!(task_id, %error, "the Docker socket of this task is dead; use `swarmctl service update --force`");
        }
    }
}

/// Mounts a socket in a running container, unless it is there already.
pub(crate) async fn replace(process: MainProcess, mount: Mount) -> io::Result<()> {
    let (done, result) = oneshot::channel();
    // The thread stays in the namespace, so it must not be one of a pool.
    thread::Builder::new().spawn(move || done.send(remount(&process, &mount)).is_ok())?;
    result.await.map_err(io::Error::other)?
}

fn remount(process: &MainProcess, mount: &Mount) -> io::Result<()> {
    let socket = open_tree(
        CWD,
        &mount.source,
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC,
    )?;
    let wanted = fs::metadata(&mount.source)?;
    let namespace = process.open("ns/mnt")?;
    // A thread that shares its root directory with others cannot enter the namespace.
    unshare(CloneFlags::CLONE_FS)?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
    // The container controls the path. A socket that is mounted there is the old one.
    let target = Path::new("/").join(&mount.target);
    let present = fs::symlink_metadata(&target)?;
    if (present.dev(), present.ino()) == (wanted.dev(), wanted.ino()) {
        return Ok(());
    }
    if std::os::unix::fs::FileTypeExt::is_socket(&present.file_type()) {
        unmount(&target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }
    move_mount(
        &socket,
        "",
        CWD,
        &target,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )?;
    if mount.readonly {
        mount_remount(&target, MountFlags::BIND | MountFlags::RDONLY, "")?;
    }
    Ok(())
}
