//! A volume that gets the files of uploads. Everything here blocks.
//!
//! The file `DIR~upload` has the manifest that it got last. Containers can replace any part of a path in the volume by a
//! link at any time, so no link is followed.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown},
    },
    path::{Path, PathBuf},
};

use prost::Message as _;
use rustix::{
    fs::{Mode, OFlags, ResolveFlags, openat2, syncfs},
    io::Errno,
};
use skep_host::{
    disk,
    walk::{Entry, Event, Walk},
};
use skep_images::Measured;
use skep_model::upload::{self, DIRECTORY, Files};
use skep_proto::skep::{UploadChanges, UploadedFile};

use crate::description::{self, Base, UPLOAD, beside};

/// The number of entries above which a directory is not watched, and counts as written.
const MAX_WATCHED: usize = 1000;

/// The directory of such a volume.
#[derive(Debug)]
pub struct Uploaded(pub PathBuf);

/// A name in an open directory of the volume.
struct Place {
    _parent: OwnedFd,
    path: PathBuf,
}

impl Uploaded {
    /// Returns its last upload.
    pub fn base(&self) -> io::Result<Option<Base>> {
        description::upload(&self.0)
    }

    fn store(&self, base: &Base) -> io::Result<()> {
        disk::write(&beside(&self.0, UPLOAD), &base.encode_to_vec())
    }

    /// Whether the volume may have anything that its upload lacks.
    pub fn is_written(&self) -> bool {
        let is_unchanged = || {
            let stored = fs::metadata(beside(&self.0, UPLOAD)).ok()?;
            let mut seen = 0;
            for entry in Walk::open(&self.0).ok()? {
                let Entry { event, stat, .. } = entry.ok()?;
                seen += usize::from(event != Event::Leave);
                let is_newer = (stat.st_ctime, stat.st_ctime_nsec as i64)
                    > (stored.mtime(), stored.mtime_nsec());
                (seen <= MAX_WATCHED && !is_newer).then_some(())?;
            }
            self.base().ok()?.filter(|base| !base.is_written)
        };
        is_unchanged().is_none()
    }

    /// Gives the volume the files of `new`, except those that the service has changed. `unpack` writes them to a directory.
    pub fn update(
        &self,
        mut new: Base,
        unpack: impl Fn(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(base) = self.base()? else {
            // An older version has moved a volume with files here, or it is from another program's archive.
            new.is_written = fs::read_dir(&self.0)?.next().is_some();
            if !new.is_written && !new.id.is_empty() {
                let unfinished = beside(&self.0, disk::UNFINISHED);
                disk::build_dir(&self.0, |_| unpack(&unfinished))?;
            }
            return self.store(&new);
        };
        new.is_written = self.is_written();
        let changes = self.compare(&base.files, &new.files)?;
        let staging = beside(&self.0, &format!("{UPLOAD}{}", disk::UNFINISHED));
        disk::remove_dir(&staging)?;
        fs::create_dir(&staging)?;
        unpack(&staging)?;
        let paths = changes
            .changed
            .iter()
            .filter(|path| !changes.conflicts.contains(path));
        for path in paths.clone().rev() {
            let is_directory =
                |files: &Files| files.get(path).map(|file| file.content == DIRECTORY);
            if is_directory(&base.files).is_some_and(|old| Some(old) != is_directory(&new.files))
                && let Some(place) = self.place(path)?
            {
                // A directory stays if the service has its own files there.
                let _ = fs::remove_file(&place.path).or_else(|_| fs::remove_dir(&place.path));
            }
        }
        for (path, file) in paths.filter_map(|path| new.files.get_key_value(path)) {
            let is_same = base
                .files
                .get(path)
                .is_some_and(|old| old.content == file.content);
            self.put(path, file, is_same, &staging.join(path))?;
        }
        if !changes.conflicts.is_empty() {
            tracing::warn!(volume = %self.0.display(), files = ?changes.conflicts, "kept files that the service has changed");
        }
        syncfs(File::open(&self.0)?)?;
        disk::remove_dir(&staging)?;
        self.store(&new)
    }

    /// Moves an unpacked entry into the volume. With `is_same`, only its mode and owner change.
    fn put(
        &self,
        path: &str,
        file: &UploadedFile,
        is_same: bool,
        unpacked: &Path,
    ) -> io::Result<()> {
        self.create_dirs(Path::new(path).parent().unwrap_or(Path::new("")))?;
        let Some(place) = self.place(path)? else {
            return Ok(());
        };
        if file.content == DIRECTORY {
            self.create_dirs(Path::new(path))?;
        } else if !is_same {
            return match fs::rename(unpacked, &place.path) {
                // The service has files of its own in the directory that this replaces.
                Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
                    let aside = format!(".replaced-{:.8}", skep_proto::id::random());
                    fs::rename(&place.path, beside(&place.path, &aside))?;
                    fs::rename(unpacked, &place.path)
                }
                renamed => renamed,
            };
        }
        if let Ok(present) = open(&place.path) {
            let wanted = fs::symlink_metadata(unpacked)?;
            fchown(&present, Some(wanted.uid()), Some(wanted.gid()))?;
            present.set_permissions(wanted.permissions())?;
        }
        Ok(())
    }

    /// Creates a directory in the volume with its parents, unless something else is there.
    pub fn create_dirs(&self, path: &Path) -> io::Result<()> {
        let mut all = Vec::from_iter(path.ancestors());
        while let Some(directory) = all.pop() {
            if let Some(place) = self.place(&directory.to_string_lossy())?
                && fs::create_dir(&place.path).is_ok()
            {
                rustix::fs::fchmod(open(&place.path)?, Mode::from_raw_mode(0o755))?;
            }
        }
        Ok(())
    }

    /// Tells what [`Self::update`] would do. With `overwrite`, it will also replace the files that the service has changed.
    pub fn preview(&self, wanted: &Files, overwrite: bool) -> io::Result<UploadChanges> {
        let mut base = self.base()?.unwrap_or_default();
        if base.is_data {
            return Ok(UploadChanges {
                is_data: true,
                ..Default::default()
            });
        }
        let changes = self.compare(&base.files, wanted)?;
        if overwrite && !changes.conflicts.is_empty() {
            for path in &changes.conflicts {
                match self.content(path)? {
                    Some(content) => base.files.entry(path.clone()).or_default().content = content,
                    None => drop(base.files.remove(path)),
                }
            }
            base.is_written = true;
            self.store(&base)?;
        }
        Ok(changes)
    }

    fn compare(&self, base: &Files, wanted: &Files) -> io::Result<UploadChanges> {
        upload::compare(base, wanted, |path| self.content(path))
    }

    /// Returns the content of a path in the form of a manifest.
    fn content(&self, path: &str) -> io::Result<Option<String>> {
        let Some(place) = self.place(path)? else {
            return Ok(None);
        };
        if let Ok(target) = fs::read_link(&place.path) {
            return Ok(Some(format!("link:{}", target.display())));
        }
        let file = match open(&place.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        Ok(Some(match file.metadata()? {
            found if found.is_dir() => DIRECTORY.to_owned(),
            found if found.is_file() => Measured::new(file, u64::MAX).finish()?.to_string(),
            _ => String::new(),
        }))
    }

    /// Returns `None` if no directory of the volume is above the path.
    fn place(&self, path: &str) -> io::Result<Option<Place>> {
        let path = Path::new(path);
        let parent = Path::new(".").join(path.parent().unwrap_or(path));
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        match openat2(File::open(&self.0)?, parent, flags, Mode::empty(), resolve) {
            Ok(parent) => {
                let name = path.file_name().unwrap_or(".".as_ref());
                let path = Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd())).join(name);
                Ok(Some(Place {
                    _parent: parent,
                    path,
                }))
            }
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Opens an entry that is no link. A pipe does not make this wait.
fn open(path: &Path) -> io::Result<File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    File::options().read(true).custom_flags(flags).open(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Gives the volume an upload with these files and texts.
    fn upload(volume: &Uploaded, texts: &[(&str, &str)]) {
        let mut files = Files::new();
        for (path, text) in texts {
            let digest = Measured::new(text.as_bytes(), u64::MAX).finish().unwrap();
            files.entry((*path).to_owned()).or_default().content = digest.to_string();
            for parent in Path::new(path).ancestors().skip(1) {
                files
                    .entry(parent.display().to_string())
                    .or_default()
                    .content = DIRECTORY.to_owned();
            }
        }
        let unpack = |directory: &Path| {
            texts.iter().try_for_each(|(path, text)| {
                fs::create_dir_all(directory.join(path).parent().unwrap())?;
                fs::write(directory.join(path), text)
            })
        };
        let id = format!("{texts:?}");
        volume
            .update(
                Base {
                    id,
                    files,
                    ..Base::default()
                },
                unpack,
            )
            .unwrap();
    }

    fn new_volume() -> (tempfile::TempDir, Uploaded) {
        let outside = tempfile::tempdir().unwrap();
        let volume = Uploaded(outside.path().join("volume"));
        fs::create_dir(&volume.0).unwrap();
        (outside, volume)
    }

    #[test]
    fn an_upload_and_its_rollback_leave_what_the_service_has_written() {
        let (_outside, volume) = new_volume();
        let read = |path: &str| fs::read_to_string(volume.0.join(path)).unwrap_or_default();
        let paths = ["same", "changed", "both", "old/file", "new/file", "own"];
        let first = [
            ("same", "1"),
            ("changed", "1"),
            ("both", "1"),
            ("old/file", "1"),
        ];
        upload(&volume, &first);
        assert!(!volume.is_written());
        for path in ["same", "both", "own"] {
            fs::write(volume.0.join(path), "service").unwrap();
        }
        upload(
            &volume,
            &[
                ("same", "1"),
                ("changed", "2"),
                ("both", "2"),
                ("new/file", "2"),
            ],
        );
        assert_eq!(
            paths.map(read),
            ["service", "2", "service", "", "2", "service"]
        );
        assert!(!volume.0.join("old").exists());
        upload(&volume, &first);
        assert_eq!(
            paths.map(read),
            ["service", "1", "service", "1", "", "service"]
        );
    }

    #[test]
    fn a_file_replaces_a_directory_whose_other_files_stay_beside_it() {
        let (_outside, volume) = new_volume();
        upload(&volume, &[("d/a", "1")]);
        fs::write(volume.0.join("d/own"), "service").unwrap();
        upload(&volume, &[("d", "2")]);
        assert_eq!(fs::read_to_string(volume.0.join("d")).unwrap(), "2");
        let mut entries = fs::read_dir(&volume.0).unwrap();
        assert!(entries.any(|entry| entry.unwrap().path().join("own").exists()));
    }

    #[test]
    fn a_link_of_the_service_leads_no_file_out_of_the_volume() {
        let (outside, volume) = new_volume();
        upload(&volume, &[("dir/a", "1")]);
        fs::remove_dir_all(volume.0.join("dir")).unwrap();
        symlink(outside.path(), volume.0.join("dir")).unwrap();
        upload(&volume, &[("dir/a", "1"), ("dir/b", "2")]);
        assert!(!outside.path().join("b").exists());
    }

    #[test]
    fn a_volume_that_has_moved_here_is_not_filled_again() {
        let (_outside, volume) = new_volume();
        fs::write(volume.0.join("a"), "service").unwrap();
        upload(&volume, &[("a", "1"), ("b", "1")]);
        assert_eq!(fs::read_to_string(volume.0.join("a")).unwrap(), "service");
        assert!(volume.is_written() && !volume.0.join("b").exists());
    }
}
