//! A node's data: its copies of volumes, the standbys that it keeps for other nodes, and the fencing of tasks.
//!
//! [`Volumes`] lasts as long as the daemon. [`Calls`] answers the leader during one session. The agent provides
//! everything else through three traits: [`VolumeDriver`], [`Tasks`] and [`Session`].
//!
//! # Rules
//! - A task gets a volume only if it has the generation that the scheduler has named, and is not stale.
//! - A task waits while a volume that this node has had is missing, unless a command has removed it.
//! - New content is staged beside a volume, and replaces it only after the cluster has recorded that.

pub mod adopted;
mod calls;
pub mod content;
mod copy;
mod description;
mod driver;
mod emptied;
mod ended_writers;
pub mod freezer;
mod host_directory;
mod inspection;
mod known;
mod originals;
mod restoring;
mod session;
mod standby;
mod transfers;
pub mod uploaded;
mod volumes;

pub use self::{
    calls::Calls,
    copy::{STAGED, has_generation, replace},
    description::{Base, Description, beside},
    driver::{RUNS_INLINE, VolumeDriver, Writer, blocking},
    ended_writers::EndedWriters,
    known::Known,
    session::{Pause, Session},
    standby::Standbys,
    volumes::{TaskUse, Tasks, Volumes},
};
