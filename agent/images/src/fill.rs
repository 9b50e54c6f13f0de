//! Gives an empty volume the files of an image: all of them or none, even on a full disk and after a power cut.

use std::{
    ffi::CStr,
    io,
    os::fd::{AsFd as _, BorrowedFd},
};

use rustix::fs::{self, AtFlags, Mode};

use crate::{
    merge::copy_tree,
    tree::{self, Marks},
};

/// The directory in the volume that receives the files. The volume can be a file system of its own, so it is inside.
const INCOMPLETE: &CStr = c".skep-filling";
/// Its name when all files are durable.
const COMPLETE: &CStr = c".skep-filled";

/// Finishes or undoes an interrupted call. If `volume` is empty then, it gets the content and attributes of `from`.
///
/// # Errors
/// When the files cannot be copied. The volume stays empty then.
pub fn fill_volume(from: Option<BorrowedFd<'_>>, volume: BorrowedFd<'_>) -> io::Result<()> {
    if tree::look(volume, INCOMPLETE)?.is_some() {
        tree::remove(volume, INCOMPLETE)?;
    }
    if tree::look(volume, COMPLETE)?.is_some() {
        finish(volume)?;
    }
    let Some(from) = from else { return Ok(()) };
    if !tree::is_empty(volume)? {
        return Ok(());
    }
    if tree::is_empty(from)? {
        return copy_tree(from, volume);
    }
    let copy = || {
        fs::mkdirat(volume, INCOMPLETE, Mode::RWXU)?;
        copy_tree(from, tree::open_directory(volume, INCOMPLETE)?.as_fd())?;
        fs::syncfs(volume)?;
        io::Result::Ok(fs::renameat(volume, INCOMPLETE, volume, COMPLETE)?)
    };
    // If the files cannot be removed, the next call tries again.
    copy().inspect_err(|_| drop(tree::remove(volume, INCOMPLETE)))?;
    finish(volume)?;
    // Moving the files has changed the times.
    tree::copy_attributes(from, volume, Marks::Trusted)
}

fn finish(volume: BorrowedFd<'_>) -> io::Result<()> {
    let complete = tree::open_directory(volume, COMPLETE)?;
    tree::copy_attributes(&complete, volume, Marks::Trusted)?;
    for name in tree::names(&complete)? {
        fs::renameat(&complete, &name, volume, &name)?;
    }
    fs::unlinkat(volume, COMPLETE, AtFlags::REMOVEDIR)?;
    Ok(fs::fsync(volume)?)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;

    #[test]
    fn an_interrupted_filling_is_repeated_or_finished() {
        let image = tempfile::tempdir().unwrap();
        for name in ["a", "b"] {
            fs::write(image.path().join(name), name).unwrap();
        }
        for left in [
            [(".skep-filling/a", "a"), (".skep-filling/b", "")],
            [(".skep-filled/a", "a"), (".skep-filled/b", "b")],
            [("a", "a"), (".skep-filled/b", "b")],
        ] {
            let volume = tempfile::tempdir().unwrap();
            for (path, text) in left {
                let path = volume.path().join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            let [from, into] = [&image, &volume].map(|dir| File::open(dir.path()).unwrap());
            fill_volume(Some(from.as_fd()), into.as_fd()).unwrap();
            assert_eq!(tree::names(&into).unwrap().len(), 2, "{left:?}");
            for name in ["a", "b"] {
                assert_eq!(fs::read_to_string(volume.path().join(name)).unwrap(), name);
            }
        }
    }
}
