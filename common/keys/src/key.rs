//! Keys of Ed25519.

use std::{fmt, sync::Arc};

use rustls::{
    crypto::ring,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer},
    sign::{CertifiedKey, SigningKey},
};

/// The bytes before a private key in PKCS #8, and before a public key in its `SubjectPublicKeyInfo` (RFC 8410).
const PRIVATE_START: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const PUBLIC_START: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// A private key.
#[derive(Clone, PartialEq, Eq)]
pub struct Key(pub [u8; 32]);

/// A public key. It is displayed as the start of its hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PublicKey(pub [u8; 32]);

#[allow(clippy::expect_used)] // Any 32 bytes are a key, and a system without randomness cannot run TLS at all.
impl Key {
    /// Returns a new key.
    pub fn generate() -> Self {
        let mut seed = [0; 32];
        let filled = crate::provider().secure_random.fill(&mut seed);
        filled.expect("the system has random numbers");
        Self(seed)
    }

    /// Returns its public half.
    pub fn public(&self) -> PublicKey {
        let signer = self.signer();
        let public = signer.public_key().and_then(|info| PublicKey::of(&info));
        public.expect("a key of Ed25519 has a public half")
    }

    fn signer(&self) -> Arc<dyn SigningKey> {
        let der = PrivatePkcs8KeyDer::from([PRIVATE_START, &self.0].concat());
        ring::sign::any_eddsa_type(&der).expect("any 32 bytes are a key")
    }

    pub(crate) fn for_tls(&self) -> Arc<CertifiedKey> {
        let info = CertificateDer::from([PUBLIC_START, &self.public().0].concat());
        Arc::new(CertifiedKey::new(vec![info], self.signer()))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").finish_non_exhaustive()
    }
}

impl PublicKey {
    /// Reads the bytes that a record has.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Reads what a peer has shown in its handshake.
    pub(crate) fn of(info: &[u8]) -> Option<Self> {
        Self::from_bytes(info.strip_prefix(PUBLIC_START)?)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut start = self.0.iter().take(8);
        start.try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
