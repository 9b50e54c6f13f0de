//! The two roles of a node.

use std::fmt;

use skep_proto::v1;

/// The role of a node in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    /// Runs tasks.
    Worker,
    /// Runs tasks and manages the cluster.
    Manager,
}

impl Role {
    /// Returns the organisational unit of this role in certificates.
    pub const fn as_ou(self) -> &'static str {
        match self {
            Self::Worker => "swarm-worker",
            Self::Manager => "swarm-manager",
        }
    }

    /// Returns the role that an organisational unit names, or `None` if it names no role.
    pub fn from_ou(ou: &str) -> Option<Self> {
        [Self::Worker, Self::Manager]
            .into_iter()
            .find(|role| role.as_ou() == ou)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_ou())
    }
}

impl From<v1::NodeRole> for Role {
    fn from(role: v1::NodeRole) -> Self {
        match role {
            v1::NodeRole::Worker => Self::Worker,
            v1::NodeRole::Manager => Self::Manager,
        }
    }
}

impl From<Role> for v1::NodeRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Worker => Self::Worker,
            Role::Manager => Self::Manager,
        }
    }
}
