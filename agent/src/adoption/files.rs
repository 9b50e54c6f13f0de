//! Reads the files of a project on this node, and compares them with those of a client. Everything here blocks.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::Path,
};

use skep_host::walk::{Event, Walk};
use skep_images::Measured;
use skep_model::upload::{DIRECTORY, Files};
use skep_proto_internal::adoption::AdoptionResult;

use crate::disk;

/// The size of the largest file of variables or secret that is read, in bytes.
const MAX_BYTES: u64 = 1 << 20;
/// The number of paths that a comparison names.
const MAX_NAMED: usize = 10;

/// Returns `None` unless the path is a regular file.
pub(super) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match path.is_file() {
        true => disk::read(path, MAX_BYTES),
        false => Ok(None),
    }
}

pub(super) fn compare(root: &Path, files: &Files) -> io::Result<AdoptionResult> {
    let mut result = AdoptionResult::default();
    if root.is_file() {
        // The manifest of a single file also has its directory.
        let own = content(root)?;
        if !files
            .values()
            .any(|file| Some(&file.content) == own.as_ref())
        {
            result.differing.extend(
                files
                    .keys()
                    .filter(|path| !path.is_empty())
                    .take(1)
                    .cloned(),
            );
            result
                .extra
                .extend(result.differing.is_empty().then(String::new));
        }
        return Ok(result);
    }
    for (path, file) in files.iter().filter(|(_, file)| file.content != DIRECTORY) {
        if result.differing.len() < MAX_NAMED
            && content(&root.join(path))?.as_ref() != Some(&file.content)
        {
            result.differing.push(path.clone());
        }
    }
    let entries = Walk::open(root).into_iter().flatten().map_while(Result::ok);
    let paths = entries
        .filter(|entry| entry.event == Event::File)
        .map(|entry| entry.path);
    let uploadable = paths.filter(|path| path.iter().all(|part| part != ".git"));
    let extra = uploadable
        .map(|path| path.to_string_lossy().into_owned())
        .filter(|path| !files.contains_key(path));
    result.extra = extra.take(MAX_NAMED).collect();
    Ok(result)
}

/// Returns the content of a path in the form of a manifest.
fn content(path: &Path) -> io::Result<Option<String>> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_symlink() => {
            Ok(Some(format!("link:{}", fs::read_link(path)?.display())))
        }
        Ok(found) if found.is_file() => Ok(Some(
            Measured::new(File::open(path)?, u64::MAX)
                .finish()?
                .to_string(),
        )),
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Err(error)
        }
        _ => Ok(None),
    }
}
