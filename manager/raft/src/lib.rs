//! Replication of the store through Raft.
//!
//! [`Raft`] is a running member of the group. It keeps a [`skep_store::Store`] in step with the log and
//! proposes the writes of that store. All its decisions are in a core without clock, socket, thread or
//! disk ([`drive::Core`]). A simulator drives the same core in the tests. [`LogStore`] is the log on
//! disk, and [`SealedLog`] encrypts it.
//!
//! # Rules
//! **Durability**
//! - A running member reads its log from memory. The disk serves durability and recovery.
//! - One sync covers everything that arrived during the previous one.
//! - A leader writes and sends entries at the same time, but sends nothing before its new term is
//!   durable. The only voter of a group wins its election before that. If it then lost power, it
//!   could lead the same term again with different entries.
//! - A manager whose log cannot be written stops at once. If the disk only stalls, the leader
//!   transfers leadership.
//!
//! **Elections**
//! - An unreachable leader is replaced after the election timeout.
//! - If the process of the leader has ended, the others replace it at once: its connections are closed,
//!   and its address refuses new ones. This is only a hint. It has no effect unless a majority of the
//!   members observes it.
//!
//! **Membership**
//! - A new manager joins as a learner and does not count for the quorum. The leader makes it a
//!   voter when it has caught up. Managers of SwarmKit vote at once, because some versions refuse a
//!   snapshot in which they are learners.
//! - The commit index of a membership change is durable before the change is applied, and before any
//!   other member can notice it.
//! - A leader that has removed itself remains leader until the others know, for fifty ticks at
//!   most.
//! - A member with a new address announces it until the log contains it. The source address of a
//!   connection is never used.
//!
//! **Snapshots**
//! - A snapshot is encoded and encrypted while it is written or sent. It is never completely in
//!   memory.
//! - A large state is written less often: a snapshot waits until the log is as large as the last
//!   one, or 64 MiB.
//! - While a peer catches up, the entries that it needs stay in memory, up to 256 MiB.
//!
//! **Compatibility**
//! - Messages and stored entries have the format of etcd's `raftpb`, so managers of Docker can be
//!   members of the same group.
//! - Skep managers use two long-lived streams between each other: one for entries, and one for messages
//!   that must not wait behind them.
//!
//! # Boundaries
//! This crate does not know what a service or a task is. The caller must have checked who may call
//! the services of [`RaftService`].

mod announce;
mod codec;
mod command;
mod config;
mod core;
mod disk;
#[doc(hidden)]
pub mod drive;
mod error;
mod force;
mod handle;
mod join;
mod log;
mod member;
mod metrics;
mod node;
mod peer;
mod peers;
mod quorum;
mod replica;
mod service;
mod settings;
mod status;
#[doc(hidden)]
pub mod testing;

pub use crate::{
    codec::Incoming,
    config::{Config, DEFAULT_TICK},
    error::Error,
    error::REMOVED,
    force::{force_new_cluster, restore_cluster},
    handle::Raft,
    handle::reader::Reader,
    join::request_join,
    log::{
        Batch, Keyring, Loaded, LogKind, LogStore, MemoryLog, OwnSnapshot, Rotation, SealedLog,
        SnapshotWriter, WrittenSnapshot, open_log,
    },
    member::LocalMember,
    quorum::Quorum,
    service::RaftService,
    settings::Ticks,
    status::{Positions, Status},
};
