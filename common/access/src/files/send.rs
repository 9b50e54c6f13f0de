//! The sending side of a copy.

use std::{
    ffi::OsStr,
    fs::File,
    io::Read as _,
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::Path,
};

use rustix::{
    fs::{self, AtFlags, Dir, FileType, Stat},
    io::Errno,
};
use skep_proto::skep::{AccessContent, FileEntry};
use tokio::runtime::Handle;
use tonic::Status;

use super::{
    MAX_DEPTH, Root, at, child, refused,
    system::{is_of_kernel, reopen},
};
use crate::{CHUNK, Sender};

/// Sends the file or directory at `path`. Devices, pipes, sockets and the files of the kernel in it are left out.
///
/// # Errors
/// When something cannot be read, or the stream has ended.
pub fn send(root: &Root, path: &Path, sender: &Sender) -> Result<(), Status> {
    let handle = root.find(path).map_err(at(path))?;
    match entry(&handle, b"", path, 0, sender)? {
        true => Ok(()),
        false => Err(refused(
            path,
            "only files and directories can be copied, and none of /proc or /sys; read it with `swarmctl exec`",
        )),
    }
}

/// Sends an entry with its content. Returns `false` if it is left out.
fn entry(
    handle: &OwnedFd,
    name: &[u8],
    path: &Path,
    depth: usize,
    sender: &Sender,
) -> Result<bool, Status> {
    let runtime = Handle::current();
    let stat = fs::fstat(handle).map_err(at(path))?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    if is_of_kernel(handle) || !matches!(kind, FileType::Directory | FileType::RegularFile) {
        return Ok(false);
    }
    let opened = reopen(handle).map_err(at(path))?;
    begin(name, &stat, Vec::new(), sender)?;
    match opened {
        dir if kind == FileType::Directory => directory(dir, path, depth, sender)?,
        file => {
            // A file that grows, such as a log, ends where it has ended when it was opened.
            let mut file = File::from(file).take(stat.st_size.unsigned_abs());
            while file.limit() > 0 {
                let mut data = vec![0; file.limit().min(CHUNK as u64) as usize];
                match file.read(&mut data).map_err(at(path))? {
                    0 => {
                        return Err(refused(
                            path,
                            "it has become shorter during the copy; try again",
                        ));
                    }
                    length => data.truncate(length),
                }
                runtime.block_on(sender.data(data.into(), false))?;
            }
        }
    }
    runtime.block_on(sender.end())?;
    Ok(true)
}

/// Sends the description of an entry. `target` is that of a link.
fn begin(name: &[u8], stat: &Stat, target: Vec<u8>, sender: &Sender) -> Result<(), Status> {
    let head = FileEntry {
        name: name.to_vec().into(),
        mode: stat.st_mode as _,
        modified: stat.st_mtime,
        target: target.into(),
    };
    Handle::current().block_on(sender.send(AccessContent {
        entry: Some(head),
        ..Default::default()
    }))
}

/// An entry of a directory.
enum Found {
    Link(Stat, Vec<u8>),
    File(OwnedFd),
    Other,
}

fn look(dir: &OwnedFd, name: &[u8]) -> Result<Found, Errno> {
    let stat = fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(match FileType::from_raw_mode(stat.st_mode) {
        FileType::Symlink => Found::Link(stat, fs::readlinkat(dir, name, Vec::new())?.into_bytes()),
        FileType::Directory | FileType::RegularFile => Found::File(child(dir, name)?),
        _ => Found::Other,
    })
}

fn directory(dir: OwnedFd, path: &Path, depth: usize, sender: &Sender) -> Result<(), Status> {
    if depth >= MAX_DEPTH {
        let why = format!("it lies in more than {MAX_DEPTH} directories");
        return Err(refused(path, why));
    }
    for found in Dir::read_from(&dir).map_err(at(path))? {
        let found = found.map_err(at(path))?;
        let name = found.file_name().to_bytes();
        if matches!(name, b"." | b"..") {
            continue;
        }
        let path = path.join(OsStr::from_bytes(name));
        match look(&dir, name) {
            // The task has deleted it meanwhile, or has replaced the link.
            Err(Errno::NOENT | Errno::INVAL) | Ok(Found::Other) => {}
            Err(error) => return Err(at(&path)(error)),
            Ok(Found::File(handle)) => _ = entry(&handle, name, &path, depth + 1, sender)?,
            Ok(Found::Link(stat, target)) => {
                begin(name, &stat, target, sender)?;
                Handle::current().block_on(sender.end())?;
            }
        }
    }
    Ok(())
}
