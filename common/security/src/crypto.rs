//! The crypto provider and functions for PEM and hashes.
//!
//! The provider is passed explicitly everywhere, so the process needs no global default.

use std::sync::{Arc, LazyLock};

use rustls::{
    SupportedProtocolVersion,
    crypto::{CryptoProvider, ring as provider},
    pki_types::{CertificateDer, pem::PemObject as _},
    version::{TLS12, TLS13},
};

use crate::Error;

/// The accepted TLS versions. Older Docker engines need TLS 1.2. Both sides prefer 1.3.
pub(crate) const VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];

/// The application protocol. Stock gRPC clients refuse a connection without it.
pub(crate) const ALPN: &[u8] = b"h2";

/// HTTP/2 on a connection that carries only Raft's messages. Managers that do not know this name choose [`ALPN`].
pub(crate) const RAFT_ALPN: &[u8] = b"skep-raft";

/// The largest accepted PEM file in bytes. Real ones are much smaller.
pub(crate) const MAX_PEM_BYTES: usize = 1 << 20;

/// Returns the crypto provider (ring). For TLS 1.2 it allows only AEAD cipher suites with forward
/// secrecy.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        use provider::cipher_suite::*;
        #[expect(
            deprecated,
            reason = "ring has no post-quantum key exchange; see docs/internals/libraries.md"
        )]
        let mut ring = provider::default_provider();
        ring.cipher_suites = vec![
            TLS13_AES_256_GCM_SHA384,
            TLS13_AES_128_GCM_SHA256,
            TLS13_CHACHA20_POLY1305_SHA256,
            TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
            TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
            TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
            TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
            TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
            TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        ];
        Arc::new(ring)
    });
    PROVIDER.clone()
}

/// Computes the SHA-256 digest.
pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut digest = [0; 32];
    digest.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    digest
}

/// Formats bytes as lower-case hexadecimal digits.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads all certificates of a PEM bundle. `what` names the bundle in errors.
///
/// # Errors
/// [`Error::Unusable`] if it has no certificate, is larger than 1 MiB, or is not valid PEM.
pub(crate) fn certificates(
    what: &'static str,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, Error> {
    if pem.len() > MAX_PEM_BYTES {
        return Err(Error::unusable(what, "it is larger than 1 MiB"));
    }
    let certificates = CertificateDer::pem_slice_iter(pem)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| Error::unusable(what, format!("it is not valid PEM: {error}")))?;
    if certificates.is_empty() {
        return Err(Error::unusable(what, "it has no PEM certificate"));
    }
    Ok(certificates)
}
