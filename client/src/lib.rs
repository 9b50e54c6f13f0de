//! A client of the control API of a manager.
//!
//! - [`Client`] connects to the control socket of a manager and returns the gRPC stubs. With [`Certificates`], it
//!   connects to the port of a manager on another machine.
//! - [`keys`] connects with the key of a user, and makes one from an invitation.
//! - [`lookup`] finds an object by its ID, its name, or the beginning of its ID.
//! - [`Conflicts`] repeats an update when somebody else has changed the object meanwhile.
//! - [`Convergence`] follows a service until its tasks match its spec.
//! - [`Changes`] follows all changes of the cluster, even when managers fail.
//! - [`events`] turns them into events with times, and [`LogReader`] follows logs in the same way.
//! - [`Mirror`] keeps a copy of nodes, services and tasks up to date.
//! - [`resources`] reads and writes objects of Skep's own kinds.
//! - [`doctor`] finds problems, with their remedies, and [`notify`] tells who gets them.
//! - [`https`] tells which domains have certificates.
//! - [`usage`] measures what nodes and tasks really use.
//! - [`network_usage()`] tells how many addresses of a network are in use.
//! - [`JoinCommands`] tells the user how to add a machine.
//!
//! This crate prints nothing, reads no configuration and handles no signals. These are left to the programs that use
//! it. Dropping any of its futures is safe.
//!
//! ```no_run
//! use skep_client::{Client, Convergence, lookup};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect("/var/run/swarmd.sock".as_ref()).await?;
//! let service = lookup::service(&client, "web").await?;
//! let mut convergence = Convergence::new(&client, &service.id);
//! while let Some(progress) = convergence.next().await? {
//!     println!("{progress}"); // 2 out of 3 tasks
//! }
//! # Ok(())
//! # }
//! ```

mod changes;
mod conflicts;
mod connection;
pub mod convergence;
pub mod doctor;
mod error;
pub mod events;
pub mod https;
#[doc(hidden)]
pub mod inventory;
mod joining;
pub mod keys;
mod logs;
pub mod lookup;
pub mod machines;
mod mirror;
mod network_usage;
pub mod notify;
pub mod pem;
#[doc(hidden)]
pub mod quorum;
#[doc(hidden)]
pub mod reachability;
mod relay;
pub mod resources;
mod seen_lines;
pub mod standbys;
mod tcp;
mod tls;
mod update;
pub mod usage;

pub use changes::{Changes, History};
pub use conflicts::Conflicts;
pub use connection::Client;
pub use convergence::{Convergence, Progress};
pub use error::Error;
pub use joining::JoinCommands;
pub use logs::LogReader;
pub use mirror::{Mirror, Mirrored, Objects};
pub use network_usage::{SubnetUsage, network_usage};
pub use relay::relayed_stderr;
pub use seen_lines::SeenLines;
pub use skep_model::caller::{Access, Caller};
pub use tls::Certificates;
pub use update::{Updated, update_service};
