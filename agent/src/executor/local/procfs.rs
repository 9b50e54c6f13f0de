//! Reads facts about processes from `/proc`.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use procfs_core::{FromRead as _, Meminfo, process::Stat};
use rustix::process::Pid;

use crate::disk;

/// The largest environment that is read, in bytes. It is above the default limit of the kernel.
const MAX_ENVIRON: u64 = 8 << 20;

/// Returns the kernel's random ID of the current boot.
pub(crate) fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?
        .trim()
        .to_owned())
}

/// Returns facts about a process, or `None` if it does not exist.
pub(crate) fn stat(pid: Pid) -> Option<Stat> {
    Stat::from_file(of(pid).join("stat")).ok()
}

/// Returns the initial environment of a process: `NAME=value` pairs, separated by zero bytes. It is empty if the
/// process has ended, and `None` if it cannot be read.
pub(crate) fn environ(pid: Pid) -> Option<Vec<u8>> {
    disk::read(&of(pid).join("environ"), MAX_ENVIRON).ok()?
}

/// Returns the memory of the host.
pub(crate) fn memory() -> io::Result<Meminfo> {
    Meminfo::from_file("/proc/meminfo").map_err(io::Error::other)
}

/// Returns the IDs of all processes of the host.
pub(crate) fn processes() -> io::Result<impl Iterator<Item = Pid>> {
    let entries = fs::read_dir("/proc")?;
    Ok(entries.filter_map(|entry| {
        let pid = entry.ok()?.file_name().to_str()?.parse().ok()?;
        if pid > 0 { Pid::from_raw(pid) } else { None }
    }))
}

fn of(pid: Pid) -> PathBuf {
    Path::new("/proc").join(pid.as_raw_nonzero().to_string())
}

/// Returns the number after `name` on the first line that begins with it.
pub(crate) fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().filter_map(|it| it.split_once(' '));
    lines.find(|it| it.0 == name)?.1.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_exists() {
        let own = rustix::process::getpid();
        assert!(stat(own).is_some());
        assert_eq!(boot_id().unwrap().len(), 36);
    }
}
