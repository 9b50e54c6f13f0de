//! Credentials on disk, with the file names of SwarmKit.
//!
//! The three files must change together, but a rename replaces only one. So all three are first
//! written and synced with temporary names, and then renamed. A crash between the renames leaves
//! files that do not belong together. Loading then completes the renames from the remaining
//! temporary files.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
};

use super::{Credentials, Valid};
use crate::{Error, RootCa, UnlockKey, crypto::MAX_PEM_BYTES, key_file::KeyFile};

const ROOT: &str = "swarm-root-ca.crt";
const CERT: &str = "swarm-node.crt";
const KEY: &str = "swarm-node.key";
/// Another certificate for the same key. SwarmKit has no such file.
const SPARE: &str = "swarm-node.spare.crt";

/// The remedies for a damaged file.
const COPY: &str = "copy this file from another node of the cluster";
const RESTORE: &str = "restore this directory from a copy. Without one, run `swarmd leave --force` and join again if \
                       other managers are running, and else restore a backup with `swarmd restore`";

const PUBLIC: u32 = 0o644;
const SECRET: u32 = 0o600;

/// Saves all three files. `key` is the content of the key file.
pub(crate) fn save(credentials: &Credentials, key: &[u8], dir: &Path) -> Result<(), Error> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(failed("make", dir))?;
    // A relative path of one part has the empty path as parent.
    if let Some(parent) = dir.parent().filter(|parent| parent.is_dir()) {
        sync(parent)?;
    }
    let files = [
        (ROOT, PUBLIC, credentials.root_pem.as_ref()),
        (CERT, PUBLIC, credentials.cert_pem.as_ref()),
        (KEY, SECRET, key),
    ];
    for (name, mode, contents) in files {
        let path = dir.join(temporary(name));
        write(&path, mode, contents).map_err(failed("write", &path))?;
    }
    sync(dir)?;
    for (name, ..) in files {
        commit(dir, name)?;
    }
    sync(dir)
}

/// Replaces the key file. The private key in it must be the same as before.
pub(crate) fn save_key(key: &[u8], dir: &Path) -> Result<(), Error> {
    replace(dir, KEY, SECRET, key)
}

pub(super) fn save_spare(cert: &[u8], dir: &Path) -> Result<(), Error> {
    replace(dir, SPARE, PUBLIC, cert)
}

pub(super) fn read_spare(dir: &Path) -> Option<Vec<u8>> {
    read(dir, SPARE).ok()?
}

fn replace(dir: &Path, name: &str, mode: u32, contents: &[u8]) -> Result<(), Error> {
    let path = dir.join(temporary(name));
    write(&path, mode, contents).map_err(failed("write", &path))?;
    commit(dir, name)?;
    sync(dir)
}

pub(crate) fn load(
    dir: &Path,
    unlock: Option<&UnlockKey>,
) -> Result<Option<(Credentials, KeyFile)>, Error> {
    let [root, cert, key] = [read(dir, ROOT)?, read(dir, CERT)?, read(dir, KEY)?];
    let saved = match build(dir, &root, &cert, &key, unlock) {
        Ok(loaded) => {
            discard_temporaries(dir);
            return Ok(Some(loaded));
        }
        Err(error) => error,
    };
    // The content of each file if the interrupted save had been completed.
    let newest = |name, current: &Option<Vec<u8>>| -> Result<_, Error> {
        Ok(read(dir, &temporary(name))?.or_else(|| current.clone()))
    };
    let [root, cert, key] = [
        newest(ROOT, &root)?,
        newest(CERT, &cert)?,
        newest(KEY, &key)?,
    ];
    if cert.is_none() && key.is_none() {
        return Ok(None);
    }
    let Ok(loaded) = build(dir, &root, &cert, &key, unlock) else {
        // Only temporary files exist: the very first save was interrupted before a rename. The node
        // has no identity yet.
        let nothing_final = [ROOT, CERT, KEY]
            .iter()
            .all(|name| !dir.join(name).exists());
        return if nothing_final { Ok(None) } else { Err(saved) };
    };
    for name in [ROOT, CERT, KEY] {
        if dir.join(temporary(name)).exists() {
            commit(dir, name)?;
        }
    }
    sync(dir)?;
    Ok(Some(loaded))
}

fn build(
    dir: &Path,
    root: &Option<Vec<u8>>,
    cert: &Option<Vec<u8>>,
    key: &Option<Vec<u8>>,
    unlock: Option<&UnlockKey>,
) -> Result<(Credentials, KeyFile), Error> {
    let present = |file: &Option<Vec<u8>>, missing| {
        file.clone().ok_or_else(|| Error::Incomplete {
            dir: dir.to_owned(),
            missing,
        })
    };
    let (root, cert, key) = (
        present(root, ROOT)?,
        present(cert, CERT)?,
        present(key, KEY)?,
    );
    RootCa::from_pem(&root, None).map_err(damaged(&dir.join(ROOT), COPY))?;
    let key = KeyFile::parse(&key, unlock).map_err(damaged(&dir.join(KEY), RESTORE))?;
    let credentials = Credentials::build(&root, &cert, &key.key_pem(), Valid::AtAnyTime)
        .map_err(damaged(&dir.join(CERT), RESTORE))?;
    Ok((credentials, key))
}

/// Adds the file and the remedy to an error about its content.
fn damaged(path: &Path, remedy: &'static str) -> impl FnOnce(Error) -> Error {
    move |error| match error {
        Error::Unusable { what, reason } => {
            Error::unusable(what, format!("{}: {reason}; {remedy}", path.display()))
        }
        other => other,
    }
}

fn temporary(name: &str) -> String {
    format!(".{name}")
}

/// Removes the temporary files of an interrupted save, because they may contain an unencrypted key.
fn discard_temporaries(dir: &Path) {
    for path in [ROOT, CERT, KEY].map(|name| dir.join(temporary(name))) {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(path = %path.display(), %error, "cannot remove a temporary file");
            }
            _ => {}
        }
    }
}

fn write(path: &Path, mode: u32, contents: &[u8]) -> io::Result<()> {
    // An existing file is removed first. It could have wider permissions than `mode`.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    file.write_all(contents)?;
    file.sync_all()
}

fn commit(dir: &Path, name: &str) -> Result<(), Error> {
    let path = dir.join(name);
    fs::rename(dir.join(temporary(name)), &path).map_err(failed("write", &path))
}

/// Makes the renames in `dir` durable.
fn sync(dir: &Path) -> Result<(), Error> {
    skep_files::sync_dir(dir).map_err(failed("sync", dir))
}

fn read(dir: &Path, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let path = dir.join(name);
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("read", &path)(error)),
    };
    let mut contents = Vec::new();
    file.take(MAX_PEM_BYTES as u64 + 1)
        .read_to_end(&mut contents)
        .map_err(failed("read", &path))?;
    Ok(Some(contents))
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |source| Error::File {
        action,
        path,
        source,
    }
}
