//! Formats of certificates and keys, and their conversion.

use bytes::Bytes;
use pkcs8::der::{Any, Decode as _, Encode as _};
use rustls::pki_types::PrivateKeyDer;
use x509_parser::certificate::X509Certificate;

use super::{WHAT, cross_sign::tlv};
use crate::{Error, crypto::certificates};

/// Converts certificates to the PEM format that the cluster stores. Each has a header line, base64
/// in lines of 64 characters, and a footer line, all with a line feed. Digests cover these bytes,
/// so certificates from users are converted once.
///
/// # Errors
/// If it is not PEM, or contains no certificate.
pub fn canonical_pem(pem: &[u8]) -> Result<Bytes, Error> {
    let certs = certificates(WHAT, pem)?;
    let pem: String = certs
        .into_iter()
        .map(|cert| pem_of("CERTIFICATE", cert.to_vec()))
        .collect();
    Ok(pem.into())
}

pub(crate) fn pem_of(label: &str, der: Vec<u8>) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new(label, der), config)
}

/// Converts a key from PKCS#1 or SEC 1, which `openssl` writes by default, to PKCS#8. The
/// certificate of the key determines its type.
pub(super) fn pkcs8_of(
    key: PrivateKeyDer<'static>,
    cert: &X509Certificate<'_>,
) -> Result<PrivateKeyDer<'static>, Error> {
    if matches!(key, PrivateKeyDer::Pkcs8(_)) {
        return Ok(key);
    }
    let unusable = |error| Error::unusable(WHAT, error);
    let public_key = Vec::<Any>::from_der(cert.public_key().raw).map_err(unusable)?;
    let algorithm = public_key
        .first()
        .ok_or_else(|| Error::unusable(WHAT, "it has no key"))?
        .to_der()
        .map_err(unusable)?;
    let version = tlv(0x02, &[0]);
    let wrapped = tlv(0x04, key.secret_der());
    let der = tlv(0x30, &[version, algorithm, wrapped].concat());
    Ok(PrivateKeyDer::Pkcs8(der.into()))
}
