//! The JSON objects of the Docker API that belong to swarm mode.
//!
//! Each type has the fields that an engine 28 reads and writes, under the engine's names, so the reference of
//! the Docker API describes them. Three conventions hold everywhere:
//!
//! - Durations are whole nanoseconds. Times are strings in RFC 3339 with up to nine digits of a second.
//! - Enums are strings. [`crate::convert`] checks them, because each has an error message of its own.
//! - A field is an `Option` if an absent value and a zero value have different meanings.
//!
//! bollard's generated types do not fit here. They lack fields, and their field names are case-sensitive. They also
//! refuse unknown enum values with a message that no engine sends.

// The reference of the Docker API describes the fields.
#![allow(missing_docs)]

mod container;
mod data;
mod mount;
mod network;
mod node;
mod service;
mod swarm;
mod task;
mod volume;

use std::collections::BTreeMap;

pub use container::*;
pub use data::*;
pub use mount::*;
pub use network::*;
pub use node::*;
pub use service::*;
pub use swarm::*;
pub use task::*;
pub use volume::*;

use crate::json::object;

/// A map of strings, for labels and options.
pub type Map = BTreeMap<String, String>;

object! {
    /// The version of an object. An update must include it.
    Version {
        omit "Index" index: u64,
    }

    /// A plugin and its options.
    Driver {
        omit "Name" name: String,
        omit "Options" options: Map,
    }

    /// A processor architecture and an operating system.
    Platform {
        omit "Architecture" architecture: String,
        omit "OS" os: String,
    }

    /// The root CA that a node or cluster trusts, and the issuer of its certificates.
    TlsInfo {
        omit "TrustRoot" trust_root: String,
        omit "CertIssuerSubject" cert_issuer_subject: crate::json::Base64,
        omit "CertIssuerPublicKey" cert_issuer_public_key: crate::json::Base64,
    }

    /// A location as a CSI plugin defines it, such as a region and a zone.
    Topology {
        omit "Segments" segments: Map,
    }

    /// The answer to the creation of a service, secret or config.
    Created {
        always "ID" id: String,
        omit "Warnings" warnings: Vec<String>,
    }
}
