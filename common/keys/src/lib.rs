//! The keys and invitations of users, and both ends of their connections.
//!
//! Both ends show a bare Ed25519 key in TLS 1.3 (RFC 7250). The manager then sends a [greeting], and only after that reads
//! from the client.
//!
//! # Rules
//! - No CA signs anything, so no manager of any version can take a user for a node.
//! - An invitation is a key too. The cluster stores only public keys of users.
//! - No error and no `Debug` contains a private key.

mod credential;
pub mod greeting;
mod key;
mod provider;
mod tls;

pub use credential::{Credential, Kind, MAX_ADDRESSES, Unreadable, is_address};
pub use key::{Key, PublicKey};
pub use provider::provider;
pub use tls::{Purpose, connect, is_other_server, peer, server_config};
