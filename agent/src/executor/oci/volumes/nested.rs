//! An image's `VOLUME` inside a mount of the service. A volume of its own would hide the data that the mount has there.

use std::{
    ffi::OsString,
    fs::File,
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Mode, OFlags, fchmod, mkdirat, openat},
    io::Errno,
};
use skep_model::volume::is_name;
use skep_proto::v1::{self, mount::Type};

use super::has_entries;
use crate::executor::oci::rootfs::{clean, resolve};

/// The place of a `VOLUME` that stays in a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) struct Nested {
    /// The position of the mount in the spec.
    pub mount: usize,
    /// The path below the target of that mount.
    pub path: PathBuf,
}

impl Nested {
    /// Returns the place of the `VOLUME` at `target`, or `None` if it needs a volume of its own. `volumes` is the
    /// directory of the named volumes, and `root` that of the image. Blocks.
    ///
    /// It stays in a named volume that the task can write. In a read-only volume or a directory of the host, it stays
    /// only if there are files at its place.
    pub fn find(
        mounts: &[v1::Mount],
        target: &str,
        volumes: &Path,
        root: Option<&Path>,
    ) -> Option<Self> {
        let innermost = |locate: &dyn Fn(&Path) -> Option<PathBuf>| {
            let target = locate(Path::new(target))?;
            let above = mounts.iter().enumerate().filter_map(|(number, mount)| {
                let path = target.strip_prefix(locate(Path::new(&mount.target))?);
                Some(Self {
                    mount: number,
                    path: path.ok()?.to_owned(),
                })
            });
            above.min_by_key(|nested| nested.path.components().count())
        };
        let nested = innermost(&|path| Some(clean(path)))
            .or_else(|| innermost(&|path| resolve(root?, path).ok()))?;
        let mount = &mounts[nested.mount];
        let stays = match mount.r#type() {
            Type::Volume if is_name(&mount.source) => {
                !mount.readonly
                    || has_entries(&volumes.join(&mount.source).join(nested.in_volume(mount)))
            }
            Type::Bind => has_entries(&Path::new(&mount.source).join(&nested.path)),
            _ => false,
        };
        stays.then_some(nested)
    }

    /// Returns the path below the root of the volume, of which `mount` may have only a part.
    pub fn in_volume(&self, mount: &v1::Mount) -> PathBuf {
        let options = mount.volume_options.as_ref();
        Path::new(options.map_or("", |options| &options.subpath)).join(&self.path)
    }
}

/// Opens a directory in a volume, and creates it if it is missing. Returns `None` if a link or a file is on the way:
/// containers can create links that lead out of the volume.
pub(super) fn open_dir(volume: &Path, path: &Path) -> io::Result<Option<OwnedFd>> {
    let mut dir = OwnedFd::from(File::open(volume)?);
    let (flags, mode) = (
        OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::from_raw_mode(0o755),
    );
    let names: Vec<OsString> = clean(path).iter().skip(1).map(OsString::from).collect();
    for name in names {
        let is_new = match mkdirat(&dir, &name, mode) {
            Err(Errno::EXIST) => false,
            created => created.map(|()| true)?,
        };
        dir = match openat(&dir, &name, flags, Mode::empty()) {
            Err(Errno::LOOP | Errno::NOTDIR) => return Ok(None),
            opened => opened?,
        };
        if is_new {
            // The umask of the daemon may keep the users of the container out.
            fchmod(&dir, mode)?;
        }
    }
    Ok(Some(dir))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    fn mount(kind: Type, source: &str, target: &str) -> v1::Mount {
        v1::Mount {
            r#type: kind.into(),
            source: source.to_owned(),
            target: target.to_owned(),
            ..Default::default()
        }
    }

    #[test]
    fn a_volume_of_the_image_stays_where_it_would_hide_data() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, host) = (dir.path(), dir.path().join("db"));
        fs::create_dir_all(host.join("full")).unwrap();
        fs::write(host.join("full/file"), "").unwrap();
        symlink("/srv/data", dir.join("link")).unwrap();
        let named = || mount(Type::Volume, "db", "/srv/");
        let bound = || mount(Type::Bind, host.to_str().unwrap(), "/srv");
        let read_only = || v1::Mount {
            readonly: true,
            ..named()
        };
        let memory = mount(Type::Tmpfs, "", "/srv/a");
        for (mounts, target, expected) in [
            (vec![named()], "/srv/a/b/", Some("a/b")),
            (vec![named()], "/link", Some("data")),
            (vec![named()], "/srv2", None),
            (vec![named()], "/srv/../etc", None),
            (vec![named(), memory], "/srv/a/b", None),
            (vec![mount(Type::Volume, "", "/srv")], "/srv/a", None),
            (vec![read_only()], "/srv/full", Some("full")),
            (vec![read_only()], "/srv/a", None),
            (vec![bound()], "/srv/full", Some("full")),
            (vec![bound()], "/srv/a", None),
        ] {
            let found = Nested::find(&mounts, target, dir, Some(dir)).map(|nested| nested.path);
            assert_eq!(found, expected.map(PathBuf::from), "{target} in {mounts:?}");
        }
    }

    #[test]
    fn no_link_leads_out_of_the_volume() {
        let (volume, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        symlink(outside.path(), volume.path().join("link")).unwrap();
        for path in ["link", "link/below"] {
            assert!(open_dir(volume.path(), Path::new(path)).unwrap().is_none());
        }
        assert!(!has_entries(outside.path()));
        assert!(open_dir(volume.path(), Path::new("a/b")).unwrap().is_some());
        assert!(volume.path().join("a/b").is_dir());
    }
}
