//! Reads small files, and builds directories.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::Path,
};

use serde::de::DeserializeOwned;
pub use skep_files::{create_dir, sync_dir, write, write_volatile};

/// Creates a directory and its missing parents with mode 0755, regardless of the umask, so that any container user can enter them.
pub fn create_public_dirs(path: &Path) -> io::Result<()> {
    let missing: Vec<_> = path.ancestors().take_while(|it| !it.is_dir()).collect();
    fs::create_dir_all(path)?;
    let mut missing = missing.into_iter();
    missing.try_for_each(|dir| fs::set_permissions(dir, fs::Permissions::from_mode(0o755)))
}

/// Returns the content of `path`, or `None` if there is no such file.
///
/// # Errors
/// Fails if the file cannot be read or has more than `limit` bytes.
pub fn read(path: &Path, limit: u64) -> io::Result<Option<Vec<u8>>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = Vec::new();
    file.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the file is larger than {limit} bytes"),
        ));
    }
    Ok(Some(bytes))
}

/// Like [`read`], for a file with JSON. Errors name the file, and have the kind `InvalidData` if it is damaged.
pub fn read_json<T: DeserializeOwned>(path: &Path, limit: u64) -> io::Result<Option<T>> {
    let name = path.display();
    let bytes = read(path, limit)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot read {name}: {error}")))?;
    let parsed = bytes
        .map(|bytes| serde_json::from_slice(&bytes))
        .transpose();
    // The parser's error could quote a password.
    parsed.map_err(|_| io::Error::new(io::ErrorKind::InvalidData, format!("{name} is damaged")))
}

/// The suffix of a directory that is not complete yet.
pub const UNFINISHED: &str = "~new";

/// Creates a directory that is complete or does not exist, even after a power cut. `fill` must make its content durable.
pub fn build_dir(path: &Path, fill: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
    let mut new = path.as_os_str().to_owned();
    new.push(UNFINISHED);
    let new = Path::new(&new);
    remove_dir(new)?;
    let build = || {
        fs::create_dir(new)?;
        // A container can replace a directory in its volume by a link.
        let dir = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_DIRECTORY)
            .open(new)?;
        dir.set_permissions(fs::Permissions::from_mode(0o755))?;
        fill(&dir)?;
        fs::rename(new, path)?;
        path.parent().map_or(Ok(()), sync_dir)
    };
    // The rest would keep the disk full. If it cannot be removed, the next call tries again.
    build().inspect_err(|_| drop(remove_dir(new)))
}

/// Deletes a directory with its content, if it exists.
pub fn remove_dir(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns an identifier of a directory on this host: its device and inode. A copy of the directory has another
/// identifier.
pub fn identity(dir: &Path) -> io::Result<String> {
    let dir = fs::metadata(dir)?;
    Ok(format!("{:x}-{:x}", dir.dev(), dir.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_and_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        assert_eq!(read(&path, 10).unwrap(), None);
        write(&path, b"one").unwrap();
        write(&path, b"second").unwrap();
        assert_eq!(read(&path, 6).unwrap().unwrap(), b"second");
        assert!(read(&path, 5).is_err(), "larger than allowed");
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(
            fs::read_dir(dir.path()).unwrap().count(),
            1,
            "no temporary file is left"
        );
    }
}
