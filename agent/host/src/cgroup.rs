//! Finds the control groups of containers, and kills their processes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// The mount point of the control groups.
pub const ROOT: &str = "/sys/fs/cgroup";

/// Returns the directory of a container's group. `groups` is the text of `/proc/PID/cgroup`. An empty `controller`
/// means version 2.
pub fn directory(root: &Path, groups: &str, controller: &str, id: &str) -> Option<PathBuf> {
    let mut lines = groups
        .lines()
        .filter_map(|it| it.split_once(':')?.1.split_once(':'));
    let (_, path) =
        lines.find(|(controllers, _)| controllers.split(',').any(|name| name == controller))?;
    // A program like systemd moves itself into a group below that of its container.
    let after = path.find(id)?;
    let end = path[after..].find('/').map_or(path.len(), |it| after + it);
    Some(
        root.join(controller)
            .join(path[..end].trim_start_matches('/')),
    )
}

/// Sends `SIGKILL` to the processes of a group.
pub fn kill_all(dir: &Path) {
    let procs = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    let pids = procs.lines().filter_map(|line| line.parse().ok());
    for pid in pids.filter(|pid| *pid > 0).filter_map(Pid::from_raw) {
        // An error means that the process has already ended.
        if let Ok(pidfd) = pidfd_open(pid, PidfdFlags::empty()) {
            let _ = pidfd_send_signal(pidfd, Signal::KILL);
        }
    }
}
