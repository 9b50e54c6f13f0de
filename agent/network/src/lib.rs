//! A node's data plane: its [`bridge`], and its overlay [`Networks`] with names, virtual IP addresses and the routing
//! mesh.
//!
//! The managers send each node a [`Table`] of endpoints. A pure plan turns it into the wanted state of the kernel, and a
//! driver applies the difference. Each overlay network has a network namespace with a bridge, a VXLAN device and the
//! rules of its load balancer.
//!
//! # Rules
//! - The kernel moves the packets, and a separate process answers names. Both go on while the daemon does not run.
//! - A change of the table is on disk before it is in the kernel. So a restart never brings back an old endpoint.
//! - A change costs work only for its own endpoint and service. After an error, the whole network is written again.
//! - Rules contain only parsed numbers and addresses, never names that users chose.
//! - A port that the host uses is never captured.
//! - The denials in the host's firewall come before the rules that accept the packets of containers.
//! - The packets of an encrypted network have no other way out than WireGuard.
//! - In the network of the proxy, tasks exchange packets only with the proxy, and know no names.
//!
//! # Boundaries
//! This crate knows neither the store nor the executors, and does not connect to managers.

mod balancer;
pub mod bridge;
pub mod containment;
mod driver;
mod echo;
mod files;
mod firewalls;
mod host;
mod journal;
mod kernel;
pub mod link_local;
mod names;
mod networks;
mod overlay;
mod peers;
mod plan;
mod ports;
mod relay;
pub mod resolver;
mod rules;
mod sandbox;
mod table;
mod tunnel;

pub use files::RUN_DIR;
pub use kernel::socket_table::{listeners, listeners_of};
pub use networks::{Networks, Settings, remove};
pub use sandbox::{Attachment, Sandbox, Upstream};
pub use table::Table;
