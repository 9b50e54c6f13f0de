//! Helpers for the tests of a store.

use std::path::Path;

use skep_images::{Settings, Store};
pub(crate) use skep_skip::require as check;
use tempfile::TempDir;

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Opens a store in a new directory.
pub(crate) async fn store() -> (TempDir, Store) {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path()).await;
    (directory, store)
}

pub(crate) async fn open(directory: &Path) -> Store {
    // The disk of this machine may be nearly full.
    let settings = Settings {
        min_free_percent: 0,
        ..Settings::default()
    };
    Store::open(directory, settings).await.unwrap()
}

/// Returns the sorted names in a subdirectory of a store.
pub(crate) fn files(store: &Path, part: &str) -> Vec<String> {
    let entries = std::fs::read_dir(store.join(part)).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort_unstable();
    names
}

/// Waits until a subdirectory of a store is empty. Cancelled tasks end a little later than their caller.
pub(crate) async fn is_emptied(store: &Path, part: &str) {
    let emptied = async {
        while !files(store, part).is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    let timeout = std::time::Duration::from_secs(30);
    if tokio::time::timeout(timeout, emptied).await.is_err() {
        panic!("{part} still has {:?}", files(store, part));
    }
}

/// Returns bytes that cannot be compressed.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
    let mut noise = vec![0; length];
    StdRng::seed_from_u64(seed).fill_bytes(&mut noise);
    noise
}
