//! The number of voters that a group has and needs.

use std::fmt;

/// The voters of a group, or of the group without one of its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// The number of voters that can be reached, including this member.
    pub reachable: usize,
    /// The number of voters.
    pub voters: usize,
    /// The number of voters that must be reachable.
    pub needed: usize,
}

impl Quorum {
    /// Whether enough voters can be reached.
    pub fn is_there(&self) -> bool {
        self.reachable >= self.needed
    }
}

impl fmt::Display for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            reachable,
            voters,
            needed,
        } = self;
        write!(
            f,
            "only {reachable} of the {voters} remaining managers can be reached, and a quorum is {needed}"
        )
    }
}
