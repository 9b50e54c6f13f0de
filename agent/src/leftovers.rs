//! Cleans up after a daemon that is gone for good.

use std::{io, path::Path};

use crate::{
    executor::{oci, process},
    leases::freezers,
};

/// Kills all processes and containers of the daemon with this state directory, and removes their secrets.
///
/// The daemon must not run. This is only for a daemon that will not be started again, because a restarted one takes
/// over its tasks. Blocks.
pub fn end_leftovers(state_dir: &Path) -> io::Result<()> {
    freezers(state_dir).kill_all();
    process::end_leftovers(state_dir)?;
    // Only root can start containers, and other users cannot read their runtime directory.
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    oci::end_leftovers(state_dir)
}
