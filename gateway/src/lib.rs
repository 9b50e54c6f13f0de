//! The Docker engine's HTTP API for a Skep cluster.
//!
//! The stock `docker` command line, Portainer, Traefik and the Docker SDKs speak the HTTP API of the
//! engine. This crate serves the part of it that belongs to swarm mode: `/swarm`, `/nodes`, `/services`,
//! `/tasks`, `/secrets`, `/configs`, `/networks` and cluster volumes. It is a client of a manager's
//! control API and nothing more: it has no access to the store, and it decides nothing.
//!
//! A request passes through these layers:
//!
//! 1. [`serve`] accepts connections, with limits for their number, their size and their time.
//! 2. [`Gateway`] checks the version of the API that the path begins with, and finds the handler. Paths that the
//!    cluster does not need go to the Docker engine of this machine, if there is one.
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
//! - Events include tasks. With `since`, the stream first replays the changes in the manager's log, even those from
//!   before the daemon started. If events are lost, the connection breaks instead of staying silent.
//! - A manager that leaves with `--force` is demoted first if possible, so that it no longer counts towards the quorum.
//! - `POST /swarm/init` and `POST /swarm/join` refuse a separate address for the traffic of networks.
//! - The image `process:latest` means `process`, which runs a command of the host. Clients add the tag.
//! - `GET /networks` finds names that contain the value of the filter `name`. An engine reads it as a regular
//!   expression.
//! - The answer to a new or changed service has warnings if no node can run it, or if its settings contradict each
//!   other.
//! - Error messages begin with the message of an engine. Some continue with advice. Syntax errors in JSON have
//!   other words, with the line and the column.
//! - Settings that no node could use are refused at once. An engine accepts a relative path for a bind mount, an
//!   unknown signal or a subnet that overlaps with another one, and then all tasks are rejected.
//! - Managers do not create volumes yet, and they do not keep old snapshots.
//! - The description of a manager does not contain the network driver `overlay`, because its containers cannot use such
//!   networks. Containers on the stock engines of a cluster can.
//! - An update of a service keeps the fields that the client's version of the API lacks. An engine erases them.
//! - An update of a node does not change its membership. An engine resets the membership.
//! - The gateway does not look up image digests for clients older than API version 1.30. An engine does.
//! - A request has at most 4 MiB. A path that is not clean, such as `/services/../nodes`, is unknown. An engine
//!   redirects it.
//!
//! `tests/clients/docker_cli.py` compares the output of the stock client with that of an engine. It fails for any
//! difference that `tests/clients/commands.txt` does not name.
//!
//! If an engine refuses a request, the gateway refuses it with the same status and message, because scripts compare
//! them.

pub mod api;
pub mod convert;
mod engine;
mod error;
mod gateway;
pub mod json;
mod local;
mod raw_targets;
mod request;
mod response;
mod routes;
mod server;
mod shared;
mod unread;

pub use error::Error;
pub use gateway::Gateway;
pub use local::{Change, Found, Join, LocalNode, Member, Reach, State};
pub use server::{Listener, TlsConfig, serve};
pub use shared::Config;
pub use skep_client::Access;
