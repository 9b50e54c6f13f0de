//! A new key and the certificate request for it.

use rcgen::{CertificateParams, DistinguishedName, KeyPair};

use crate::{Credentials, Error};

/// A new ECDSA P-256 key and its certificate request. The request has no subject, because the CA
/// decides it.
pub struct CertificateRequest {
    key_pem: String,
    csr_pem: String,
}

impl CertificateRequest {
    /// Creates a key and its request.
    ///
    /// # Errors
    /// If the system provides no random numbers.
    pub fn generate() -> Result<Self, Error> {
        Self::of(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256))
    }

    /// Creates a request for the key of existing credentials.
    pub(crate) fn for_key_of(credentials: &Credentials) -> Result<Self, Error> {
        Self::of(KeyPair::from_pem(&String::from_utf8_lossy(
            credentials.key_pem(),
        )))
    }

    fn of(key: Result<KeyPair, rcgen::Error>) -> Result<Self, Error> {
        let unusable = |error| Error::unusable("node key", error);
        let key = key.map_err(unusable)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let csr = params.serialize_request(&key).map_err(unusable)?;
        let csr_pem = csr.pem().map_err(unusable)?;
        Ok(Self {
            key_pem: key.serialize_pem(),
            csr_pem,
        })
    }

    /// Returns the request as PEM.
    pub fn csr_pem(&self) -> &[u8] {
        self.csr_pem.as_bytes()
    }

    #[cfg(test)]
    pub(crate) fn key_pem(&self) -> &[u8] {
        self.key_pem.as_bytes()
    }

    /// Creates the credentials from the issued certificate, followed by intermediates.
    ///
    /// # Errors
    /// See [`Credentials::from_pem`].
    pub fn finish(&self, root_pem: &[u8], cert_pem: &[u8]) -> Result<Credentials, Error> {
        Credentials::from_pem(root_pem, cert_pem, self.key_pem.as_bytes())
    }
}

impl std::fmt::Debug for CertificateRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertificateRequest")
            .field("csr", &self.csr_pem)
            .finish_non_exhaustive()
    }
}
