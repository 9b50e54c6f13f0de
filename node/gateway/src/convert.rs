//! Conversions between the JSON of the Docker API and the messages of the control API.
//!
//! There is one module for each object. Its functions are pure:
//!
//! - `to_json` converts a message to a type of [`crate::api`]. This type serialises to the JSON that an engine sends.
//! - `spec_from_json` converts a client's request to a spec for the control API. If an engine would refuse the request,
//!   the function returns [`Invalid`] with the engine's message.
//!
//! The control API checks the rest: names, sizes, ports, references. So a spec that passes here can still be
//! refused there.
//!
//! Engines ignore some mistakes silently. These conversions do not:
//!
//! - An unknown protocol, publish mode, isolation, seccomp or AppArmor mode is refused. An engine takes the default.
//! - Numbers that do not fit are refused. An engine cuts off their upper bits.
//! - All options of bind mounts, and the consistency of mounts, are kept. An engine drops most of them.
//!
//! The conversions accept one mistake that an engine refuses: they ignore a credential spec without a source. Web
//! interfaces send such an empty spec for containers that have no credentials.

pub mod config;
pub(crate) mod container;
pub mod ipam;
mod mount;
pub mod network;
pub mod node;
pub mod secret;
pub mod service;
pub mod swarm;
pub mod task;
#[cfg(test)]
mod tests;
mod unseen;
mod values;
mod versions;
pub mod volume;
mod words;

pub use unseen::keep_unseen;
pub use versions::drop_newer_fields;
pub use words::task_state;

/// A request that an engine answers with status 400.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(String);

impl Invalid {
    /// Creates an error with the message that the client receives.
    pub fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}
