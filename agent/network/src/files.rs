//! Small files that describe the state of the kernel. They need not be durable, because that state is not either.

use std::{
    fs::{self},
    io,
    path::{Path, PathBuf},
};

use serde::{Serialize, de::DeserializeOwned};
pub(crate) use skep_files::create_dir;

/// The directory for running containers and their networks. It is empty after a restart of the machine.
pub const RUN_DIR: &str = "/run/skep";

/// Replaces a file atomically.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), create_dir)?;
    skep_files::write_volatile(path, bytes)
}

pub(crate) fn save(path: &Path, value: &impl Serialize) -> io::Result<()> {
    replace(path, &serde_json::to_vec(value)?)
}

/// Returns `None` if the file is missing or damaged.
pub(crate) fn load<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Returns the entries of a directory, which need not exist.
pub(crate) fn list(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Treats a missing file as success.
pub(crate) fn optional(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
