//! Why a task waits or has ended, why a request was refused, and the state of a volume.
//!
//! SwarmKit's messages have only a text for each of these. So a reason travels and is stored as its text.
//!
//! # Rules
//! - A text never changes. Older programs and Docker's clients search for it, and stored objects keep it.
//! - Only the module `texts` reads a text. All other code acts on the types.

mod texts;
mod volume;
mod waiting;

use std::fmt;

pub use self::{
    volume::{CopyState, Hold},
    waiting::{Absence, Obstacle, Waiting, after_removal, free_from_volume, no_node},
};

/// The reason why a task has ended, if its exit code does not tell it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The kernel has killed it at its limit of memory. The text follows the exit code.
    OutOfMemory,
    /// The kernel has killed it because its node had no memory left. The text follows the exit code.
    NodeOutOfMemory,
    /// Its node has killed it because its own files filled the disk. The text follows the exit code.
    FilledDisk,
    /// Its node has changed, and no longer suits it.
    Constraints,
}

impl Ended {
    /// The text of [`Self::OutOfMemory`] from the executor `docker`.
    pub const OUT_OF_MEMORY_IN_ENGINE: &str = ": out of memory: the kernel killed it at its limit";

    /// Returns the text.
    pub const fn text(self) -> &'static str {
        match self {
            Self::OutOfMemory => ": it used more memory than its limit",
            Self::NodeOutOfMemory => ": its server ran out of memory",
            Self::FilledDisk => ": its files outside of volumes filled the disk of its server",
            Self::Constraints => "assigned node no longer meets constraints",
        }
    }
}

/// The way in which a write disagrees with the stored objects. The texts are SwarmKit's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The object was changed after the writer had read it.
    Version,
    /// Another object has the name.
    Name,
    /// The content of a secret or config differs, and it cannot be changed.
    Content,
}

impl Conflict {
    /// Returns the text.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Version => "update out of sequence",
            Self::Name => "name conflicts with an existing object",
            Self::Content => "only updates to Labels are allowed",
        }
    }
}

/// The fixed part of another message on which a program acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A manager waits for its unlock key.
    Locked,
    /// Some nodes have not sent their logs.
    IncompleteLogs,
    /// The status of a node whose state directory was copied to another machine.
    DuplicateIdentity,
    /// A global service has no task, because no node suits it.
    NoNodeForService,
    /// The status of a node that has no session yet. Its address follows.
    Joining,
    /// A service publishes ports in a cluster without a routing mesh.
    NoIngress,
    /// A node cannot be removed without force. Its ID comes first.
    NodeIsUp,
    /// A task is unhealthy. The output of its health check follows.
    FailedChecks,
    /// An update waits for a quorum. Its own status comes first, and the [obstacle](crate::quorum::Obstacle) follows.
    Waits,
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Locked => "Swarm is encrypted",
            Self::IncompleteLogs => "warning: incomplete log stream",
            Self::DuplicateIdentity => "two machines use the identity of this node",
            Self::NoNodeForService => "a node that can run its tasks",
            Self::Joining => "joining from ",
            Self::NoIngress => "service needs ingress network, but no ingress network is present",
            Self::NodeIsUp => "is not down and can't be removed",
            Self::FailedChecks => "checks failed, the last one: ",
            Self::Waits => "; it waits for ",
        })
    }
}
