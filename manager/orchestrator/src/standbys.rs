//! Decides which volumes have a standby copy, on which node, and when their tasks continue there.
//!
//! The store has the node of each standby, and the tasks that have a lease. Only that node knows its points.
//!
//! # Rules
//! - A standby is deleted only by a command that names it, or after another one has a point. Its points with a note keep it longer.
//! - An automatic failover needs a lease on each task that may write, in the store. The leader waits until all have ended.
//! - A task whose copy is outdated gets no lease, and is never released from it.

mod failover;
mod leases;
mod membership;
mod pace;
mod protected;
pub(crate) mod records;
mod sync;

pub(crate) use self::failover::require_lease;
pub use self::{
    failover::{Duty, check_loss, leased_tasks, tidy},
    leases::{Leases, needs_lease},
    membership::{last_copy_on, rediscover},
    pace::{Next, Pace},
    protected::{Protected, protected, sources},
    records::{
        Standby, adopt, all, cleared, discard, discard_orphans, find, forget, note_empty,
        note_point, promote, retire,
    },
    sync::{Behind, Purpose, Seen, SyncPlan},
};
