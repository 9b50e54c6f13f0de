//! The account of a cluster's data: which copies exist, which is the newest, and what a step would lose.
//!
//! It is a pure function of an [`Inventory`](skep_proto_internal::inventory::Inventory), which has the records and what the nodes have found on their disks.
//! The leader and all clients ask it, so they cannot disagree.

mod choice;
mod copies;
mod emptied;
mod loss;
#[cfg(test)]
mod tests;

pub use self::{
    choice::{Mismatch, WrongDirectory},
    copies::{Account, Fault, Newest},
    emptied::Emptied,
    loss::{Divergence, Loss, Step},
};

/// The part of a volume's name that marks it as a stale copy which a failover has renamed.
pub const BEFORE_FAILOVER: &str = ".before-failover-";

/// The part of a volume's name that marks the content that a copy of another stack's data has replaced.
pub const BEFORE_COPY: &str = ".before-copy-";

/// The part of a volume's name, or of a directory's, that marks the content that a restore has replaced.
pub const BEFORE_RESTORE: &str = ".before-restore-";
