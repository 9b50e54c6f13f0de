//! Identities, certificates, tokens, TLS, and encryption at rest.
//!
//! The certificate of a node is its identity. The common name is the node ID, the organisational
//! unit is the role, and the organisation is the cluster ID.
//!
//! - [`RootCa`] signs certificates, and [`Credentials`] holds the certificate and key of a node.
//! - [`join`] gets the first certificate from a running cluster, [`renew()`] gets the next ones.
//!   [`Readmission`] replaces one that has expired.
//! - [`Tls`] opens mutually authenticated connections, [`tls_incoming`] and [`control_incoming`]
//!   accept them.
//! - [`Rpc`] is the table of all RPCs, and [`authorize()`] applies its permissions.
//! - [`NodeKey`], [`DataKey`] and [`UnlockKey`] protect the data of a manager on disk.
//! - [`Plugin`] calls the plugins that provide secrets and volumes.
//! - [`ReservedPort`] keeps a TCP port free for a server that starts later.
//!
//! # Rules
//! - Only the public key of a certificate request is used. The CA decides everything else in the
//!   certificate.
//! - A manager trusts its own root, and those that the cluster object names during a rotation.
//! - The private key of a worker is never locked. If the cluster has autolock, the key of a manager is
//!   locked as soon as the node is promoted.
//! - A cross-signed root certificate has exactly the same subject, key and validity as the new
//!   root, because nodes report these bytes and managers compare them.
//!
//! # Boundaries
//! This crate knows nothing about Raft and tasks, and does not decide when a certificate is
//! renewed.

mod authorize;
mod backup;
mod credentials;
mod crypto;
#[doc(hidden)]
pub mod decode;
mod dial;
mod error;
mod external_ca;
mod https;
mod identity;
mod incoming;
pub mod join;
mod key_file;
mod node_key;
mod plugin;
mod post;
mod readmission;
mod renew;
mod reserved_port;
mod role;
mod root_ca;
mod rpc;
mod seal;
mod sealing;
mod secret;
#[cfg(test)]
mod testing;
mod tls;
mod token;

pub use authorize::{Caller, Standing, authorize, check_standing, forward_headers};
pub use backup::BackupKey;
pub use credentials::{CertificateRequest, Credentials};
pub use dial::{BoxedIo, Dial, Io, TcpDial};
pub use error::Error;
pub use external_ca::{ExternalCa, ExternalCaError};
pub use https::{Protocol, https_server};
pub use identity::Identity;
pub use incoming::{
    Activity, ControlStream, PeerStream, Source, UserStream, control_incoming, tls_incoming,
    user_incoming,
};
pub use key_file::{DataKeys, Kek};
pub use node_key::{KekChange, NodeKey};
pub use plugin::{PLUGIN_DIRS, Plugin};
pub use readmission::Readmission;
pub use renew::renew;
pub use reserved_port::ReservedPort;
pub use role::Role;
pub use root_ca::{DEFAULT_NODE_CERT_EXPIRY, IssuerInfo, RootCa, canonical_pem, check_csr};
pub use rpc::{AnsweredBy, CallType, Callers, Limited, Rpc};
pub use seal::SealError;
pub use sealing::Sealing;
pub use secret::{DataKey, UnlockKey};
pub use tls::{ServerName, Tls, config::unverified_http_client};
pub use token::JoinToken;
