//! Finds files in layers as a container would see them.

use std::{ffi::CString, io, os::fd::OwnedFd};

use rustix::fs::{FileType, Stat};

use crate::tree::{self, Marks};

/// A file in the merged layers.
pub(crate) struct Found {
    /// The directory that contains it, in its own layer.
    pub(crate) parent: OwnedFd,
    pub(crate) stat: Stat,
}

/// The result of a search in one layer.
pub(crate) enum Search {
    Found(Found),
    /// The layer hides the file in the lower layers.
    Hidden,
    /// The search must continue in the lower layers.
    Missing,
}

/// Searches one layer. The path must not be empty.
pub(crate) fn find_in(layer: &OwnedFd, path: &[CString], marks: Marks) -> io::Result<Search> {
    let mut parent = layer.try_clone()?;
    let mut is_hidden = false;
    for (depth, name) in path.iter().enumerate() {
        let Some(stat) = tree::look(&parent, name)? else {
            return Ok(if is_hidden {
                Search::Hidden
            } else {
                Search::Missing
            });
        };
        if tree::is_whiteout(&stat) {
            return Ok(Search::Hidden);
        }
        if depth + 1 == path.len() {
            return Ok(Search::Found(Found { parent, stat }));
        }
        if tree::kind(&stat) != FileType::Directory {
            return Ok(Search::Hidden);
        }
        parent = tree::open_directory(&parent, name)?;
        is_hidden |= marks.is_opaque(&parent);
    }
    Ok(Search::Missing)
}
