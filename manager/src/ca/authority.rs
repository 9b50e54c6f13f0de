//! The signer of node certificates: the cluster's own CA key or an external CA.

use bytes::Bytes;
use skep_proto::v1::{Cluster, ExternalCa, external_ca::CaProtocol};
use skep_security::{RootCa, canonical_pem};

/// The signer of node certificates.
#[derive(Debug)]
pub(crate) enum Authority {
    /// The CA key in the cluster object.
    Local(Box<RootCa>),
    /// An external CA.
    External(External),
    /// No certificate can be signed until the cluster object is changed. The text is the reason.
    Nobody(String),
}

/// The settings of an external CA.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct External {
    /// The root certificate for which it signs, as PEM.
    pub(crate) root: Bytes,
    /// Its URLs, in the order in which they are tried.
    pub(crate) urls: Vec<String>,
    /// The intermediate certificate (PEM) that is appended to each certificate.
    pub(crate) intermediate: Bytes,
}

impl Authority {
    /// Returns the signer for a cluster. External CAs have priority over the cluster's own key.
    ///
    /// During a root rotation the new root signs. Its certificate under the old root is appended to
    /// each node certificate, so that nodes which trust only the old root accept it.
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let root = cluster.root_ca();
        let none = Bytes::new();
        let (cert, key, intermediate) = match &root.root_rotation {
            Some(next) => (&next.ca_cert, &next.ca_key, &next.cross_signed_ca_cert),
            None => (&root.ca_cert, &root.ca_key, &none),
        };
        let urls = urls_for(
            cert,
            &cluster.spec().ca_config().external_cas,
            &root.ca_cert,
        );
        if !urls.is_empty() {
            return Self::External(External {
                root: cert.clone(),
                urls,
                intermediate: intermediate.clone(),
            });
        }
        if key.is_empty() {
            return Self::Nobody("the cluster has neither a CA key nor an external CA".into());
        }
        match RootCa::from_pem(cert, Some(key)) {
            Ok(ca) => Self::Local(Box::new(ca.with_intermediate(intermediate.clone()))),
            Err(err) => Self::Nobody(err.to_string()),
        }
    }
}

/// Returns the URLs of the external CAs that sign for the root `wanted`. An external CA without a
/// root signs for the `current` one.
pub(crate) fn urls_for(wanted: &[u8], external_cas: &[ExternalCa], current: &[u8]) -> Vec<String> {
    let same = |a: &[u8], b: &[u8]| {
        a == b || matches!((canonical_pem(a), canonical_pem(b)), (Ok(a), Ok(b)) if a == b)
    };
    external_cas
        .iter()
        .filter(|ca| ca.protocol() == CaProtocol::Cfssl)
        .filter(|ca| match ca.ca_cert.is_empty() {
            true => same(current, wanted),
            false => same(&ca.ca_cert, wanted),
        })
        .map(|ca| ca.url.clone())
        .collect()
}
