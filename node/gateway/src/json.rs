//! JSON as Go's `encoding/json` reads and writes it.
//!
//! Clients of the Docker API rely on properties that serde's derived code does not have:
//!
//! - Field names are case-insensitive. docker-py sends `{"replicated": {}}` for `Replicated`.
//! - `null` means absent, in every place.
//! - If a field comes twice, the last one counts. Unknown fields are ignored.
//! - A value of the wrong type is an error that names the path and the Go type.
//!
//! So the types of this API implement [`Read`], and the macro `object!` declares them. Reading goes through
//! the parser of `serde_json` without an intermediate tree, so unknown parts of a body cost no memory.

mod object;
mod read;
mod values;

use crate::convert::Invalid;

pub(crate) use object::object;
pub use object::{Object, omit};
pub use read::{Context, Read, Scalar};
pub use values::{Base64, Hidden, Ratio};

/// The maximum number of entries in a list or a map. An entry can take a hundred times as much memory as its JSON.
/// Without this limit, a body of a few megabytes could take gigabytes.
pub const MAX_ENTRIES: usize = 16_384;

/// Reads the body of a request. An empty body gives the default value, as engines do.
///
/// # Errors
/// Fails if the body is not JSON, if a value has the wrong type, or if something follows the JSON value. Only the
/// messages for syntax differ from an engine's.
pub fn from_slice<T: Read>(body: &[u8]) -> Result<T, Invalid> {
    read::from_slice(body)
}
