//! Metadata of `ListServices` with which a caller gets only the services that it does not know yet.
//!
//! Managers of SwarmKit, and those that restrict the caller, send all services and no [`LEFT_OUT`].

use tonic::metadata::MetadataMap;

use crate::v1::Meta;

/// The key in a request. Its value is the newest version that the caller knows.
pub const VERSION: &str = "skep-known-version";

/// The key in a response that lacks the services up to that version. Its value is their [`checksum`].
pub const LEFT_OUT: &str = "skep-left-out";

/// Reads [`VERSION`].
pub fn version(request: &MetadataMap) -> Option<u64> {
    number(request, VERSION)
}

/// Reads [`LEFT_OUT`].
pub fn left_out(response: &MetadataMap) -> Option<u64> {
    number(response, LEFT_OUT)
}

fn number(metadata: &MetadataMap, key: &str) -> Option<u64> {
    metadata.get(key)?.to_str().ok()?.parse().ok()
}

/// Returns a number that tells a caller whether the objects that were left out are exactly those that it has.
pub fn checksum<'a>(objects: impl IntoIterator<Item = &'a Meta>) -> u64 {
    let hashes = objects.into_iter().map(|meta| {
        let time = meta.updated_at.unwrap_or_default();
        let parts = [meta.version().index, time.seconds as u64, time.nanos as u64];
        twox_hash::XxHash3_128::oneshot(parts.map(u64::to_le_bytes).as_flattened()) as u64
    });
    hashes.fold(0, u64::wrapping_add)
}
