//! The Compose project of the working directory, and the access to the files of this machine.

use std::{
    collections::BTreeMap,
    env,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use skep_compose::{Entry, Files, Options, Owner, Project};

use crate::Error;

/// The number of names of a directory that are read. No copy in configs can have as many.
const MAX_NAMES: usize = 10_000;

/// Returns the choices of a user who has set no flag.
pub(super) fn options() -> Result<Options, Error> {
    let directory = env::current_dir()
        .map_err(|error| Error::Input(format!("the working directory: {error}")))?;
    let variables = env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let entered = env::var_os("PWD").map(std::path::PathBuf::from);
    Ok(Options {
        linked_directory: entered.filter(|path| {
            *path != directory && path.canonicalize().is_ok_and(|real| real == directory)
        }),
        directory,
        variables: variables.collect(),
        ..Options::default()
    })
}

/// Returns the name of the stack whose Compose file is in the working directory.
pub(crate) fn this_stack() -> Option<String> {
    let options = options().ok()?;
    // The standard input belongs to the command.
    let is_piped = options
        .variables
        .get("COMPOSE_FILE")
        .is_some_and(|files| files.contains("/dev/"));
    (!is_piped)
        .then(|| Project::locate(&options, &Disk).ok())?
        .map(|location| location.name)
}

/// Returns the stack that the user has named, or else that of the working directory.
pub(crate) fn or_this_stack(named: Option<String>) -> Result<String, Error> {
    let missing = || Error::Usage("this directory has no Compose file; name the stack".to_owned());
    named.or_else(this_stack).ok_or_else(missing)
}

/// The files of this machine.
pub(super) struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
        // A deploy loads its project more than once, and a pipe gives its content only once.
        static PIPED: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());
        let mut piped = PIPED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(data) = piped.get(path) {
            return Ok(data[..limit.min(data.len())].to_vec());
        }
        let (file, mut data) = (File::open(path)?, Vec::new());
        let is_pipe = !file.metadata()?.is_file() || path == Path::new("/dev/stdin");
        file.take(limit as u64).read_to_end(&mut data)?;
        piped.extend(is_pipe.then(|| (path.to_owned(), data.clone())));
        Ok(data)
    }

    fn owner(&self, path: &Path) -> Owner {
        let found = fs::metadata(path).map(|found| Owner {
            uid: found.uid(),
            gid: found.gid(),
        });
        found.unwrap_or_default()
    }

    fn entry(&self, path: &Path, follow: bool) -> io::Result<Entry> {
        let metadata = if follow {
            fs::metadata(path)
        } else {
            fs::symlink_metadata(path)
        }?;
        if metadata.is_dir() {
            let names = fs::read_dir(path)?.take(MAX_NAMES);
            let names = names.map(|it| Ok(it?.file_name().to_string_lossy().into_owned()));
            return names.collect::<io::Result<_>>().map(Entry::Directory);
        }
        Ok(match metadata.is_file() {
            true => Entry::File(metadata.permissions().mode()),
            false => Entry::Other,
        })
    }
}
