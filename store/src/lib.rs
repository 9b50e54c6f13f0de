//! The transactional in-memory store of a manager.
//!
//! The store keeps ten tables of objects in persistent maps. A [`Snapshot`] is an immutable view of
//! all tables. Taking one costs nothing.
//!
//! # Writing
//! A transaction ([`Tx`]) runs on the leader's *speculative head*: the committed tables plus all
//! transactions that are still waiting for their commit. The leader proposes the changes for
//! replication, and the next transaction starts at once. The changes become visible when their log
//! entry is committed.
//!
//! - A transaction returns its result, even an error, only after everything that it has read is
//!   committed. So no caller ever acts on a write that is lost later.
//! - The leader numbers versions. The first version of a term is above the index of the last entry
//!   of earlier terms, and each transaction adds one. A version is therefore never larger than the
//!   log index of its entry, and no two leaders give out the same one.
//! - An entry or a snapshot with a field, table or action that this version of the program does not
//!   know is refused with [`Error::Newer`]. Storing it without the unknown part would lose data.
//!
//! # Watching
//! [`Store::watch`] returns a snapshot and a [`Subscription`] to every commit after it. Nothing is
//! lost or repeated between the two. A subscriber that lags receives a new snapshot instead of the
//! commits that it missed, so every subscriber must work correctly from a snapshot alone.
//!
//! # Boundaries
//! This crate has no network, no disk, no clock (the caller passes one in) and no background tasks.
//! Replication drives it through [`Store::lead`], [`Store::follow`], [`Store::apply`] and
//! [`Store::restore`].

mod attachment;
mod batch;
mod by;
mod change;
mod error;
mod fields;
mod image;
mod metrics;
mod object;
mod snapshot;
mod store;
mod task;
#[doc(hidden)]
pub mod testing;
mod text;
mod tx;
mod watch;
mod wire;

pub use attachment::Attachment;
pub use batch::split;
pub use by::{By, Index};
pub use change::Change;
pub use error::Error;
pub use image::{Baseline, Image};
pub use object::any::AnyObject;
pub use object::{Kind, Object};
pub use snapshot::Snapshot;
pub use store::{Proposal, Propose, Store};
pub use task::Task;
pub use tx::Tx;
pub use watch::{Commit, Event, Route, Subscription};
pub use wire::Action;
pub use wire::Entry;

/// The largest number of changes in one transaction of a batch. It equals SwarmKit's limit, because a
/// group can contain managers of both programs.
pub const MAX_CHANGES_PER_BATCH: usize = 200;

/// The largest serialised proposal in bytes: 1.5 MiB. It equals SwarmKit's limit, because a group can
/// contain managers of both programs.
pub const MAX_PROPOSAL_BYTES: usize = 3 * 1024 * 1024 / 2;
