//! The request of a node whose certificate is not valid any more for another one with the same identity.
//!
//! The node needs a join token, like a new node. It also shows its old certificate, and signs the certificate request with
//! the key of that certificate. The new certificate is for the same key, so a copy of the request is useless.
//!
//! The token and the certificate travel together in the field for the token. So a manager that does not know such requests
//! refuses them, and does not add a node.

use std::fmt;

use x509_parser::{
    certificate::X509Certificate, certification_request::X509CertificationRequest,
    prelude::FromDer as _,
};

use crate::{
    Error, Identity, check_csr, credentials::nearest_valid_time, crypto::certificates,
    root_ca::csr_der, tls::config,
};

const WHAT: &str = "former certificate";

/// A join token, and the certificate chain of a node in PEM.
#[derive(Clone, Copy)]
pub struct Readmission<'a> {
    /// The join token.
    pub token: &'a str,
    pub(crate) chain: &'a str,
}

impl<'a> Readmission<'a> {
    /// Reads the field for the token. Returns `None` if the field has no certificate.
    pub fn parse(field: &'a str) -> Option<Self> {
        let (token, chain) = field.split_once('\n')?;
        chain
            .contains("CERTIFICATE")
            .then_some(Self { token, chain })
    }

    /// Returns the content of the field for the token.
    pub(crate) fn to_field(self) -> String {
        format!("{}\n{}", self.token, self.chain)
    }

    /// Returns the identity of the node that has signed the certificate request `csr_pem`.
    ///
    /// # Errors
    /// If the certificate was never valid under `root_pem`, or its key has not signed the request.
    pub fn identity(&self, root_pem: &[u8], csr_pem: &[u8]) -> Result<Identity, Error> {
        let unusable = |reason: &dyn fmt::Display| Error::unusable(WHAT, reason);
        let roots = config::roots(&certificates("root certificate", root_pem)?)?;
        let chain = certificates(WHAT, self.chain.as_bytes())?;
        config::verify_chain(&chain, &roots, nearest_valid_time(&chain))
            .map_err(|_| unusable(&"it is not signed by the root CA of this cluster"))?;
        check_csr(csr_pem)?;
        let csr = csr_der(csr_pem)?;
        let (_, request) =
            X509CertificationRequest::from_der(&csr).map_err(|error| unusable(&error))?;
        let (_, leaf) = X509Certificate::from_der(&chain[0]).map_err(|error| unusable(&error))?;
        if request.certification_request_info.subject_pki.raw != leaf.public_key().raw {
            return Err(unusable(&"its key has not signed the certificate request"));
        }
        Identity::from_der(&chain[0])
    }
}

impl fmt::Debug for Readmission<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Readmission").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::{CertificateRequest, Role, RootCa, testing::identity};

    #[test]
    fn only_the_key_of_a_certificate_of_this_cluster_proves_an_identity() {
        let [ca, other_ca] = [(); 2].map(|()| RootCa::generate().unwrap());
        let [own, other] = [(); 2].map(|()| CertificateRequest::generate().unwrap());
        let (who, day) = (identity("w1", Role::Worker), Duration::from_secs(86_400));
        for issued_at in [SystemTime::now() - 9 * day, SystemTime::now() + 9 * day] {
            let chain = ca.issue(own.csr_pem(), &who, day, issued_at).unwrap();
            let chain = std::str::from_utf8(&chain).unwrap();
            let field = Readmission { token: "t", chain }.to_field();
            let received = Readmission::parse(&field).unwrap();
            assert_eq!(received.token, "t");
            assert_eq!(
                received.identity(ca.cert_pem(), own.csr_pem()).unwrap(),
                who
            );
            assert!(received.identity(ca.cert_pem(), other.csr_pem()).is_err());
            assert!(
                received
                    .identity(other_ca.cert_pem(), own.csr_pem())
                    .is_err()
            );
        }
        assert!(Readmission::parse("SWMTKN-1-a-b\n").is_none());
    }
}
