//! Remembers the executor that `--executor auto` has chosen. The choice must not change between starts, because the
//! node's tasks and placement constraints depend on it.

use std::{fs, io, os::unix::fs::DirBuilderExt as _, path::Path};

use anyhow::{Context as _, bail};

use super::runtime;
use crate::state_dir;

/// An executor that was chosen automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Automatic {
    Docker,
    Oci,
    Process,
    /// The node has run under an older version that did not store the choice. The executor was `Docker` or `Process`.
    Unknown,
}

/// The name of the file with the choice.
const FILE: &str = "executor";
/// The content of that file on a node that has a certificate and has not run yet.
const OPEN: &str = "none";
/// The name of the file with the address of the engine that has last run the tasks.
const ENGINE_FILE: &str = "docker-host";

/// Returns the earlier choice of the node with this state directory, or `None` if it has not run before.
pub(super) fn load(state_dir: &Path) -> anyhow::Result<Option<Automatic>> {
    let path = state_dir.join(FILE);
    match fs::read_to_string(&path) {
        Ok(text) => match text.trim() {
            OPEN => Ok(None),
            // After a power cut, an earlier version may have left an empty file. Only `oci` stores a runtime.
            "" if state_dir.join(runtime::FILE).exists() => Ok(Some(Automatic::Oci)),
            "" => Ok(Some(Automatic::Unknown)),
            start if "docker".starts_with(start) => Ok(Some(Automatic::Docker)),
            start if "oci".starts_with(start) => Ok(Some(Automatic::Oci)),
            start if "process".starts_with(start) => Ok(Some(Automatic::Process)),
            _ => bail!(
                "{} names an executor that this version does not know; choose one with --executor",
                path.display()
            ),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let has_run = state_dir.join("certificates").exists();
            Ok(has_run.then_some(Automatic::Unknown))
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Leaves the choice open on a machine that gets its first certificate before its first start.
pub(crate) fn leave_open(state_dir: &Path) -> anyhow::Result<()> {
    let path = state_dir.join(FILE);
    match load(state_dir)? {
        Some(_) => Ok(()),
        None => state_dir::write(&path, OPEN)
            .with_context(|| format!("cannot write {}", path.display())),
    }
}

/// Stores a choice. Call it only after the node has started, so that a failed start does not affect the next one.
pub(crate) fn save(state_dir: &Path, choice: Automatic) -> anyhow::Result<()> {
    let text = match choice {
        Automatic::Docker => "docker\n",
        Automatic::Oci => "oci\n",
        Automatic::Process => "process\n",
        Automatic::Unknown => return Ok(()),
    };
    let path = state_dir.join(FILE);
    state_dir::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the address of the engine that has last run the tasks of this node.
pub(super) fn load_engine(state_dir: &Path) -> Option<String> {
    fs::read_to_string(state_dir.join(ENGINE_FILE)).ok()
}

/// Stores the address of an engine. The default one needs no file.
pub(super) fn save_engine(state_dir: &Path, host: Option<&str>) -> anyhow::Result<()> {
    let path = state_dir.join(ENGINE_FILE);
    let saved = match host {
        Some(host) => (fs::DirBuilder::new().recursive(true).mode(0o700))
            .create(state_dir)
            .and_then(|()| state_dir::write(&path, host)),
        None if path.exists() => fs::remove_file(&path),
        None => Ok(()),
    };
    saved.with_context(|| format!("cannot write {}", path.display()))
}
