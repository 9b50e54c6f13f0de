//! The credentials of a node: root bundle, certificate chain and private key.

pub(crate) mod files;
mod request;

use std::{
    fmt,
    ops::Range,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use rustls::{
    ClientConfig, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};
use skep_proto::v1;
use x509_parser::{certificate::X509Certificate, prelude::FromDer as _, time::ASN1Time};

pub use request::CertificateRequest;

use crate::{
    Error, Identity, RootCa,
    crypto::{MAX_PEM_BYTES, certificates, provider},
    tls::config,
};

const WHAT: &str = "node certificate";

/// The validated identity of a node, and its TLS configurations. Immutable.
pub struct Credentials {
    root_pem: Bytes,
    cert_pem: Bytes,
    key_pem: Bytes,
    identity: Identity,
    issuer: Issuer,
    valid_from: SystemTime,
    expires_at: SystemTime,
    key: CertifiedKey,
    roots: Vec<CertificateDer<'static>>,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

/// The issuer of the node's certificate. It is the root, or a cross-signed certificate during a
/// rotation.
struct Issuer {
    subject: Bytes,
    public_key: Bytes,
}

/// The time at which a certificate must be valid.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Valid {
    Now,
    AtAnyTime,
}

impl Credentials {
    /// Creates credentials from a root bundle, a certificate chain and an unencrypted private key.
    /// The chain begins with the node's certificate, followed by intermediates.
    ///
    /// # Errors
    /// [`Error::Unusable`] if the root did not sign the chain, if it is not valid now or not for
    /// both servers and clients, if the key does not belong to the certificate, or if the subject
    /// has no O, OU or CN.
    pub fn from_pem(root_pem: &[u8], cert_pem: &[u8], key_pem: &[u8]) -> Result<Self, Error> {
        Self::build(root_pem, cert_pem, key_pem, Valid::Now)
    }

    /// Creates a key and a certificate signed by `ca`. The first manager of a cluster uses this.
    ///
    /// # Errors
    /// See [`RootCa::issue`].
    pub fn self_issue(ca: &RootCa, who: &Identity, validity: Duration) -> Result<Self, Error> {
        let request = CertificateRequest::generate()?;
        let cert = ca.issue(request.csr_pem(), who, validity, SystemTime::now())?;
        request.finish(ca.cert_pem(), &cert)
    }

    /// Returns a certificate for the same identity and key, which `ca` signs as if the time was `issued_at`.
    ///
    /// # Errors
    /// See [`RootCa::issue`] and [`Self::from_pem`].
    pub fn reissue(
        &self,
        ca: &RootCa,
        validity: Duration,
        issued_at: SystemTime,
    ) -> Result<Self, Error> {
        let request = CertificateRequest::for_key_of(self)?;
        let cert = ca.issue(request.csr_pem(), &self.identity, validity, issued_at)?;
        request.finish(&self.root_pem, &cert)
    }

    /// Returns the credentials with the spare certificate in `dir`, if there is one for this node and key. It may not be
    /// valid now.
    pub fn spare(&self, dir: &Path) -> Option<Self> {
        let cert = files::read_spare(dir)?;
        let spare = Self::build(&self.root_pem, &cert, &self.key_pem, Valid::AtAnyTime).ok()?;
        (spare.identity.node_id == self.identity.node_id).then_some(spare)
    }

    /// Saves the certificate in `dir` as the spare one. The node uses it when its own is not valid.
    ///
    /// # Errors
    /// [`Error::File`]
    pub fn save_as_spare(&self, dir: &Path) -> Result<(), Error> {
        files::save_spare(&self.cert_pem, dir)
    }

    /// Returns the same certificate and key with another root, which must have signed the
    /// certificate too.
    ///
    /// # Errors
    /// See [`Self::from_pem`].
    pub fn with_root(&self, root_pem: &[u8]) -> Result<Self, Error> {
        Self::from_pem(root_pem, &self.cert_pem, &self.key_pem)
    }

    /// Returns the identity in the certificate.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the exact bytes of the root bundle.
    pub fn root_pem(&self) -> &Bytes {
        &self.root_pem
    }

    /// Returns the node's certificate, followed by the intermediates.
    pub fn cert_pem(&self) -> &Bytes {
        &self.cert_pem
    }

    /// Returns the time from which the certificate is valid.
    pub fn valid_from(&self) -> SystemTime {
        self.valid_from
    }

    /// Returns the time at which the certificate expires.
    pub fn expires_at(&self) -> SystemTime {
        self.expires_at
    }

    /// Whether the certificate is valid at this time.
    pub fn is_valid_at(&self, time: SystemTime) -> bool {
        (self.valid_from..=self.expires_at).contains(&time)
    }

    /// Returns the time from which the root certificate is valid. A clock that shows an earlier time is wrong.
    pub fn root_valid_from(&self) -> SystemTime {
        let begins = self
            .roots
            .iter()
            .filter_map(validity)
            .map(|period| period.start);
        begins.min().unwrap_or(self.valid_from)
    }

    /// Returns the information that a node reports about its certificate: its root bundle, and the
    /// subject and public key of its issuer in DER.
    pub fn tls_info(&self) -> v1::NodeTlsInfo {
        v1::NodeTlsInfo {
            trust_root: self.root_pem.clone(),
            cert_issuer_subject: self.issuer.subject.clone(),
            cert_issuer_public_key: self.issuer.public_key.clone(),
        }
    }

    /// Returns the unencrypted private key.
    pub(crate) fn key_pem(&self) -> &[u8] {
        &self.key_pem
    }

    /// Returns the chain and key in the form for rustls.
    pub(crate) fn certified_key(&self) -> &CertifiedKey {
        &self.key
    }

    /// Builds TLS configurations that trust other roots besides the node's own.
    pub(crate) fn trusting(
        &self,
        others: &[CertificateDer<'static>],
    ) -> Result<(Arc<ServerConfig>, Arc<ClientConfig>), Error> {
        let roots = config::roots(&[&self.roots, others].concat())?;
        Ok((
            config::server(roots.clone(), self.key.clone())?,
            config::client(roots, Some(self.key.clone()))?,
        ))
    }

    pub(crate) fn server_config(&self) -> &Arc<ServerConfig> {
        &self.server
    }

    pub(crate) fn client_config(&self) -> &Arc<ClientConfig> {
        &self.client
    }

    fn build(
        root_pem: &[u8],
        cert_pem: &[u8],
        key_pem: &[u8],
        valid: Valid,
    ) -> Result<Self, Error> {
        let root = RootCa::from_pem(root_pem, None)?;
        let root_certs = certificates("root certificate", root_pem)?;
        let chain = certificates(WHAT, cert_pem)?;
        let (_, leaf) =
            X509Certificate::from_der(&chain[0]).map_err(|error| Error::unusable(WHAT, error))?;
        let validity = leaf.validity();
        let (valid_from, expires_at) = (
            system_time(validity.not_before)?,
            system_time(validity.not_after)?,
        );

        let roots = config::roots(&root_certs)?;
        let now = match valid {
            Valid::Now => SystemTime::now(),
            Valid::AtAnyTime => nearest_valid_time(&chain),
        };
        config::verify_chain(&chain, &roots, now)
            .map_err(|error| Error::unusable(WHAT, explain(error)))?;
        let identity = Identity::from_der(&chain[0])?;
        let issuer = issuer(&leaf, chain[1..].iter().chain(&root_certs))?;
        drop(leaf);
        let key = CertifiedKey::from_der(chain, private_key(key_pem)?, &provider())
            .map_err(|error| Error::unusable("node key", error))?;
        Ok(Self {
            root_pem: root.cert_pem().clone(),
            cert_pem: Bytes::copy_from_slice(cert_pem),
            key_pem: Bytes::copy_from_slice(key_pem),
            identity,
            issuer,
            valid_from,
            expires_at,
            server: config::server(roots.clone(), key.clone())?,
            client: config::client(roots, Some(key.clone()))?,
            key,
            roots: root_certs,
        })
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("identity", &self.identity)
            .field("expires_at", &self.expires_at)
            .finish_non_exhaustive()
    }
}

fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, Error> {
    if pem.len() > MAX_PEM_BYTES {
        return Err(Error::unusable("node key", "it is larger than 1 MiB"));
    }
    PrivateKeyDer::from_pem_slice(pem).map_err(|error| {
        Error::unusable(
            "node key",
            format!("it has no unencrypted PEM private key: {error}"),
        )
    })
}

/// Finds the certificate among `candidates` that signed `leaf`.
fn issuer<'a>(
    leaf: &X509Certificate<'_>,
    mut candidates: impl Iterator<Item = &'a CertificateDer<'static>>,
) -> Result<Issuer, Error> {
    candidates
        .find_map(|candidate| {
            let (_, candidate) = X509Certificate::from_der(candidate).ok()?;
            let signed = candidate.subject().as_raw() == leaf.issuer().as_raw()
                && leaf.verify_signature(Some(candidate.public_key())).is_ok();
            signed.then(|| Issuer {
                subject: Bytes::copy_from_slice(candidate.subject().as_raw()),
                public_key: Bytes::copy_from_slice(candidate.public_key().raw),
            })
        })
        .ok_or_else(|| Error::unusable(WHAT, "its issuer is not in the chain"))
}

/// Returns the time in which a certificate is valid.
fn validity(cert: &CertificateDer<'_>) -> Option<Range<SystemTime>> {
    let (_, cert) = X509Certificate::from_der(cert).ok()?;
    let validity = cert.validity();
    Some(system_time(validity.not_before).ok()?..system_time(validity.not_after).ok()?)
}

/// Returns the time nearest to the present at which all certificates of a chain are valid.
pub(crate) fn nearest_valid_time(chain: &[CertificateDer<'_>]) -> SystemTime {
    let periods = chain.iter().filter_map(validity);
    periods.fold(SystemTime::now(), |time, period| {
        time.max(period.start).min(period.end)
    })
}

fn system_time(time: ASN1Time) -> Result<SystemTime, Error> {
    u64::try_from(time.timestamp())
        .ok()
        .and_then(|seconds| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)))
        .ok_or_else(|| Error::unusable(WHAT, "its validity begins or ends before 1970"))
}

fn explain(error: rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(error) => format!("it {}", config::explain(&error)),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests;
