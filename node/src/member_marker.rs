//! A file outside the state directory that records that this server is a cluster member.
//!
//! A state directory whose disk is not mounted looks like that of a new server. Without the marker, the daemon would
//! create an empty cluster, or join as a second node. The marker contains the path of the state directory.

use std::{env, fs, io, os::unix::ffi::OsStrExt as _, path::Path};

/// The marker is on the same disk as the settings of the systemd unit.
pub(crate) const PATH: &str = "/etc/swarmd.member";

/// Returns the path of the marker if the systemd unit has started this daemon. Other daemons on the server have none.
pub(crate) fn of_unit() -> Option<&'static Path> {
    // systemd derives this from `StateDirectory=swarmd`, whatever `SWARM_STATE_DIR` is. The units of earlier releases have
    // that line too, so the marker needs no new unit.
    (env::var_os("STATE_DIRECTORY")? == "/var/lib/swarmd").then_some(Path::new(PATH))
}

/// Records durably that the node in `state_dir` is a member.
pub(crate) fn write(marker: &Path, state_dir: &Path) -> io::Result<()> {
    let state_dir = state_dir.canonicalize()?;
    match belongs_to(marker, &state_dir) {
        true => Ok(()),
        false => skep_files::write(marker, state_dir.as_os_str().as_bytes()),
    }
}

/// Removes the marker, unless it belongs to another node. `state_dir` is a canonical path.
pub(crate) fn remove(marker: &Path, state_dir: &Path) -> io::Result<()> {
    match belongs_to(marker, state_dir) {
        true => fs::remove_file(marker),
        false => Ok(()),
    }
}

fn belongs_to(marker: &Path, state_dir: &Path) -> bool {
    fs::read(marker).is_ok_and(|content| content == state_dir.as_os_str().as_bytes())
}
