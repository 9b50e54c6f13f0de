//! Connects the tasks and the sessions of this agent to the node's data, which [`skep_volumes`] manages.
//!
//! # Rules
//! - A task starts only after an earlier one of its slot has left its volumes.
//! - A task with the rules of Compose does not start beside a [second writer](skep_model::volume::writers), be it a task or another container.

mod entrance;
mod heritage;
pub(crate) mod pinning;
pub(crate) mod session;
pub(crate) mod storage;
pub(crate) mod uploads;
pub(crate) mod usage;

pub use skep_volumes::{VolumeDriver, Volumes, Writer};
