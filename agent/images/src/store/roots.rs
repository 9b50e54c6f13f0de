//! The root file systems of containers.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::{
        fd::AsFd as _,
        unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
};

use super::{Image, Inner, Store};
use crate::{
    Error,
    directory::{Use, delete, list, read_use},
    error::invalid,
    merge::merge,
    overlay, tree,
};

/// The root file system of a container. Dropping this value changes nothing: use [`Store::release_root`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Root {
    path: PathBuf,
}

impl Root {
    /// Returns the path of the root directory, ready to be used and writable.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Store {
    /// Prepares the root file system of a container. An existing one is returned with its changes. It is mounted again
    /// if necessary, for example after a reboot.
    ///
    /// `container` consists of letters, digits, `.`, `_` and `-`, and does not begin with a dot.
    pub async fn prepare_root(&self, container: &str, image: &Image) -> Result<Root, Error> {
        let container = check(container)?.to_owned();
        let image = image.clone();
        self.run(move |store| {
            let prepared = store.prepare_root(&container, &image);
            prepared
                .map_err(|error| error.of(format!("the files of {container} cannot be prepared")))
        })
        .await
    }

    /// Unmounts and deletes the root file system of a container with all changes. Does nothing if there is none. All
    /// processes of the container must have ended.
    pub async fn release_root(&self, container: &str) -> Result<(), Error> {
        let container = check(container)?.to_owned();
        self.run(move |store| store.release_root(&container)).await
    }

    /// Returns the containers that have a root file system. The caller should release the roots of containers that no
    /// longer exist.
    pub async fn roots(&self) -> Result<Vec<String>, Error> {
        self.run(|store| {
            let path = store.directory.path().join("containers");
            let listed = list(&path);
            let listed = listed
                .map_err(|error| Error::io(format!("cannot read {}", path.display()), error))?;
            let mut names: Vec<_> = listed.into_iter().map(|(name, _)| name).collect();
            names.sort_unstable();
            Ok(names)
        })
        .await
    }
}

pub(super) fn check(container: &str) -> Result<&str, Error> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    match container.bytes().all(is_valid) && !container.starts_with('.') && !container.is_empty() {
        true => Ok(container),
        false => Err(invalid!(
            "{container:?} is not valid as the name of a container"
        )),
    }
}

impl Inner {
    fn prepare_root(&self, container: &str, image: &Image) -> Result<Root, Error> {
        let directory = self.directory.container(container);
        let failed = |error| Error::io(format!("cannot write {}", directory.display()), error);
        if read_use(&directory).is_none() {
            let pin = self.directory.pin()?;
            let new = pin.scratch("root");
            self.create_root(&new, image).map_err(failed)?;
            // A crash may have left a directory here. It has no record of its image, so no container uses it.
            delete(&directory).map_err(failed)?;
            fs::rename(&new, &directory).map_err(failed)?;
        }
        let root = directory.join("root");
        if directory.join("upper").exists() && !overlay::is_mounted(&root).map_err(failed)? {
            let used = read_use(&directory).map_or_else(Vec::new, |used| used.layers);
            self.mount(&directory, &used).map_err(failed)?;
        }
        Ok(Root { path: root })
    }

    fn create_root(&self, new: &Path, image: &Image) -> io::Result<()> {
        let layers = &image.inner.layers;
        let create = |name: &str| DirBuilder::new().mode(0o700).create(new.join(name));
        create("")?;
        create("root")?;
        let used = Use {
            image: image.inner.key.clone(),
            layers: layers.clone(),
        };
        fs::write(new.join("image.json"), serde_json::to_vec(&used)?)?;
        let files = |layer| File::open(self.directory.layer(layer).join("files"));
        let marks = self.directory.marks;
        match layers.last() {
            Some(highest) if self.has_overlay() => {
                create("upper")?;
                create("work")?;
                // overlayfs takes the owner and mode of the root from the upper directory.
                tree::copy_attributes(files(highest)?, File::open(new.join("upper"))?, marks)
            }
            _ => {
                let root = File::open(new.join("root"))?;
                // An image can have no layers.
                root.set_permissions(fs::Permissions::from_mode(0o755))?;
                for layer in layers {
                    merge(files(layer)?.as_fd(), root.as_fd(), marks)?;
                }
                Ok(())
            }
        }
    }

    pub(super) fn mount(
        &self,
        directory: &Path,
        layers: &[crate::digest::Digest],
    ) -> io::Result<()> {
        let files: Vec<_> = layers
            .iter()
            .rev()
            .map(|layer| self.directory.layer(layer).join("files"))
            .collect();
        let files: Vec<_> = files.iter().map(PathBuf::as_path).collect();
        let part = |name| directory.join(name);
        overlay::mount_at(
            &part("root"),
            &files,
            &part("upper"),
            &part("work"),
            self.directory.marks,
        )
    }

    fn release_root(&self, container: &str) -> Result<(), Error> {
        let directory = self.directory.container(container);
        if !directory.exists() {
            return Ok(());
        }
        let used = read_use(&directory).map(|used| used.image);
        let released = || {
            overlay::unmount_from(&directory.join("root"))?;
            if let Ok(pin) = self.directory.pin() {
                let old = pin.scratch("old");
                if fs::rename(&directory, &old).is_ok() {
                    return delete(&old);
                }
            }
            // Those steps need an inode and a block, which a full disk lacks. Without its record, no container uses the rest.
            delete(&directory.join("image.json"))?;
            delete(&directory)
        };
        released()
            .map_err(|error| Error::io(format!("cannot delete {}", directory.display()), error))?;
        match used {
            Some(image) if self.directory.catalogue()?.images.contains_key(&image) => {
                self.touch(&image);
                Ok(())
            }
            // The image was removed while this container used it.
            _ => self.directory.clean(&[]),
        }
    }

    /// Returns whether overlayfs works in this directory. Some kernels and most containers do not allow it.
    pub(super) fn has_overlay(&self) -> bool {
        *self.has_overlay.get_or_init(|| match self.try_overlay() {
            Ok(()) => true,
            Err(error) => {
                tracing::warn!(%error, "overlayfs does not work here; each container gets a copy of its image");
                false
            }
        })
    }

    fn try_overlay(&self) -> io::Result<()> {
        let pin = self.directory.pin().map_err(io::Error::other)?;
        let place = pin.scratch("probe");
        let part = |name| place.join(name);
        for name in ["", "lower", "upper", "work", "root"] {
            fs::create_dir(part(name))?;
        }
        let root = part("root");
        let tried = overlay::mount_at(
            &root,
            &[&part("lower")],
            &part("upper"),
            &part("work"),
            self.directory.marks,
        )
        .and_then(|()| fs::write(root.join("file"), ""));
        overlay::unmount_from(&root)?;
        delete(&place)?;
        tried
    }
}
