//! Parts of this crate for tests and fuzz tests.

use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, OwnedFd},
    path::Path,
};

use crate::{
    Error, Limits,
    compression::decompress,
    digest::Digest,
    merge::merge,
    tree::Marks,
    unpack::{Origin, Rules, unpack},
};

fn marks() -> Marks {
    match rustix::process::geteuid().is_root() {
        true => Marks::Trusted,
        false => Marks::User,
    }
}

fn open(path: &Path) -> Result<OwnedFd, Error> {
    let opened = File::open(path).map(OwnedFd::from);
    opened.map_err(|error| Error::io(format!("cannot open {}", path.display()), error))
}

/// Unpacks a layer into a directory. `lower` are the directories of the layers below, the nearest first.
pub fn unpack_layer(
    packed: &[u8],
    directory: &Path,
    lower: &[&Path],
    limits: &Limits,
) -> Result<u64, Error> {
    let lower = lower
        .iter()
        .map(|path| open(path))
        .collect::<Result<Vec<_>, _>>()?;
    let rules = Rules {
        origin: Origin::Image,
        marks: marks(),
        limits,
        check: &|| Ok(()),
    };
    unpack(decompress(packed)?, open(directory)?, &lower, &rules)
}

/// Copies the merged content of layers to an empty directory. The lowest layer comes first.
pub fn merge_layers(layers: &[&Path], into: &Path) -> io::Result<()> {
    let into = File::open(into)?;
    for layer in layers {
        merge(File::open(layer)?.as_fd(), into.as_fd(), marks())?;
    }
    Ok(())
}

/// Mounts the merged content of layers with overlayfs. The lowest layer comes first.
pub fn mount_layers(layers: &[&Path], upper: &Path, work: &Path, root: &Path) -> io::Result<()> {
    let highest_first: Vec<_> = layers.iter().rev().copied().collect();
    crate::overlay::mount_at(root, &highest_first, upper, work, marks())
}

/// Unmounts a directory.
pub fn unmount(root: &Path) -> io::Result<()> {
    crate::overlay::unmount_from(root)
}

/// Returns the digest of these bytes, `sha256:…`.
pub fn digest(bytes: &[u8]) -> String {
    Digest::of(bytes).to_string()
}

/// Reads the names and configurations of all images in an archive.
pub fn read_archive(file: File) -> Option<usize> {
    crate::store::read_images(file, &Limits::default()).ok()
}
