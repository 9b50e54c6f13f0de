//! The files beside the directory of a volume. Everything here blocks.
//!
//! ```text
//! DIR             the content
//! DIR~state       its generation, and whether it is outdated; absent for generation 0
//! DIR~history     its description, with `DIR~upload`; staged content has one too
//! DIR~staged/ID   the next content, locked while it is written; an empty file means that the content stays
//! ```

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::{
        fd::AsFd as _,
        unix::fs::{MetadataExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
    time::SystemTime,
};

use serde::{Deserialize, Serialize};
use skep_host::disk;
use skep_model::volume::history::OtherCopy;
use skep_proto::skep::VolumeRecord;

use crate::{
    content,
    description::{Description, beside, history, remove_file, reset_history},
};

/// The suffix of the directory with the staged content of a volume.
pub const STAGED: &str = "~staged";

const STATE: &str = "~state";
const MAX_STATE: u64 = 4096;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    pub generation: u64,
    /// The installation is complete when nothing is staged under this ID.
    staging_id: String,
    pub outdated: bool,
}

/// The copy of a volume on this node.
#[derive(Clone, Debug)]
pub(crate) struct LocalCopy {
    pub dir: PathBuf,
}

/// Returns why a task that needs this generation must not use a copy. With 0, it can use any that is not outdated.
pub(crate) fn problem(copy: Option<&LocalCopy>, wanted: u64) -> io::Result<Option<String>> {
    let Some(copy) = copy else {
        return Ok((wanted > 0).then(|| "is missing".to_owned()));
    };
    let state = copy.state()?;
    Ok(match state.generation {
        _ if state.outdated => Some("is outdated".to_owned()),
        has if wanted > 0 && has != wanted => {
            Some(format!("has the generation {has} instead of {wanted}"))
        }
        _ => copy
            .is_staged(&state.staging_id)
            .then(|| "is not complete yet".to_owned()),
    })
}

/// Whether the volume in this directory has exactly this generation, and is not outdated.
pub fn has_generation(dir: &Path, generation: u64) -> io::Result<bool> {
    let state = LocalCopy::at(dir.to_owned()).state()?;
    Ok(state.generation == generation && !state.outdated)
}

impl LocalCopy {
    pub fn at(dir: PathBuf) -> Self {
        Self { dir }
    }

    pub fn state(&self) -> io::Result<State> {
        match disk::read_json(&beside(&self.dir, STATE), MAX_STATE) {
            Ok(Some(state)) => Ok(state),
            // The copy may be outdated, so only the user can decide.
            Err(error) if error.kind() == ErrorKind::InvalidData => Err(io::Error::new(
                error.kind(),
                format!(
                    "{error}; if this copy has the newest data, accept it with `swarmctl volume use VOLUME --node NODE`"
                ),
            )),
            // This daemon cannot have written the file then.
            Err(error)
                if !matches!(
                    error.kind(),
                    ErrorKind::PermissionDenied | ErrorKind::InvalidFilename
                ) =>
            {
                Err(error)
            }
            _ => Ok(State::default()),
        }
    }

    /// Whether a command has installed its content, and it is not outdated.
    pub fn is_installed(&self) -> bool {
        self.state()
            .is_ok_and(|state| state.generation > 0 && !state.outdated)
    }

    /// Returns the time at which a command has last chosen its content.
    pub fn installed_at(&self) -> Option<SystemTime> {
        beside(&self.dir, STATE).metadata().ok()?.modified().ok()
    }

    fn store(&self, state: &State) -> io::Result<()> {
        disk::write(&beside(&self.dir, STATE), &serde_json::to_vec(state)?)
    }

    /// Deletes the state of a volume that was removed.
    pub fn forget(&self) -> io::Result<()> {
        remove_file(&beside(&self.dir, STATE))
    }

    /// Deletes the description of content that is gone.
    pub fn forget_description(&self) -> io::Result<()> {
        Description::default().store(&self.dir, disk::write)
    }

    /// Whether it is a directory without any file. It may have further directories.
    pub fn is_empty(&self) -> bool {
        self.dir.is_dir() && !self.has_files()
    }

    /// Whether it is a directory with nothing in it.
    pub fn has_no_entries(&self) -> bool {
        fs::read_dir(&self.dir).is_ok_and(|mut it| it.next().is_none())
    }

    /// If this copy has lost all its files, returns another one that has them.
    pub fn emptied_beside(&self) -> Option<OtherCopy> {
        OtherCopy::with_files(&history(&self.dir).ok()??).filter(|_| self.is_empty())
    }

    /// Lets tasks start on a copy that has lost all its files. The other copies keep them.
    pub fn accept_if_emptied(&self) -> io::Result<()> {
        self.emptied_beside()
            .map_or(Ok(()), |_| reset_history(&self.dir))
    }

    /// Whether there is more than directories.
    pub fn has_files(&self) -> bool {
        content::has_files(&self.dir).unwrap_or_else(|_| self.dir.exists())
    }

    pub fn staged(&self, id: &str) -> PathBuf {
        beside(&self.dir, STAGED).join(id)
    }

    pub fn is_staged(&self, id: &str) -> bool {
        !id.is_empty() && self.staged(id).exists()
    }

    /// Returns the directory for the next content, with its lock. A new one must have room for `size` bytes.
    pub fn stage(&self, id: &str, size: u64) -> io::Result<(PathBuf, File)> {
        let (staging, path) = (beside(&self.dir, STAGED), self.staged(id));
        if !path.exists() {
            disk::create_dir(&staging)?;
            let (own, beside) = (fs::symlink_metadata(&self.dir)?, fs::metadata(&staging)?);
            if !own.is_dir() || own.dev() != beside.dev() {
                return Err(io::Error::other(format!(
                    "{} is a link or a mount point, which cannot be replaced",
                    self.dir.display()
                )));
            }
            let disk = rustix::fs::statvfs(&staging)?;
            let free = disk.f_bavail.saturating_mul(disk.f_frsize);
            if size > free {
                let text = format!(
                    "the volume needs {} MiB, and {} MiB are free",
                    size.div_ceil(1 << 20),
                    free >> 20
                );
                return Err(io::Error::new(ErrorKind::StorageFull, text));
            }
            fs::create_dir(&path)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
            self.sync()?;
        }
        let lock = File::open(&path)?;
        lock.lock()?;
        Ok((path, lock))
    }

    /// Stages the present content.
    pub fn stage_present(&self, id: &str) -> io::Result<()> {
        disk::create_dir(&beside(&self.dir, STAGED))?;
        File::create(self.staged(id))?;
        self.sync()
    }

    fn sync(&self) -> io::Result<()> {
        disk::sync_dir(&beside(&self.dir, STAGED))?;
        disk::sync_dir(self.dir.parent().unwrap_or(&self.dir))
    }

    /// Installs the content that a record names, and marks an outdated copy. A crash at any point is repaired by the next call.
    pub fn settle(&self, record: &VolumeRecord) -> io::Result<()> {
        if self.is_staged(&record.staging_id) {
            let staged = self.staged(&record.staging_id);
            self.store(&State {
                generation: record.generation,
                staging_id: record.staging_id.clone(),
                outdated: false,
            })?;
            if staged.is_dir() {
                Description::load(&staged)?.store(&self.dir, disk::write)?;
                if self.dir.exists() {
                    fs::rename(
                        &self.dir,
                        self.staged(&format!("old-{}", skep_proto::id::random())),
                    )?;
                }
                fs::rename(staged, &self.dir)?;
            } else {
                fs::remove_file(staged)?;
            }
            // A command has chosen this content, so tasks must not wait for the files of another copy.
            self.accept_if_emptied()?;
            self.sync()?;
        }
        // A record that is older than the disk is from a backup of the cluster.
        let state = self.state()?;
        match record.outdated && !state.outdated && state.generation <= record.generation {
            true => self.store(&State {
                outdated: true,
                ..state
            }),
            false => Ok(()),
        }
    }

    /// Deletes replaced content, and staged content whose ID is not active. Returns whether there was a place for any.
    pub fn clean(&self, is_active: impl Fn(&str) -> bool) -> io::Result<bool> {
        let staging = beside(&self.dir, STAGED);
        let Ok(entries) = fs::read_dir(&staging) else {
            return Ok(false);
        };
        for entry in entries {
            let entry = entry?;
            if entry
                .file_name()
                .to_string_lossy()
                .split('~')
                .next()
                .is_some_and(&is_active)
            {
                continue;
            }
            if entry.file_type()?.is_dir() {
                // A cancelled transfer can still write for a moment.
                let lock = File::open(entry.path())?;
                lock.lock()?;
                disk::remove_dir(&entry.path())?;
            } else {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(fs::remove_dir(staging).is_ok())
    }
}

/// Puts the directory `from` in the place of `to`, unless an earlier call has done so.
pub fn replace(from: &Path, to: &Path, task_id: &str) -> io::Result<()> {
    if !from.is_dir() {
        return Ok(());
    }
    // These files are usually those of the image. But the volume may be older than the task that has not used it.
    if fs::read_dir(to).is_ok_and(|mut entries| entries.next().is_some()) {
        fs::rename(to, beside(to, &format!("~before-{task_id}")))?;
    }
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            disk::build_dir(to, |new| {
                skep_images::copy_tree(fs::File::open(from)?.as_fd(), new.as_fd())?;
                Ok(rustix::fs::syncfs(new)?)
            })?;
            disk::remove_dir(from)?;
        }
        renamed => renamed?,
    }
    [from, to]
        .iter()
        .filter_map(|dir| dir.parent())
        .try_for_each(disk::sync_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(generation: u64, outdated: bool) -> VolumeRecord {
        VolumeRecord {
            generation,
            outdated,
            staging_id: "new".to_owned(),
            ..Default::default()
        }
    }

    /// Returns a copy with the content `old`, beside which `new` is staged.
    fn staged(parent: &Path) -> LocalCopy {
        let copy = LocalCopy::at(parent.join("data"));
        fs::create_dir(&copy.dir).unwrap();
        fs::write(copy.dir.join("file"), "old").unwrap();
        fs::write(copy.stage("new", 3).unwrap().0.join("file"), "new").unwrap();
        copy
    }

    #[test]
    fn an_interrupted_installation_admits_no_task_and_is_finished_later() {
        for steps in 0..3 {
            let parent = tempfile::tempdir().unwrap();
            let copy = staged(parent.path());
            if steps > 0 {
                copy.store(&State {
                    generation: 4,
                    staging_id: "new".to_owned(),
                    outdated: false,
                })
                .unwrap();
            }
            if steps > 1 {
                fs::rename(&copy.dir, copy.staged("old-1")).unwrap();
            }
            assert!(problem(Some(&copy), 4).unwrap().is_some());
            for _ in 0..2 {
                copy.settle(&record(4, false)).unwrap();
                copy.clean(|_| false).unwrap();
                assert_eq!(problem(Some(&copy), 4).unwrap(), None);
                assert_eq!(fs::read_to_string(copy.dir.join("file")).unwrap(), "new");
                assert!(!beside(&copy.dir, STAGED).exists());
            }
        }
    }

    #[test]
    fn only_new_content_makes_an_outdated_copy_usable() {
        let parent = tempfile::tempdir().unwrap();
        let copy = staged(parent.path());
        copy.clean(|_| false).unwrap();
        for outdated in [true, false] {
            copy.settle(&record(0, outdated)).unwrap();
            assert_eq!(problem(Some(&copy), 0).unwrap().unwrap(), "is outdated");
        }
        copy.stage_present("new").unwrap();
        copy.settle(&record(2, false)).unwrap();
        copy.settle(&record(0, true)).unwrap();
        assert_eq!(problem(Some(&copy), 2).unwrap(), None);
        assert_eq!(fs::read_to_string(copy.dir.join("file")).unwrap(), "old");
    }

    #[test]
    fn a_damaged_state_is_named_and_stays_until_the_copy_is_accepted() {
        for damaged in ["", r#"{"generation":4,"stag"#] {
            let parent = tempfile::tempdir().unwrap();
            let (copy, file) = (staged(parent.path()), parent.path().join("data~state"));
            copy.clean(|_| false).unwrap();
            fs::write(&file, damaged).unwrap();
            let why = problem(Some(&copy), 0).unwrap_err().to_string();
            assert!(
                why.contains("data~state is damaged") && why.contains("volume use"),
                "{why}"
            );
            assert!(copy.settle(&record(4, false)).is_err());
            assert_eq!(fs::read_to_string(&file).unwrap(), damaged);
            copy.stage_present("new").unwrap();
            copy.settle(&record(5, false)).unwrap();
            assert_eq!(problem(Some(&copy), 5).unwrap(), None);
            assert_eq!(fs::read_to_string(copy.dir.join("file")).unwrap(), "old");
        }
    }

    #[test]
    fn a_copy_with_only_directories_is_empty() {
        let parent = tempfile::tempdir().unwrap();
        let copy = LocalCopy::at(parent.path().join("data"));
        assert!(!copy.is_empty() && !copy.has_files(), "it is missing");
        for number in 0..300 {
            fs::create_dir_all(copy.dir.join(format!("base/{number}"))).unwrap();
        }
        assert!(copy.is_empty() && !copy.has_no_entries());
        fs::write(copy.dir.join("base/7/rows"), "").unwrap();
        assert!(!copy.is_empty() && copy.has_files());
    }

    #[test]
    fn content_that_does_not_fit_is_refused_at_once() {
        let parent = tempfile::tempdir().unwrap();
        let error = staged(parent.path()).stage("huge", u64::MAX).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
    }
}
