//! The cryptography of TLS.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

/// Returns the crypto provider for the connections of users, and for those that clients make to other servers.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange; see docs/internals/libraries.md"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
