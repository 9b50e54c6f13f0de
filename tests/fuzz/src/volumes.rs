//! The stream with which a volume moves to another node.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, symlink},
    path::Path,
};

use skep_volumes::content::{Sender, receive};

/// Fills a volume, or the earlier copy of it. Its link leads to the directory beside it.
fn fill(volume: &Path) {
    fs::create_dir_all(volume.join("dir")).unwrap();
    fs::write(volume.join("dir/file"), "old").unwrap();
    fs::hard_link(volume.join("dir/file"), volume.join("same")).unwrap();
    symlink("../outside", volume.join("link")).unwrap();
}

/// Returns a first pass, and one after some changes.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (place, mut sender) = (tempfile::tempdir().unwrap(), Sender::default());
    let (volume, mut passes) = (place.path(), [Vec::new(), Vec::new()]);
    fill(volume);
    sender.send(volume, false, &mut passes[0]).unwrap();
    fs::remove_file(volume.join("link")).unwrap();
    fs::create_dir(volume.join("link")).unwrap();
    fs::write(volume.join("link/private"), "new").unwrap();
    sender.send(volume, true, &mut passes[1]).unwrap();
    passes.into()
}

/// Receives the input over an earlier copy. Nothing outside of that copy may change.
pub(crate) fn run(input: &[u8]) {
    // Each complete pass syncs its file system.
    let place = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap();
    let [volume, outside] = ["volume", "outside"].map(|name| place.path().join(name));
    fill(&volume);
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("private"), "private").unwrap();
    let _ = receive(&volume, input);
    assert_unchanged(&outside);
    assert_eq!(fs::read_dir(&place).unwrap().count(), 2);
}

/// Checks a directory that has only the file `private`.
pub(crate) fn assert_unchanged(outside: &Path) {
    let file = outside.join("private");
    assert_eq!(fs::read(&file).unwrap(), b"private");
    assert_eq!(fs::metadata(&file).unwrap().nlink(), 1);
    assert_eq!(fs::read_dir(outside).unwrap().count(), 1);
}
