//! The certificate authority (CA) of the cluster. A joining node gets a node object, and then a
//! certificate from the signer.
//!
//! The cluster object determines the root and the key for signing (`authority`). During a rotation
//! the new root already signs, while nodes still trust the old one. The module `rotation` moves the
//! nodes to the new root and completes the rotation.

pub(crate) mod authority;
pub(crate) mod external;
mod pacing;
mod readmission;
pub(crate) mod rotation;
mod service;
mod signer;
pub(crate) mod trust;

use skep_proto::v1::Cluster;
use skep_security::RootCa;

use self::authority::Authority;
pub use service::{Ca, MAX_REQUEST_BYTES};
pub use signer::Signer;

/// Returns the CA of a cluster, unless an external one signs its certificates.
pub fn own_ca(cluster: &Cluster) -> Option<RootCa> {
    match Authority::of(cluster) {
        Authority::Local(ca) => Some(*ca),
        Authority::External(_) | Authority::Nobody(_) => None,
    }
}
