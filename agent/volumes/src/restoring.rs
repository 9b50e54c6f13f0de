//! Gives a volume or a host directory the content of a temporary volume, and keeps what that replaces.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::{fd::OwnedFd, unix::fs::MetadataExt as _},
    path::Path,
};

use rustix::{
    fs::{
        AtFlags, CWD, Mode, OFlags, RenameFlags, ResolveFlags, openat2, renameat, renameat_with,
        statat,
    },
    io::Errno,
};
use skep_host::disk;
use skep_model::volume::{
    NodeVolume, check_inner_path,
    directory::{self, is_directory},
    writers,
};
use skep_proto::{
    id,
    skep::{StageVolumeCall, VolumeContent},
};
use skep_proto_internal::inventory::RestoreVolumeCall;
use tonic::Status;

use crate::{
    content::{Twin, duplicate},
    copy::LocalCopy,
    description::Description,
    driver::blocking,
    session::Session,
    transfers::{Transfers, local},
};

impl<S: Session> Transfers<S> {
    /// Returns whether anything was replaced, and is kept now.
    pub async fn restore(&self, call: RestoreVolumeCall) -> Result<bool, Status> {
        let RestoreVolumeCall {
            source,
            target,
            path,
            kept,
            staging_id,
        } = call;
        self.volumes.check_unused(&source).await?;
        let source = local(self.volumes.find(&source).await?)?.dir;
        if !path.is_empty() {
            check_inner_path(&path).map_err(Status::invalid_argument)?;
        }
        if is_directory(&target) {
            self.check_directory_unused(&target).await?;
            return blocking(move || {
                in_directory(&source, Path::new(&target), &path, Path::new(&kept))
            })
            .await;
        }
        if !path.is_empty() {
            self.volumes.check_unused(&target).await?;
            let target = local(self.volumes.find_present(&target).await?)?.dir;
            let kept = local(self.volumes.find(&kept).await?)?.dir;
            return blocking(move || {
                // A part of a copy must not pass for the earlier content.
                replace_entry(&source, &target, Path::new(&path), &kept).inspect_err(|_| {
                    drop(disk::remove_dir(&kept).and_then(|()| fs::create_dir(&kept)));
                })
            })
            .await;
        }
        let copy = self.stage_empty(&target, &staging_id).await?;
        self.volumes.check_unused(&target).await?;
        let (staged, present) = (copy.staged(&staging_id), copy.clone());
        let has_content = blocking(move || {
            Description::load(&source)?.store(&staged, disk::write)?;
            fs::rename(&source, &staged)?;
            fs::create_dir(&source)?;
            rustix::fs::syncfs(File::open(&staged)?)?;
            Ok(!present.has_no_entries())
        })
        .await?;
        if has_content {
            let staged = self
                .stage_empty(&kept, &staging_id)
                .await?
                .staged(&staging_id);
            blocking(move || {
                Description::load(&copy.dir)?.store(&staged, disk::write)?;
                link_tree(&copy.dir, &staged)
            })
            .await?;
        }
        Ok(has_content)
    }

    async fn stage_empty(&self, name: &str, staging_id: &str) -> Result<LocalCopy, Status> {
        self.stage(StageVolumeCall {
            name: name.to_owned(),
            staging_id: staging_id.to_owned(),
            content: VolumeContent::NoContent.into(),
            ..StageVolumeCall::default()
        })
        .await?;
        local(self.volumes.find(name).await?)
    }

    /// A container that mounts the directory, or a part of it, would go on writing to the replaced files.
    async fn check_directory_unused(&self, name: &str) -> Result<(), Status> {
        if let Some(other) = self.volumes.foreign_writers(name).await?.first() {
            return Err(Status::failed_precondition(writers::refusal(other, name)));
        }
        let found = self.volumes.list(name).await?;
        if !found.iter().all(NodeVolume::is_local) {
            return Err(Status::failed_precondition(format!(
                "{name} is on shared storage; unpack the archive there yourself"
            )));
        }
        let tasks = self.volumes.tasks.all();
        let user = tasks.iter().find(|local| {
            let mut written = directory::written(local.task.spec());
            !local.has_ended && written.any(|path| Path::new(&path).starts_with(name))
        });
        user.map_or(Ok(()), |user| {
            Err(Status::failed_precondition(format!(
                "{} writes to {name}; stop its service first",
                skep_model::task::name(&user.task)
            )))
        })
    }
}

/// Copies a tree that is about to be deleted. On the same file system, both trees share their files.
fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    let twin = Twin {
        directory: from,
        since: i64::MAX,
    };
    duplicate(from, to, Some(twin))
}

/// Replaces a host directory, or one entry in it. The new directory `kept` gets the earlier content.
fn in_directory(source: &Path, target: &Path, path: &str, kept: &Path) -> io::Result<bool> {
    if path.is_empty() && !target.exists() {
        disk::create_public_dirs(target)?;
    }
    let (real, parent) = (target.canonicalize()?, kept.parent().unwrap_or(kept));
    if !real.is_dir() || real.metadata()?.dev() != parent.metadata()?.dev() {
        return Err(io::Error::other(format!(
            "{0} is a mount point, or a link to another disk, which cannot be replaced; unpack the archive there yourself, \
             and run `swarmctl volume use {0} --node NODE`",
            target.display()
        )));
    }
    fs::create_dir(kept)?;
    let replaced = match path {
        "" => link_tree(source, kept)
            .and_then(|()| Ok(renameat_with(CWD, kept, CWD, &real, RenameFlags::EXCHANGE)?)),
        path => replace_entry(source, &real, Path::new(path), kept).map(drop),
    };
    // Unless an exchange has succeeded, the directory has only files from the archive.
    replaced.inspect_err(|_| drop(disk::remove_dir(kept)))?;
    let is_empty = fs::remove_dir(kept).is_ok();
    rustix::fs::syncfs(File::open(&real)?)?;
    Ok(!is_empty)
}

/// Replaces the entry `path` of `target` by that of `source`, atomically.
///
/// If `target` has such an entry, the empty directory `kept` gets all of its earlier content. Users go back by replacing
/// the whole target, which would lose all other files if only the entry were kept.
fn replace_entry(source: &Path, target: &Path, path: &Path, kept: &Path) -> io::Result<bool> {
    let name = path.file_name().ok_or(ErrorKind::InvalidInput)?;
    let shown = path.display();
    let absent = |_| io::Error::other(format!("the archive has no {shown} in this volume"));
    let from = open_parent(source, path).map_err(absent)?;
    let to = open_parent(target, path).map_err(|_| {
        io::Error::other(format!(
            "the directory of {shown} is missing, or is a link; restore that directory instead"
        ))
    })?;
    let alone = source.join(id::random());
    disk::create_dir(&alone)?;
    renameat(from, name, File::open(&alone)?, name).map_err(absent)?;
    let is_kept = match statat(&to, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => false,
        found => found.map(|_| true)?,
    };
    if is_kept {
        // The files that have not changed since the backup need no copy.
        let twin = Twin {
            directory: source,
            since: i64::MAX,
        };
        duplicate(target, kept, Some(twin))?;
    }
    // Unlike the source, this directory is on the disk of the target.
    let holder = kept.join(id::random());
    disk::create_dir(&holder)?;
    link_tree(&alone, &holder)?;
    let from = File::open(&holder)?;
    let flags = match is_kept {
        true => RenameFlags::EXCHANGE,
        false => RenameFlags::NOREPLACE,
    };
    renameat_with(&from, name, &to, name, flags)?;
    // An error now must not make the caller delete the earlier content.
    let synced = rustix::fs::syncfs(from).map_err(io::Error::from);
    if let Err(error) = synced.and_then(|()| disk::remove_dir(&holder)) {
        tracing::warn!(%error, "cannot finish the restore of a file");
    }
    Ok(is_kept)
}

/// Opens the directory of an entry. A task may have made links, which must not lead the daemon out of the volume.
fn open_parent(root: &Path, path: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(root, flags, Mode::empty())?;
    let parent = Path::new(".").join(path.parent().unwrap_or(path));
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    openat2(root, parent, flags, Mode::empty(), resolve)
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, path::PathBuf};

    use super::*;

    /// Returns a source, a target with other content, and the path for the kept content.
    fn trees(parent: &Path) -> [PathBuf; 3] {
        for (tree, files) in [("source", ["a", "lost"]), ("target", ["a", "later"])] {
            fs::create_dir_all(parent.join(tree).join("dir")).unwrap();
            for file in files {
                fs::write(parent.join(tree).join("dir").join(file), tree).unwrap();
            }
        }
        ["source", "target", "kept"].map(|name| parent.join(name))
    }

    fn read(dir: &Path, path: &str) -> Option<String> {
        fs::read_to_string(dir.join(path)).ok()
    }

    #[test]
    fn a_directory_is_replaced_as_a_whole_and_kept_unless_it_was_missing() {
        let parent = tempfile::tempdir().unwrap();
        let [source, target, kept] = trees(parent.path());
        assert!(in_directory(&source, &target, "", &kept).unwrap());
        assert_eq!(read(&target, "dir/a").unwrap(), "source");
        assert_eq!(read(&target, "dir/later"), None);
        assert_eq!(read(&kept, "dir/later").unwrap(), "target");

        let (new, kept) = (parent.path().join("x/y"), parent.path().join("x/kept"));
        assert!(!in_directory(&source, &new, "", &kept).unwrap());
        assert!(read(&new, "dir/a").is_some() && !kept.exists());
    }

    #[test]
    fn one_entry_is_replaced_and_its_neighbours_stay() {
        for (path, earlier) in [("dir/a", Some("target")), ("dir/lost", None)] {
            let parent = tempfile::tempdir().unwrap();
            let [source, target, kept] = trees(parent.path());
            let is_kept = in_directory(&source, &target, path, &kept).unwrap();
            assert_eq!(
                (is_kept, kept.exists()),
                (earlier.is_some(), earlier.is_some())
            );
            for file in ["dir/a", "dir/later"] {
                assert_eq!(read(&kept, file).as_deref(), earlier);
            }
            assert!(!is_kept || fs::read_dir(&kept).unwrap().count() == 1);
            assert_eq!(read(&target, path).unwrap(), "source");
            assert_eq!(read(&target, "dir/later").unwrap(), "target");
        }
    }

    #[test]
    fn an_absent_entry_or_a_link_on_its_path_changes_nothing() {
        let parent = tempfile::tempdir().unwrap();
        let [source, target, kept] = trees(parent.path());
        let error = in_directory(&source, &target, "dir/later", &kept).unwrap_err();
        assert!(error.to_string().contains("has no dir/later"), "{error}");

        let outside = parent.path().join("outside");
        fs::rename(target.join("dir"), &outside).unwrap();
        symlink(&outside, target.join("dir")).unwrap();
        let error = in_directory(&source, &target, "dir/a", &kept).unwrap_err();
        assert!(error.to_string().contains("is a link"), "{error}");
        assert_eq!(read(&outside, "a").unwrap(), "target");
        assert!(!kept.exists());
    }
}
