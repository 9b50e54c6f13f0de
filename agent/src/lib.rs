//! A worker. It holds a session with a manager, runs the tasks that it is assigned, and reports
//! their states.
//!
//! [`Agent`] is the entry point. If a session fails, the agent opens another one, possibly with
//! another manager. Tasks do not notice that. Each task is a state machine, and an
//! [`executor::Executor`] runs it.
//!
//! # Rules
//! - The state of a task is durable before it is reported. So the daemon can be killed at any moment, and the next one
//!   takes over the running tasks.
//! - The agent ends a session if it may be out of sync. A new session starts with a complete list of assignments.
//! - States in which a task has nothing to do are neither stored nor reported.
//! - The timeout is five seconds for an unreachable host and twenty for a busy manager. Agents that give up earlier
//!   would start again at the end of the queue and keep the manager busy.
//! - A process keeps its own output pipes open, so they survive the daemon. While no daemon runs, a
//!   task can write 256 KiB and then waits.
//! - A process that needs limits starts as a launcher. It runs nothing until its limits are set,
//!   and exits if the daemon stops before that.
//! - Secrets are files in memory if the host has a suitable file system. They are removed with the
//!   task.
//! - A container that was stopped for a checkpoint continues when the daemon ends. If it must stay stopped, the agent
//!   first records that on disk.
//! - An executor refuses what it cannot do. It never leaves out a part of a spec silently.
//!
//! # Boundaries
//! This crate knows nothing about Raft and the store, and does not decide which tasks should exist.

mod access;
mod adoption;
mod agent;
mod assignments;
mod backoff;
mod calls;
pub mod checkpoint;
mod cluster_images;
mod commands;
mod containers;
mod database;
mod dependencies;
mod description;
mod disk_health;
mod error;
pub mod executor;
mod failure;
mod host_paths;
mod image_cache;
mod inspection;
mod isolation;
mod kept_logs;
mod leases;
mod leftovers;
mod local_tasks;
mod logs;
mod metrics;
mod overlays;
mod preflight;
mod remotes;
mod reporter;
mod reserves;
mod session;
#[cfg(test)]
mod small_disk;
pub mod survivors;
mod task;
pub mod task_sockets;
mod task_store;
#[doc(hidden)]
pub mod testing;
mod usage;
pub mod volumes;
mod worker;

pub use agent::{Agent, Config, OnStop};
pub use containers::Containers;
pub use dependencies::Dependencies;
pub use error::Error;
pub use leftovers::end_leftovers;
pub use metrics::Observer;
pub use remotes::{known_managers, request_manager};
use skep_host::disk;
pub use skep_volumes::freezer::warden;
