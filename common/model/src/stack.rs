//! The records of stacks.

pub mod expiry;

use skep_proto::skep::{StackLock, StackRevision};

use crate::resource::Kind;

impl Kind for StackRevision {
    const NAME: &'static str = "skep.revision";
    const VERSION: u32 = 1;
}

impl Kind for StackLock {
    const NAME: &'static str = "skep.stack-lock";
    const VERSION: u32 = 1;
}

/// The author of a revision for changes that a deploy has found, and not made.
pub const BY_HAND: &str = "outside of deploys";

/// Docker's label of a service with the image as the stack file names it.
pub const IMAGE: &str = "com.docker.stack.image";

/// The label of the secrets and configs that a deploy has created. A later deploy may remove them.
pub const DEPLOYED: &str = "skep.deployed";
