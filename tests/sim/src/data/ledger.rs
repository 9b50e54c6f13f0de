//! The data of the simulated applications. A volume has one file with the number of its last write.

use std::{collections::BTreeMap, fs, iter, path::Path, time::Duration};

use tokio::time::Instant;

/// The name of that file.
pub(super) const FILE: &str = "ledger";
const PREFIX: &str = "write number ";
const DIGITS: usize = 8;

/// The data of one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Content {
    Empty,
    /// This write, and all that it has built on.
    UpTo(usize),
    Damaged,
}

impl Content {
    pub fn of_directory(dir: &Path) -> Self {
        fs::read(dir.join(FILE)).map_or(Self::Empty, |bytes| {
            Self::find(&bytes).unwrap_or(Self::Damaged)
        })
    }

    /// Returns the content that a directory has, or had before [`damage`].
    pub fn before_damage(dir: &Path) -> Self {
        fs::read(dir.join(FILE)).map_or(Self::Empty, |bytes| {
            Self::find(&bytes.to_ascii_lowercase()).unwrap_or(Self::Damaged)
        })
    }

    /// Searches a file or an archive.
    pub fn find(bytes: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(bytes);
        text.split_once(PREFIX)?
            .1
            .get(..DIGITS)?
            .parse()
            .ok()
            .map(Self::UpTo)
    }
}

/// Returns the file after a write.
pub(super) fn text(number: usize) -> String {
    format!("{PREFIX}{number:0DIGITS$}")
}

/// Returns a file of the same length that no application can read.
pub(super) fn damage(bytes: &[u8]) -> Vec<u8> {
    bytes.to_ascii_uppercase()
}

struct Write {
    time: Instant,
    /// The content that each of its volumes had before.
    before: BTreeMap<String, Content>,
}

/// All writes. Those to one volume form a tree, because a task can continue on an older copy.
#[derive(Default)]
pub(super) struct Ledger(Vec<Write>);

impl Ledger {
    /// Returns the number of a new write.
    pub fn append(&mut self, before: BTreeMap<String, Content>) -> usize {
        self.0.push(Write {
            time: Instant::now(),
            before,
        });
        self.0.len() - 1
    }

    /// Returns the writes that a content has, the newest first.
    fn writes<'a>(&'a self, volume: &'a str, content: Content) -> impl Iterator<Item = usize> + 'a {
        let number = |content| match content {
            Content::UpTo(number) => Some(number),
            Content::Empty | Content::Damaged => None,
        };
        iter::successors(number(content), move |last| {
            number(*self.0[*last].before.get(volume)?)
        })
    }

    /// Whether `content` has all writes of `other`.
    pub fn covers(&self, volume: &str, content: Content, other: Content) -> bool {
        let Content::UpTo(last) = other else {
            return true;
        };
        self.writes(volume, content).find(|number| *number <= last) == Some(last)
    }

    /// Returns the time from the first write of `newest` that `copy` lacks to the last one.
    pub fn lag(&self, volume: &str, copy: Content, newest: Content) -> Duration {
        let lacking = self
            .writes(volume, newest)
            .take_while(|number| !self.covers(volume, copy, Content::UpTo(*number)));
        match Vec::from_iter(lacking)[..] {
            [last, .., first] => self.0[last].time - self.0[first].time,
            _ => Duration::ZERO,
        }
    }

    /// Returns the time since the last write of a content.
    pub fn age(&self, content: Content) -> Duration {
        match content {
            Content::UpTo(number) => self.0[number].time.elapsed(),
            Content::Empty | Content::Damaged => Duration::MAX,
        }
    }
}
