//! Private decoders, made accessible for fuzzing. This module is not a stable interface.

use crate::{UnlockKey, external_ca, node_key};

/// Decodes the key file of a node and encodes it again.
pub fn key_file(file: &[u8], unlock: Option<&UnlockKey>) {
    node_key::decode(file, unlock);
}

/// Decodes the answer of an external CA.
pub fn cfssl_answer(body: &[u8]) {
    let _ = external_ca::certificate_of(body);
}
