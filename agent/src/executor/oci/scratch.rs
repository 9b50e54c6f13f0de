//! Memory for the images of processes. CRIU can only write them unencrypted, so they must not reach the disk.

use std::{
    ffi::CString,
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::{disk, executor::local::procfs};

/// The largest number of files. CRIU writes about ten for a process.
const MAX_FILES: usize = 1_000_000;
const MAX_NAME: usize = 255;

/// A private file system in memory. Dropping it removes it with its content.
pub(super) struct Scratch {
    path: PathBuf,
}

impl Scratch {
    /// Mounts the file system in the directory of a container. It can use most of the memory that is free now.
    pub(super) fn new(bundle: &Path) -> io::Result<Self> {
        remove(bundle)?;
        let path = path(bundle);
        disk::create_dir(&path)?;
        let free = procfs::memory()?.mem_available;
        let free = free.ok_or_else(|| io::Error::other("cannot find out the free memory"))?;
        let options = CString::new(format!("size={},mode=0700", free - free / 8))?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        mount("tmpfs", &path, "tmpfs", flags, &*options)?;
        let scratch = Self { path };
        disk::create_dir(&scratch.images())?;
        disk::create_dir(&scratch.log())?;
        Ok(scratch)
    }

    /// Returns the directory for the images.
    pub(super) fn images(&self) -> PathBuf {
        self.path.join("images")
    }

    /// Returns the directory for the logs of CRIU.
    pub(super) fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Writes all images. Each record has the name length, the name, the file size and the content. A name length of 0
    /// marks the end.
    pub(super) fn pack(&self, out: &mut dyn Write) -> io::Result<()> {
        for entry in fs::read_dir(self.images())? {
            let entry = entry?;
            let name = entry.file_name();
            let name = name.as_encoded_bytes();
            let length = u8::try_from(name.len()).map_err(io::Error::other)?;
            let mut file = File::open(entry.path())?;
            let size = file.metadata()?.len();
            out.write_all(&[length])?;
            out.write_all(name)?;
            out.write_all(&size.to_le_bytes())?;
            io::copy(&mut (&mut file).take(size), out)?;
        }
        out.write_all(&[0])
    }

    /// Reads what [`Self::pack`] has written. It can come from another node.
    pub(super) fn unpack(&self, from: &mut dyn Read) -> io::Result<()> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the checkpoint is malformed");
        for _ in 0..MAX_FILES {
            let mut length = [0];
            from.read_exact(&mut length)?;
            if length == [0] {
                return Ok(());
            }
            let mut name = vec![0; length[0].into()];
            from.read_exact(&mut name)?;
            let name = String::from_utf8(name).map_err(|_| damaged())?;
            if name.starts_with('.') || name.contains(['/', '\0']) || name.len() > MAX_NAME {
                return Err(damaged());
            }
            let mut size = [0; 8];
            from.read_exact(&mut size)?;
            let size = u64::from_le_bytes(size);
            let mut file = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(self.images().join(name))?;
            if io::copy(&mut (&mut *from).take(size), &mut file)? != size {
                return Err(damaged());
            }
        }
        Err(damaged())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = remove_at(&self.path) {
            let path = self.path.display();
            tracing::error!(%path, %error, "cannot remove the images of processes from memory");
        }
    }
}

fn path(bundle: &Path) -> PathBuf {
    bundle.join("checkpoint")
}

/// Removes what a killed daemon has left in the directory of a container.
pub(super) fn remove(bundle: &Path) -> io::Result<()> {
    remove_at(&path(bundle))
}

fn remove_at(path: &Path) -> io::Result<()> {
    match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
        // The files go first. A container that starts now can have a copy of the mount for a moment.
        Ok(entries) => {
            for entry in entries {
                fs::remove_dir_all(entry?.path())?;
            }
        }
    }
    match unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        // It is not mounted. Without root, the kernel answers EPERM in either case, and removing a mount point fails below.
        Ok(()) | Err(rustix::io::Errno::INVAL | rustix::io::Errno::PERM) => {}
        Err(error) => return Err(error.into()),
    }
    fs::remove_dir(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory that is not in memory is enough for this.
    fn scratch(dir: &Path) -> Scratch {
        let scratch = Scratch {
            path: dir.join("checkpoint"),
        };
        disk::create_dir(&scratch.images()).unwrap();
        scratch
    }

    #[test]
    fn images_come_back() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (
            scratch(&dir.path().join("a")),
            scratch(&dir.path().join("b")),
        );
        fs::write(from.images().join("pages-1.img"), [7; 5000]).unwrap();
        fs::write(from.images().join("empty"), "").unwrap();
        let mut packed = Vec::new();
        from.pack(&mut packed).unwrap();
        to.unpack(&mut &*packed).unwrap();
        assert_eq!(
            fs::read(to.images().join("pages-1.img")).unwrap(),
            [7; 5000]
        );
        assert_eq!(fs::read_dir(to.images()).unwrap().count(), 2);
        assert!(to.unpack(&mut &packed[..packed.len() - 1]).is_err());
        drop(from);
        assert!(!dir.path().join("a/checkpoint").exists());
    }

    #[test]
    fn no_name_leads_out_of_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let scratch = scratch(dir.path());
        for name in ["..", "../x", "/x", ".x", "a/b"] {
            let mut packed = vec![name.len() as u8];
            packed.extend_from_slice(name.as_bytes());
            packed.extend_from_slice(&[0; 9]);
            assert!(scratch.unpack(&mut &*packed).is_err(), "{name}");
        }
        assert_eq!(fs::read_dir(scratch.images()).unwrap().count(), 0);
    }
}
