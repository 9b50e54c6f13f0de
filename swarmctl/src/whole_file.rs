//! A file that gets its name only when it is complete and durable. So a failure leaves an earlier one as it was.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use skep_files::Draft;

/// The target of a download. Dropping it before [`Self::finish`] deletes a draft.
pub(crate) enum WholeFile {
    Draft(Draft),
    /// A device or a pipe, which is written directly.
    Stream(File),
}

impl WholeFile {
    pub fn create(path: &Path) -> io::Result<Self> {
        let created = match fs::symlink_metadata(path).is_ok() && !path.is_file() {
            true => File::options().write(true).open(path).map(Self::Stream),
            false => {
                let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
                Draft::create(&target, &format!("{}.partial", std::process::id())).map(Self::Draft)
            }
        };
        created
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }

    /// Whether a sudden end of the program would leave a partial file behind.
    pub fn is_partial(&self) -> bool {
        matches!(self, Self::Draft(_))
    }

    /// Keeps an existing file at `path` from being replaced by one that lacks data. Returns the new name in that case.
    pub fn mark_incomplete(&mut self, path: &Path) -> Option<PathBuf> {
        match self {
            Self::Draft(draft) if path.exists() => {
                Some(draft.add_extension("incomplete").to_owned())
            }
            _ => None,
        }
    }

    pub fn finish(self) -> io::Result<()> {
        match self {
            Self::Draft(draft) => draft.commit(),
            Self::Stream(_) => Ok(()),
        }
    }
}

impl Write for WholeFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Draft(draft) => draft.write(bytes),
            Self::Stream(file) => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_file_replaces_no_earlier_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.tar");
        let write = |text: &str| {
            let mut file = WholeFile::create(&path).unwrap();
            file.write_all(text.as_bytes()).unwrap();
            let aside = file.mark_incomplete(&path);
            file.finish().map(|()| aside).unwrap()
        };
        assert_eq!(write("first"), None);
        assert_eq!(
            fs::read_to_string(write("second").unwrap()).unwrap(),
            "second"
        );
        assert_eq!(fs::read_to_string(&path).unwrap(), "first");
    }
}
