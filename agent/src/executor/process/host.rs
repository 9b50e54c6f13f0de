//! The host facilities that all tasks share.

use super::marks::Sweeper;
use crate::executor::local::{cgroup::Cgroups, launcher::Launcher};

/// The launcher, the control groups, and the cleanup of processes. Clones share the cleanup.
#[derive(Clone, Debug)]
pub(super) struct Host {
    pub(super) launcher: Option<Launcher>,
    pub(super) cgroups: Cgroups,
    pub(super) sweeper: Sweeper,
}

impl Default for Host {
    fn default() -> Self {
        Self {
            launcher: None,
            cgroups: Cgroups::of_host(),
            sweeper: Sweeper::default(),
        }
    }
}
