//! The directory for the files of running containers.

use std::path::{Path, PathBuf};

pub(super) use skep_network::RUN_DIR;

use crate::disk;

/// Returns the directory for the containers of the daemon with this state directory.
pub(super) fn run_dir(state_dir: &Path) -> PathBuf {
    // The state directory exists while the daemon runs.
    let identity = disk::identity(state_dir).unwrap_or_default();
    Path::new(RUN_DIR).join(identity)
}
