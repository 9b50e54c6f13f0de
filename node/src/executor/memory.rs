//! Remembers the executor that `--executor auto` has chosen. The choice must not change between starts, because the
//! node's tasks and placement constraints depend on it.

use std::{fs, io, path::Path};

use anyhow::{Context as _, bail};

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

/// Returns the earlier choice of the node with this state directory, or `None` if it has not run before.
pub(super) fn load(state_dir: &Path) -> anyhow::Result<Option<Automatic>> {
    let path = state_dir.join(FILE);
    match fs::read_to_string(&path) {
        Ok(text) => match text.trim() {
            "docker" => Ok(Some(Automatic::Docker)),
            "oci" => Ok(Some(Automatic::Oci)),
            "process" => Ok(Some(Automatic::Process)),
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

/// Stores a choice. Call it only after the node has started, so that a failed start does not affect the next one.
pub(crate) fn save(state_dir: &Path, choice: Automatic) -> anyhow::Result<()> {
    let text = match choice {
        Automatic::Docker => "docker\n",
        Automatic::Oci => "oci\n",
        Automatic::Process => "process\n",
        Automatic::Unknown => return Ok(()),
    };
    let path = state_dir.join(FILE);
    fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
}
