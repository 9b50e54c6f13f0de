//! Files of the user's machine that tasks mount. The cluster stores them as it stores [images](crate::cluster_image).
//!
//! An upload has two blobs: its manifest and a tar archive. Its ID is the digest of the manifest, so it does not depend
//! on the times of the files. Labels in the options of a volume's mount name it.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::{
    skep::{ClusterImage, UploadChanges, UploadedFile},
    v1::{Mount, TaskSpec},
};

use crate::{compose, service::container};

/// The architecture in the record of an upload.
pub const ARCHITECTURE: &str = "files";

/// The number of files and directories of one upload. Its manifest must fit into a message.
pub const MAX_FILES: usize = 20_000;

/// The content of a directory in a manifest.
pub const DIRECTORY: &str = "directory";

const ID: &str = "skep.upload";
const MODE: &str = "skep.upload.mode";

/// The files of an upload, by their relative paths.
pub type Files = BTreeMap<String, UploadedFile>;

/// The way in which a mount gets its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Each task has a copy of its own, which it cannot change.
    Copy,
    /// A volume gets the files, and later those that have changed.
    Follow,
    /// A new volume gets the files. It then holds the data of its service.
    Once,
}

impl Mode {
    const ALL: [Self; 3] = [Self::Copy, Self::Follow, Self::Once];

    fn word(self) -> &'static str {
        match self {
            Self::Copy => "copy",
            Self::Follow => "follow",
            Self::Once => "once",
        }
    }
}

/// The upload of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    /// `sha256:…`. Empty if there are no files.
    pub id: String,
    /// How the mount gets them.
    pub mode: Mode,
}

impl Upload {
    /// Returns the upload that the labels of a mount name.
    pub fn of(mount: &Mount) -> Option<Self> {
        let labels = &mount.volume_options.as_ref()?.labels;
        let word = labels.get(MODE)?;
        Some(Self {
            id: labels.get(ID)?.clone(),
            mode: Mode::ALL.into_iter().find(|mode| mode.word() == word)?,
        })
    }

    /// Gives a mount this upload.
    pub fn set(&self, mount: &mut Mount) {
        let labels = &mut mount.volume_options.get_or_insert_default().labels;
        labels.insert(ID.to_owned(), self.id.clone());
        labels.insert(MODE.to_owned(), self.mode.word().to_owned());
    }
}

/// Returns the mounts of a task that have an upload. Teams can label any mount, but cannot ask for the rules of Compose.
pub fn of_task(task: &TaskSpec) -> impl Iterator<Item = (&Mount, Upload)> {
    let container = container(task).filter(|_| compose::follows(task));
    let mounts = container.into_iter().flat_map(|spec| &spec.mounts);
    mounts.filter_map(|mount| Some((mount, Upload::of(mount)?)))
}

/// The user and the group of a container, as numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    /// Never 0, because root needs no ownership.
    pub uid: u32,
    /// `None` if the spec names no number.
    pub gid: Option<u32>,
}

/// Returns the user as which a task writes to an upload, if its spec has a number for that.
pub fn writer(task: &TaskSpec, id: &str) -> Option<Writer> {
    of_task(task)
        .find(|(mount, upload)| upload.id == id && upload.mode != Mode::Copy && !mount.readonly)?;
    let mut numbers = container(task)?
        .user
        .split(':')
        .map(|number| number.parse().ok());
    Some(Writer {
        uid: numbers.next()?.filter(|uid| *uid != 0)?,
        gid: numbers.next().flatten(),
    })
}

/// Whether a record is that of an upload, and not of an image.
pub fn is_upload(image: &ClusterImage) -> bool {
    image.architecture == ARCHITECTURE
}

/// Decides what changes in a volume that has had the files `base`. `present` returns the content that a path has now.
///
/// # Errors
/// Those of `present`.
pub fn compare<E>(
    base: &Files,
    wanted: &Files,
    mut present: impl FnMut(&str) -> Result<Option<String>, E>,
) -> Result<UploadChanges, E> {
    let mut changes = UploadChanges::default();
    for path in BTreeSet::from_iter(base.keys().chain(wanted.keys())) {
        let (old, new) = (base.get(path), wanted.get(path));
        if old == new {
            continue;
        }
        let [old, new] = [old, new].map(|file| file.map(|file| file.content.clone()));
        // A new mode or owner replaces no content.
        if old != new && ![old, new].contains(&present(path)?) {
            changes.conflicts.push(path.clone());
        }
        changes.changed.push(path.clone());
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_needs_a_change_on_both_sides() {
        let files = |content: Option<&str>| {
            Files::from_iter(content.map(|content| {
                let file = UploadedFile {
                    content: content.to_owned(),
                    ..Default::default()
                };
                ("a".to_owned(), file)
            }))
        };
        let (old, new, own) = (Some("old"), Some("new"), Some("own"));
        for (base, wanted, present, is_changed, is_conflict) in [
            (old, old, own, false, false),
            (old, old, None, false, false),
            (old, new, old, true, false),
            (old, new, new, true, false),
            (old, new, own, true, true),
            (old, new, None, true, true),
            (old, None, old, true, false),
            (old, None, own, true, true),
            (None, new, None, true, false),
            (None, new, own, true, true),
        ] {
            let look = |_: &str| Ok::<_, ()>(present.map(str::to_owned));
            let changes = compare(&files(base), &files(wanted), look).unwrap();
            let found = [changes.changed, changes.conflicts].map(|paths| paths == ["a"]);
            assert_eq!(
                found,
                [is_changed, is_conflict],
                "{base:?} {wanted:?} {present:?}"
            );
        }
    }
}
