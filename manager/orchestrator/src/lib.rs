//! Everything that the leader decides about services, tasks and nodes.
//!
//! Each concern is a [`Reconciler`]: a function of a snapshot and the time that returns writes.
//!
//! # Rules
//! - A decision depends only on the stored objects and the time. A change of leader therefore loses nothing. For
//!   example, the delay of a restart is a time in a task and not a timer. The only exception is the choice of a subnet,
//!   which also avoids the [routes](Routes) of the hosts.
//! - Each write of a plan can lose a conflict alone. Writes that depend on each other are a group, or belong to
//!   two plans.
//! - A cache changes the speed of a reconciler and never its decisions.
//! - If a reconciler cannot proceed, it stores the reason where users can see it.
//! - The usage of resources and ports is derived from the tasks on a node. It is not stored separately.
//! - The reconcilers communicate only through the store. None calls another one.
//!
//! # Boundaries
//! This crate has no I/O, clocks, tasks or locks. `skep_manager` runs the reconcilers and commits their
//! writes.

mod abandoned;
pub mod agents;
mod allocator;
pub mod dirty;
pub mod drill;
pub mod driver;
mod enforcer;
pub mod extensions;
mod facts;
pub mod features;
pub mod forecast;
pub mod heartbeat;
pub mod ids;
pub mod image_copies;
pub mod image_needs;
pub mod images;
pub mod leftovers;
mod link_local;
pub mod live_move;
pub mod machines;
pub mod network_keys;
pub mod networks;
mod orphans;
mod reaper;
pub mod reconciler;
pub mod restored;
mod scheduler;
pub mod schedules;
mod services;
mod simulation;
mod slot_id;
pub mod standbys;
pub mod time;
mod unavailable;
pub mod volumes;

#[cfg(test)]
mod convergence;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod world;

pub use allocator::{Allocator, Routes};
pub use reconciler::Reconciler;
pub use services::{canary, explain, quorum, warnings};

/// Creates the reconcilers that create, place and remove tasks. Each needs its own driver.
pub fn all() -> Vec<Box<dyn Reconciler>> {
    all_with(Allocator::default())
}

/// Like [`all`], with an allocator that has not planned yet.
pub fn all_with(allocator: Allocator) -> Vec<Box<dyn Reconciler>> {
    vec![
        Box::new(services::Services::default()),
        Box::new(allocator),
        Box::new(scheduler::Scheduler::default()),
        Box::new(reaper::Reaper::default()),
        Box::new(enforcer::Enforcer),
    ]
}

/// Creates the reconcilers for rare events, such as nodes that are gone for a day. None of them depends
/// on another one. Forecasts leave them out, because a schedule never comes to rest.
pub fn upkeep() -> Vec<Box<dyn Reconciler>> {
    vec![
        Box::new(network_keys::NetworkKeys::default()),
        Box::new(orphans::Orphans),
        Box::new(abandoned::Abandoned),
        Box::new(unavailable::Unavailable),
        Box::new(schedules::Schedules::default()),
    ]
}
