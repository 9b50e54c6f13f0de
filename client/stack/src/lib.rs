//! Deploys a stack, returns it to an earlier revision, and removes it.
//!
//! The [`planner`] reads the [`State`] of the cluster, and chooses the versions of secrets, configs and images. The [`rules`]
//! add what only the nodes know. [`Plan::new`] decides what changes. With the [`Lock`] of the stack, the [`preflight`] checks
//! these changes on the nodes, and [`apply`] makes them in their order.
//!
//! # Rules
//! - A plan is a pure function of the stored and the wanted state. So a repeated deploy continues an interrupted one.
//! - A plan that the cluster would refuse in part is refused as a whole, before any change.
//! - This crate prints nothing and reads no file. It reports its progress as [`Event`]s.

pub mod adoption;
mod apply;
pub mod builds;
pub mod bypasses;
mod compare;
pub mod consent;
pub mod copies;
pub mod data_copy;
mod error;
mod event;
pub mod expiry;
pub mod forecast;
pub mod history;
pub mod image_names;
mod lock;
pub mod one_off;
mod order;
pub mod origins;
pub mod outage;
mod ownership;
mod plan;
pub mod planned_volumes;
pub mod planner;
pub mod points;
mod port_moves;
mod power;
pub mod preflight;
pub mod processors;
mod remove;
mod replication;
pub mod retry;
pub mod rights;
mod rollout;
mod routes;
pub mod rules;
mod selection;
mod standby_label;
pub mod state;
mod step;
mod summary;
pub mod teardown;
#[cfg(test)]
mod tests;
pub mod unset;
pub mod variables;
mod verify;
mod versions;
mod volumes;
mod watch;

pub use apply::{apply, confirm};
pub use error::Error;
pub use event::Event;
pub use lock::Lock;
pub use plan::{Choices, Plan, runs_in_deploy};
pub use power::{Switch, await_tasks, switch};
pub use remove::{KeptPayload, Removal, remove_services, volumes_of};
pub use rollout::Options;
pub use state::State;
pub use step::{Action, Step};
pub use summary::revision_of;
