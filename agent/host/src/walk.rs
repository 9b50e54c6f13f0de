//! Walks a tree of files that a container may change meanwhile. It follows no link, so nothing can lead out of the tree.

use std::{
    ffi::{CString, OsStr},
    fs::File,
    io,
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
    rc::Rc,
};

use rustix::{
    fs::{self, FileType, Stat},
    io::Errno,
};

use crate::tree;

/// The reason why a walk returns an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A directory begins.
    Enter,
    /// A directory ends.
    Leave,
    /// The entry is anything but a directory.
    File,
    /// The entry was removed or replaced after its directory was read. It has the metadata of that directory.
    Vanished,
}

/// A step of a walk.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The type of the step.
    pub event: Event,
    /// The directory that begins or ends, or else the one that contains the entry.
    pub dir: Rc<OwnedFd>,
    /// Its name. Empty for the root.
    pub name: CString,
    /// Its path below the root.
    pub path: PathBuf,
    /// The number of names in its path.
    pub depth: usize,
    /// Its metadata. That of a directory is from before its names were read.
    pub stat: Stat,
}

/// Adds a path below the root of a walk to an error.
pub fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("/{}: {error}", path.display()))
}

/// Whether an error means that an entry no longer has the type that was seen.
pub fn is_replaced(error: Errno) -> bool {
    matches!(
        error,
        Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::INVAL
    )
}

/// A depth-first walk, including the root. It keeps one file open for each level, and can continue after an error.
#[derive(Debug)]
pub struct Walk {
    /// `None` after the first step.
    root: Option<OwnedFd>,
    levels: Vec<Level>,
}

#[derive(Debug)]
struct Level {
    leave: Entry,
    names: std::vec::IntoIter<CString>,
}

impl Walk {
    /// Walks an open directory.
    pub fn new(root: OwnedFd) -> Self {
        Self {
            root: Some(root),
            levels: Vec::new(),
        }
    }

    /// Walks the directory at a path.
    pub fn open(root: &Path) -> io::Result<Self> {
        Ok(Self::new(File::open(root)?.into()))
    }

    /// Calls `visit` with each entry, and adds the entry's path to an error.
    pub fn visit(self, mut visit: impl FnMut(&Entry) -> io::Result<()>) -> io::Result<()> {
        for entry in self {
            let entry = entry?;
            visit(&entry).map_err(at(&entry.path))?;
        }
        Ok(())
    }

    fn enter(&mut self, dir: OwnedFd, name: CString, path: PathBuf) -> io::Result<Entry> {
        let stat = fs::fstat(&dir)?;
        let names = tree::names(&dir)?.into_iter();
        let entry = Entry {
            event: Event::Enter,
            dir: Rc::new(dir),
            name,
            path,
            depth: self.levels.len(),
            stat,
        };
        let leave = Entry {
            event: Event::Leave,
            ..entry.clone()
        };
        self.levels.push(Level { leave, names });
        Ok(entry)
    }

    /// Completes an entry, unless it has vanished.
    fn look(&mut self, entry: Entry) -> io::Result<Entry> {
        let Some(stat) = tree::look(&entry.dir, &entry.name).map_err(at(&entry.path))? else {
            return Ok(entry);
        };
        if tree::kind(&stat) != FileType::Directory {
            return Ok(Entry {
                event: Event::File,
                stat,
                ..entry
            });
        }
        match tree::open_directory(&entry.dir, &entry.name) {
            Err(error) if Errno::from_io_error(&error).is_some_and(is_replaced) => Ok(entry),
            opened => opened
                .and_then(|dir| self.enter(dir, entry.name, entry.path.clone()))
                .map_err(at(&entry.path)),
        }
    }
}

impl Iterator for Walk {
    type Item = io::Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(root) = self.root.take() {
            return Some(self.enter(root, CString::default(), PathBuf::new()));
        }
        let Level {
            leave: parent,
            names,
        } = self.levels.last_mut()?;
        let Some(name) = names.next() else {
            return self.levels.pop().map(|level| Ok(level.leave));
        };
        let entry = Entry {
            event: Event::Vanished,
            dir: Rc::clone(&parent.dir),
            path: parent.path.join(OsStr::from_bytes(name.to_bytes())),
            name,
            depth: parent.depth + 1,
            stat: parent.stat,
        };
        Some(self.look(entry))
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    fn steps(walk: Walk) -> Vec<String> {
        walk.map(Result::unwrap)
            .map(|entry| format!("{:?} {}", entry.event, entry.path.display()))
            .collect()
    }

    #[test]
    fn a_walk_follows_no_link_and_reports_a_removed_entry() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("a")).unwrap();
        symlink(root.path(), root.path().join("a/up")).unwrap();
        assert_eq!(
            steps(Walk::open(root.path()).unwrap()),
            ["Enter ", "Enter a", "File a/up", "Leave a", "Leave "]
        );
        let mut walk = Walk::open(root.path()).unwrap();
        walk.next();
        fs::remove_dir_all(root.path().join("a")).unwrap();
        assert_eq!(steps(walk), ["Vanished a", "Leave "]);
    }
}
