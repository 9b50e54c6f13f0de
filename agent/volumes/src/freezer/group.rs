//! The freezer of a container's control group. It works alike for each runtime and for an engine. Everything here blocks.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skep_host::{
    cgroup::{ROOT, directory, kill_all},
    walk::{Event, Walk},
};

/// The file of version 1. Version 2 has `cgroup.freeze` and `cgroup.events` instead.
const STATE: &str = "freezer.state";

/// A control group with a freezer. The default is one that never exists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group(pub(super) PathBuf);

impl Group {
    /// Returns the group that has all processes of a container. `groups` is the file `/proc/PID/cgroup` of one of them.
    pub fn of(container_id: &str, groups: &str) -> io::Result<Self> {
        let dirs = ["freezer", ""]
            .into_iter()
            .filter_map(|controller| directory(Path::new(ROOT), groups, controller, container_id));
        let has_freezer = |dir: &PathBuf| {
            [STATE, "cgroup.freeze"]
                .iter()
                .any(|file| dir.join(file).exists())
        };
        let found = dirs.into_iter().find(has_freezer).map(Self);
        found.ok_or_else(|| io::Error::other("its control group has no freezer; that needs Linux 5.2, or the controller `freezer`"))
    }

    /// Searches for the group of a container whose process is not known. A runtime creates it before the process starts.
    pub(super) fn find(container_id: &str) -> Option<Self> {
        let root = [Path::new(ROOT).join("freezer"), ROOT.into()]
            .into_iter()
            .find(|dir| dir.is_dir())?;
        let scope = format!("-{container_id}.scope");
        let found = Walk::open(&root).ok()?.flatten().find(|entry| {
            let name = entry.name.to_string_lossy();
            entry.event == Event::Enter && (name == container_id || name.ends_with(&scope))
        });
        Some(Self(root.join(found?.path)))
    }

    pub(super) fn exists(&self) -> bool {
        self.0.exists()
    }

    /// Asks the kernel to freeze or thaw the group. Freezing is complete when [`Self::is_frozen`] says so.
    pub(super) fn set(&self, is_frozen: bool) -> io::Result<()> {
        let (file, text) = match (self.0.join(STATE).exists(), is_frozen) {
            (true, true) => (STATE, "FROZEN"),
            (true, false) => (STATE, "THAWED"),
            (false, true) => ("cgroup.freeze", "1"),
            (false, false) => ("cgroup.freeze", "0"),
        };
        fs::write(self.0.join(file), text)
    }

    pub(super) fn is_frozen(&self) -> bool {
        let has = |file, line| {
            fs::read_to_string(self.0.join(file))
                .is_ok_and(|text| text.lines().any(|own| own == line))
        };
        has(STATE, "FROZEN") || has("cgroup.events", "frozen 1")
    }

    /// Kills the processes of a frozen group, so that none of them runs again. In version 1, they end when it is thawed.
    pub(super) fn kill(&self) {
        kill_all(&self.0);
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                Self(entry.path()).kill();
            }
        }
    }
}
