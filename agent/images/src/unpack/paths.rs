//! The paths in an archive.

use std::ffi::CString;

use crate::{Error, error::invalid};

/// Splits a path into components. An absolute path starts at the root of the image.
pub(super) fn names(path: &[u8]) -> Result<Vec<CString>, Error> {
    let parts = path.split(|byte| *byte == b'/');
    let parts = parts.filter(|name| !matches!(*name, b"" | b"."));
    let names =
        parts.map(|name| CString::new(name).map_err(|_| invalid!("it contains a zero byte")));
    names.collect()
}

/// Splits the path of an entry, and resolves `..` without regard to links, as Docker does.
pub(super) fn clean(path: &[u8]) -> Result<Vec<CString>, Error> {
    let mut cleaned = Vec::new();
    for name in names(path)? {
        if name.to_bytes() != b".." {
            cleaned.push(name);
        } else if cleaned.pop().is_none() {
            return Err(invalid!("the path leads out of the image with `..`"));
        }
    }
    Ok(cleaned)
}

/// Estimates the bytes that a path takes in a collection.
pub(super) fn memory(path: &[CString]) -> usize {
    path.iter()
        .map(|name| name.as_bytes().len() + 32)
        .sum::<usize>()
        + 64
}
