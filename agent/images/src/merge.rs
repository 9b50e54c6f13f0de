//! Copies a layer or another tree into a directory.

use std::{
    collections::HashMap,
    io,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    path::PathBuf,
};

use rustix::{
    fs::{self, FileType, Mode},
    io::Errno,
};
use skep_host::{
    tree::{self, Marks},
    walk::{Entry, Event, Walk},
};

/// Applies a layer to a directory. The directory must hold the merged content of the lower layers.
pub(crate) fn merge(layer: BorrowedFd<'_>, root: BorrowedFd<'_>, marks: Marks) -> io::Result<()> {
    let mut open = Vec::<OwnedFd>::new();
    let mut first_paths = HashMap::<u64, PathBuf>::new();
    for entry in Walk::new(layer.try_clone_to_owned()?) {
        let entry = entry?;
        let into = open.last().map_or(root, OwnedFd::as_fd);
        match entry.event {
            Event::Enter if entry.depth > 0 => open.push(enter(&entry, into, marks)?),
            Event::Enter | Event::Vanished => {}
            Event::Leave => {
                tree::copy_attributes(&entry.dir, into, marks)?;
                open.pop();
            }
            Event::File => {
                tree::remove(into, &entry.name)?;
                if let Some(first) = first_paths.get(&entry.stat.st_ino) {
                    tree::link(root, first, into, &entry.name)?;
                } else if !tree::is_whiteout(&entry.stat) {
                    tree::copy_node(entry.dir.as_fd(), &entry.name, &entry.stat, into, marks)?;
                    if entry.stat.st_nlink > 1 {
                        first_paths.insert(entry.stat.st_ino, entry.path);
                    }
                }
            }
        }
    }
    Ok(())
}

/// Returns the directory that receives the content of a layer's directory.
fn enter(entry: &Entry, into: BorrowedFd<'_>, marks: Marks) -> io::Result<OwnedFd> {
    if tree::look(into, &entry.name)?.is_some_and(|below| tree::kind(&below) != FileType::Directory)
    {
        tree::remove(into, &entry.name)?;
    }
    match fs::mkdirat(into, &entry.name, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let target = tree::open_directory(into, &entry.name)?;
    if marks.is_opaque(&entry.dir) {
        tree::empty(target.as_fd())?;
    }
    Ok(target)
}

/// Copies the content of a directory into another one, with owners, modes, times, links and extended attributes.
pub fn copy_tree(from: BorrowedFd<'_>, into: BorrowedFd<'_>) -> io::Result<()> {
    merge(from, into, Marks::Trusted)
}
