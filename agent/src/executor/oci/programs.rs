//! Finds the programs that containers need on this host.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

/// The directories that are searched after `PATH`, which can be short under a service manager.
const DIRS: [&str; 6] = [
    "/usr/local/sbin",
    "/usr/local/bin",
    "/usr/sbin",
    "/usr/bin",
    "/usr/libexec/docker",
    "/usr/libexec/podman",
];

/// Returns the absolute path of an installed program.
pub fn find_program(name: impl AsRef<Path>) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let dirs = env::split_paths(&path).chain(DIRS.map(PathBuf::from));
    let mut files = dirs.map(|dir| dir.join(&name));
    files.find(|file| file.is_absolute() && file.is_file())
}

/// Returns the name of the best installed runtime.
pub fn installed_runtime() -> Option<&'static str> {
    // crun refuses a host that has controllers in both versions of control groups.
    let is_hybrid = fs::read_to_string("/sys/fs/cgroup/unified/cgroup.controllers")
        .is_ok_and(|it| !it.trim().is_empty());
    let names = order(is_hybrid, find_program("criu").is_some());
    names.iter().copied().find(|it| find_program(it).is_some())
}

/// Returns the usable runtimes, the best one first. crun is faster, but distributions build it without CRIU.
fn order(is_hybrid: bool, has_criu: bool) -> &'static [&'static str] {
    match (is_hybrid, has_criu) {
        (true, _) => &["runc"],
        (false, true) => &["runc", "crun"],
        (false, false) => &["crun", "runc"],
    }
}

/// Returns a statically linked init program. Each of them takes the command after `--`.
pub(super) fn init() -> Option<PathBuf> {
    let names = ["tini-static", "catatonit", "docker-init"];
    names.into_iter().find_map(find_program)
}
