//! A manager: the control API, the dispatcher, the certificate authority and the log broker. While it
//! leads, it also runs the reconcilers of `skep_orchestrator`.
//!
//! These parts meet only in the store. Only the services for logs, checkpoints, volumes, images, backups, usage and access
//! to tasks also send requests to nodes.
//!
//! # Rules
//! **Calls**
//! - A follower forwards calls to the leader. A read waits until a quorum has confirmed the leader,
//!   so it never returns old data.
//! - The version of a watch message is the log index of its entry. It is the same on every manager,
//!   so a watch can resume at any of them.
//! - Decoded messages own their data. A stored payload never keeps the buffer of its call in
//!   memory.
//!
//! **Nodes**
//! - A demoted manager leaves the Raft group first, and its node becomes a worker afterwards.
//! - Reports of nodes wait in a buffer of limited size. A node that sends more is refused.
//! - Logs are never dropped. A client that pauses stops the nodes that publish for it.
//!
//! # Boundaries
//! Decisions are in `skep_orchestrator`, replication is in `skep_raft`, and running tasks is in
//! `skep_agent`.

mod adoptions;
pub mod audit;
pub mod backup;
mod batch;
mod blocking;
pub mod broker;
pub mod ca;
mod checkpoints;
mod commit;
pub mod control;
mod deploys;
pub mod dispatcher;
mod first_node;
mod gossip_relay;
mod images;
mod kept_logs;
mod keys;
pub mod leader;
mod leadership;
pub mod logbroker;
pub mod manager;
mod metrics;
mod networks;
mod new_cluster;
mod node_commands;
pub mod observer;
mod overlays;
mod preflight;
mod reachability;
mod reconcile;
mod resource_allocator;
mod roles;
pub mod secret_drivers;
pub mod server;
mod task_access;
mod task_group;
pub mod time;
mod usage;
pub mod users;
mod volumes;
pub mod watch;

#[doc(hidden)]
pub use overlays::decode_gossip;
