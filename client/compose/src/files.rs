//! The files that a project names. The caller reads them, so this crate does no I/O.

use std::{
    collections::BTreeMap,
    io,
    path::{Component, Path, PathBuf},
};

/// The kind of file at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// A regular file with these permission bits.
    File(u32),
    /// A directory with these names.
    Directory(Vec<String>),
    /// Anything else, such as a socket or a link that was not followed.
    Other,
}

/// The owner of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// The ID of the user.
    pub uid: u32,
    /// The ID of the group.
    pub gid: u32,
}

/// The files of the user's machine. All paths are absolute.
pub trait Files {
    /// Returns the content of a file, but no more than `limit` bytes.
    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>>;

    /// Tells what is at `path`. A link at its end is followed only if `follow` is set.
    fn entry(&self, path: &Path, follow: bool) -> io::Result<Entry>;

    /// Returns the owner of a file.
    fn owner(&self, path: &Path) -> Owner {
        let _ = path;
        Owner::default()
    }
}

/// Files in memory, which everybody may read.
impl Files for BTreeMap<PathBuf, Vec<u8>> {
    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
        let data = self.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(data[..limit.min(data.len())].to_vec())
    }

    fn entry(&self, path: &Path, _: bool) -> io::Result<Entry> {
        if self.contains_key(path) {
            return Ok(Entry::File(0o644));
        }
        let first =
            |it: &PathBuf| Some(it.strip_prefix(path).ok()?.iter().next()?.to_str()?.into());
        let mut names: Vec<String> = self.keys().filter_map(first).collect();
        names.dedup();
        match names.is_empty() {
            true => Err(io::ErrorKind::NotFound.into()),
            false => Ok(Entry::Directory(names)),
        }
    }
}

/// Returns `path`, seen from `directory`, without `.` and `..`.
pub fn join(directory: &Path, path: impl AsRef<Path>) -> PathBuf {
    let mut joined = PathBuf::new();
    for part in directory.join(path).components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => drop(joined.pop()),
            part => joined.push(part),
        }
    }
    joined
}

/// Reverses [`join`].
pub fn relative(directory: &Path, path: &Path) -> PathBuf {
    let mut above = directory.ancestors().enumerate();
    let found = above.find_map(|(steps, base)| Some((steps, path.strip_prefix(base).ok()?)));
    let (steps, below) = found.unwrap_or((0, path));
    Path::new(&"../".repeat(steps)).join(below)
}

/// Decodes a text file as the editors of any system write it. Lines of the result end with `\n`.
///
/// # Errors
/// Returns the number of the first line that cannot be decoded.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, usize> {
    let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.as_chunks().0.iter().copied().map(unit);
        let text: Result<String, _> = char::decode_utf16(units).collect();
        text.map_err(|_| 0_usize)
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes)?,
        _ => match std::str::from_utf8(bytes) {
            Ok(text) => text.trim_start_matches('\u{feff}').to_owned(),
            Err(error) => {
                return Err(bytes[..error.valid_up_to()]
                    .split(|it| *it == b'\n')
                    .count());
            }
        },
    };
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}
