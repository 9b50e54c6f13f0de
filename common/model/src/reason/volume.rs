//! The state of one copy of a local volume.

use std::fmt;

use skep_proto::skep::{LocalVolume, VolumeRecord};

use crate::volume::role::Role;

/// The operation during which no task may use a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hold {
    /// A move to the node with this name.
    Move(String),
    /// An export.
    Export,
    /// An import, or the choice of another copy.
    Replacement,
    /// A removal.
    Removal,
    /// An operation of a newer version, in its words.
    Other(String),
}

impl Hold {
    /// Returns the value of [`VolumeRecord::hold`].
    pub fn stored(&self) -> String {
        format!("is {self}")
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Move(node) => write!(f, "moving to {node}"),
            Self::Export => f.write_str("being exported"),
            Self::Replacement => f.write_str("being replaced"),
            Self::Removal => f.write_str("being removed"),
            Self::Other(text) => f.write_str(text),
        }
    }
}

/// The state of a copy, from its record and the answer of its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyState {
    /// An operation has stopped its tasks.
    Held(Hold),
    /// A plugin or another file system has the data.
    External,
    /// The disk has a later generation than the record.
    Newer,
    /// Another copy has replaced it.
    Outdated,
    /// It has no record.
    Untracked,
    /// The disk has an earlier generation than the record.
    Older,
    /// It has a record, but its node does not find it.
    Missing,
    /// No service needs it.
    Unused,
    /// A service needs it.
    InUse,
    /// A service needs it, but has not written to its uploaded files.
    Unwritten,
    /// Only its record is known.
    Recorded,
}

impl CopyState {
    /// Returns the state of a copy in the leader's list.
    pub fn of(copy: &LocalVolume) -> Self {
        if let Some(hold) = copy.record.as_ref().and_then(Hold::of) {
            return Self::Held(hold);
        }
        match (&copy.record, &copy.stored) {
            (_, Some(stored)) if stored.external => Self::External,
            (Some(record), Some(stored)) if stored.generation > record.generation => Self::Newer,
            (Some(record), _) if record.outdated => Self::Outdated,
            (_, Some(stored)) if stored.outdated => Self::Outdated,
            (None, _) => Self::Untracked,
            (Some(record), Some(stored)) if stored.generation < record.generation => Self::Older,
            (Some(_), None) if copy.answered => Self::Missing,
            _ if copy.users.is_empty() => Self::Unused,
            (Some(record), _) if Role::of(record) == Role::Uploaded => Self::Unwritten,
            _ => Self::InUse,
        }
    }

    /// Returns the state of a copy without the leader's list.
    pub fn of_record(record: &VolumeRecord) -> Self {
        match Hold::of(record) {
            Some(hold) => Self::Held(hold),
            None if record.outdated => Self::Outdated,
            None => Self::Recorded,
        }
    }
}

impl fmt::Display for CopyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Held(hold) => return hold.fmt(f),
            Self::External => "external",
            Self::Newer => "newer than its record",
            Self::Outdated => "outdated",
            Self::Untracked => "not tracked",
            Self::Older => "older than its record",
            Self::Missing => "not on the disk",
            Self::Unused => "unused",
            Self::InUse => "in use",
            Self::Unwritten => "only uploaded files",
            Self::Recorded => "recorded",
        })
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::skep::StoredVolume;

    use super::*;

    #[test]
    fn a_disk_that_disagrees_with_the_record_comes_before_the_use() {
        // The generation and `outdated` of the record, and the generation on the disk.
        for (record, stored, expected) in [
            (Some((1, false)), Some(1), "in use"),
            (Some((1, false)), Some(2), "newer than its record"),
            (Some((1, true)), Some(2), "newer than its record"),
            (Some((2, false)), Some(1), "older than its record"),
            (Some((2, true)), Some(1), "outdated"),
            (Some((1, false)), None, "not on the disk"),
            (None, Some(0), "not tracked"),
        ] {
            let copy = LocalVolume {
                record: record.map(|(generation, outdated)| VolumeRecord {
                    generation,
                    outdated,
                    ..Default::default()
                }),
                stored: stored.map(|generation| StoredVolume {
                    generation,
                    ..Default::default()
                }),
                users: vec!["db".to_owned()],
                answered: true,
                ..Default::default()
            };
            assert_eq!(CopyState::of(&copy).to_string(), expected);
        }
    }
}
