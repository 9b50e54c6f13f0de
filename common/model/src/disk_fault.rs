//! A disk of a node that cannot complete a write. The node reports it in an engine label.

use std::fmt;

use skep_proto::v1::Node;

use crate::node::label;

/// The engine label for a disk with [`Content::Node`].
pub const NODE_DISK: &str = "skep.disk-fault";

/// The engine label for a disk with [`Content::Directory`].
pub const DIRECTORY_DISK: &str = "skep.directory-fault";

/// What a disk stores for Skep. The more important content sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    /// The node's state, containers or volumes. Every task needs this disk.
    Node,
    /// Only host directories that tasks mount.
    Directory,
}

impl Content {
    /// All contents, the more important one first.
    pub const ALL: [Self; 2] = [Self::Node, Self::Directory];

    /// Returns the name of the engine label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Node => NODE_DISK,
            Self::Directory => DIRECTORY_DISK,
        }
    }
}

/// The reason why a write does not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The write neither succeeds nor fails.
    Stalled,
    /// The file system is read-only, as after an error.
    ReadOnly,
    /// The write fails with an I/O error.
    Failing,
}

impl Cause {
    const ALL: [Self; 3] = [Self::Stalled, Self::ReadOnly, Self::Failing];

    fn word(self) -> &'static str {
        match self {
            Self::Stalled => "stalled",
            Self::ReadOnly => "read-only",
            Self::Failing => "failing",
        }
    }
}

/// The fault of one disk. It is displayed as `the disk with /var/lib/swarmd is stalled`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFault {
    /// What the disk stores.
    pub content: Content,
    /// The reason why writes do not complete.
    pub cause: Cause,
    /// A directory on the disk.
    pub directory: String,
}

impl DiskFault {
    /// Returns the most important fault that a node reports.
    pub fn of(node: &Node) -> Option<Self> {
        Content::ALL.into_iter().find_map(|content| {
            let (word, directory) = label(node, content.label())?.split_once(' ')?;
            // A later version may know further causes.
            let cause = Cause::ALL.into_iter().find(|cause| cause.word() == word);
            Some(Self {
                content,
                cause: cause.unwrap_or(Cause::Failing),
                directory: directory.to_owned(),
            })
        })
    }

    /// Returns the name and the value of its engine label.
    pub fn to_label(&self) -> (String, String) {
        let value = format!("{} {}", self.cause.word(), self.directory);
        (self.content.label().to_owned(), value)
    }
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (directory, cause) = (&self.directory, self.cause.word());
        write!(f, "the disk with {directory} is {cause}")
    }
}

/// Whether a node reports any fault. This is fast.
pub fn is_reported(node: &Node) -> bool {
    let mut labels = Content::ALL.into_iter().map(Content::label);
    labels.any(|name| label(node, name).is_some())
}

/// Whether a node reports a fault of a disk that all its tasks need.
pub fn affects_all_tasks(node: &Node) -> bool {
    label(node, NODE_DISK).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fault_of_the_nodes_own_disk_comes_first() {
        let mut node = Node::default();
        assert_eq!(DiskFault::of(&node), None);
        for (content, cause) in [
            (Content::Directory, Cause::ReadOnly),
            (Content::Node, Cause::Stalled),
        ] {
            let fault = DiskFault {
                content,
                cause,
                directory: "/my disk".to_owned(),
            };
            let description = node.description.get_or_insert_default();
            let engine = description.engine.get_or_insert_default();
            engine.labels.extend([fault.to_label()]);
            assert_eq!(DiskFault::of(&node), Some(fault));
            assert!(is_reported(&node));
            assert_eq!(affects_all_tasks(&node), content == Content::Node);
        }
    }
}
