//! Packs and restores a container's changed files as a layer. This lets the container continue on another node.

use std::{
    fs::{self, DirBuilder, File},
    io::{Read, Write},
    os::{fd::AsFd as _, unix::fs::DirBuilderExt as _},
};

use super::{Inner, Store, roots::check};
use crate::{
    Error,
    directory::{Use, delete, read_use},
    error::invalid,
    merge::merge,
    overlay,
    pack::{open, pack},
    unpack::{Origin, Rules, unpack},
};

impl Store {
    /// Returns the digest of the image that a container was prepared from. This call blocks.
    pub fn image_of(&self, container: &str) -> Result<String, Error> {
        Ok(self.inner.used_by(check(container)?)?.image.to_string())
    }

    /// Returns the directory with a container's changed files. Without overlayfs, there is none. This call blocks.
    pub fn changes_dir(&self, container: &str) -> Option<std::path::PathBuf> {
        let upper = self
            .inner
            .directory
            .container(check(container).ok()?)
            .join("upper");
        upper.exists().then_some(upper)
    }

    /// Writes a container's changed files to `out`, as an uncompressed layer. Without overlayfs, the layer contains all
    /// its files. The container must not be running. This call blocks.
    pub fn pack_changes(&self, container: &str, out: impl Write) -> Result<(), Error> {
        let directory = self.inner.directory.container(check(container)?);
        self.inner.used_by(container)?;
        let upper = directory.join("upper");
        let (from, is_whole) = match upper.exists() {
            true => (upper, false),
            false => (directory.join("root"), true),
        };
        let opened = open(&from);
        let opened =
            opened.map_err(|error| Error::io(format!("cannot open {}", from.display()), error))?;
        pack(opened, self.inner.directory.marks, is_whole, out)
            .map_err(|error| error.of(format!("the files of {container} cannot be packed")))
    }

    /// Replaces a container's changed files with an archive from [`Self::pack_changes`], which may come from another
    /// machine. The container must use the same image and must not be running. After an error, the container keeps its
    /// old files. This call blocks.
    ///
    /// The archive is not trusted. The rules for layers apply to it.
    pub fn replace_changes(&self, container: &str, archive: impl Read) -> Result<(), Error> {
        self.inner
            .replace_changes(check(container)?, archive)
            .map_err(|error| error.of(format!("the files of {container} cannot be restored")))
    }
}

impl Inner {
    fn used_by(&self, container: &str) -> Result<Use, Error> {
        read_use(&self.directory.container(container))
            .ok_or_else(|| invalid!("{container} has no root file system"))
    }

    fn replace_changes(&self, container: &str, archive: impl Read) -> Result<(), Error> {
        let directory = self.directory.container(container);
        let failed = |error| Error::io(format!("cannot write {}", directory.display()), error);
        let used = self.used_by(container)?;
        let pin = self.directory.pin()?;
        // The new directory has the layout of a container directory. It replaces the old one when it is complete.
        let new = pin.scratch("root");
        let create = |name: &str| DirBuilder::new().mode(0o700).create(new.join(name));
        for name in ["", "root", "upper", "work"] {
            create(name).map_err(failed)?;
        }
        let files = |layer| open(&self.directory.layer(layer).join("files"));
        let lower = used.layers.iter().rev().map(files);
        let lower = lower.collect::<Result<Vec<_>, _>>().map_err(failed)?;
        let marks = self.directory.marks;
        let rules = Rules {
            origin: Origin::Container,
            marks,
            limits: &self.settings.limits,
            check: &|| self.check_space(0),
        };
        let upper = open(&new.join("upper")).map_err(failed)?;
        unpack(archive, upper.try_clone().map_err(failed)?, &lower, &rules)?;
        let is_whole = marks.is_opaque(&upper);
        if is_whole || !self.has_overlay() {
            // Without overlayfs, the container needs a merged copy of all layers.
            let merged = || {
                if is_whole {
                    fs::remove_dir(new.join("root"))?;
                    fs::rename(new.join("upper"), new.join("root"))?;
                } else {
                    let root = File::open(new.join("root"))?;
                    for layer in lower.iter().rev().chain([&upper]) {
                        merge(layer.as_fd(), root.as_fd(), marks)?;
                    }
                    delete(&new.join("upper"))?;
                }
                fs::remove_dir(new.join("work"))
            };
            merged().map_err(failed)?;
        }
        let exchanged = || {
            fs::copy(directory.join("image.json"), new.join("image.json"))?;
            overlay::unmount_from(&directory.join("root"))?;
            let old = pin.scratch("old");
            fs::rename(&directory, &old)?;
            fs::rename(&new, &directory)?;
            delete(&old)
        };
        exchanged().map_err(failed)?;
        if directory.join("upper").exists() {
            self.mount(&directory, &used.layers).map_err(failed)?;
        }
        Ok(())
    }
}
