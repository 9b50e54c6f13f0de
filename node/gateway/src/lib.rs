//! The Docker engine's HTTP API for a Skep cluster.
//!
//! The stock `docker` command line and the Docker SDKs speak the HTTP API of the
//! engine. This crate serves the part of it that belongs to swarm mode: `/swarm`, `/nodes`, `/services`,
//! `/tasks`, `/secrets`, `/configs`, `/networks` and cluster volumes. It is a client of a manager's
//! control API and nothing more: it has no access to the store, and it decides nothing.
//!
//! A request passes through these layers:
//!
//! 1. [`serve`] accepts connections, with limits for their number, their size and their time.
//! 2. [`Gateway`] checks the version of the API that the path begins with, and finds the handler. Paths that the
//!    cluster does not need go to the Docker engine of this machine. Without one, the node shows its own containers.
//! 3. [`json`] reads the body. Engines are written in Go, and clients rely on how Go reads JSON. Field names are
//!    case-insensitive, `null` means absent, and unknown fields are ignored.
//! 4. [`api`] contains the types that the body consists of. They have exactly the fields that an engine
//!    reads and writes.
//! 5. [`convert`] turns these types into the messages of the control API and back. Its functions are pure.
//!
//! [`LocalNode`] is the node that the gateway runs on. The daemon implements it, and changes the membership of the node
//! when a client asks for that. The manager holds clients to their [`Access`]. The gateway only keeps those
//! with limits from what no manager sees: the engine, registries and the membership of the node.
//!
//! # Differences from an engine
//!
//! `docs/docker.md` lists them.
//! `tests/clients/docker_cli.py` compares the output of the stock client with that of an engine. It fails for any
//! difference that `tests/clients/commands.txt` does not name.
//!
//! Otherwise a refusal has the status and the message of an engine, because scripts compare them.

pub mod api;
pub mod convert;
mod departure;
mod drained;
mod engine;
mod error;
mod gateway;
pub mod json;
mod local;
mod peer;
mod raw_targets;
mod relay;
mod request;
mod response;
mod routes;
mod server;
mod shared;
mod unread;

pub use error::Error;
pub use gateway::Gateway;
pub use local::{
    Change, Found, Join, LocalNode, Member, NodeContainers, NodeVolumes, Reach, State,
};
pub use server::{Listener, TlsConfig, serve, serve_user};
pub use shared::Config;
pub use skep_client::Access;
