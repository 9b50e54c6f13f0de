//! Storage of the keys of an encrypted log.

use skep_security::{DataKeys, NodeKey};

use crate::Error;

/// Stores the keys of a log durably. A log is worthless without its key, so every method returns
/// only when its effect is on disk.
pub trait Keyring: Send + Sync {
    /// Returns the keys. Creates them if there are none yet.
    fn keys(&self) -> Result<DataKeys, Error>;

    /// Whether a new key was requested.
    fn needs_rotation(&self) -> bool;

    /// Creates a pending key, unless there is one, and clears the request for it.
    fn begin_rotation(&self) -> Result<DataKeys, Error>;

    /// Makes the pending key the current one.
    fn finish_rotation(&self) -> Result<(), Error>;
}

impl Keyring for NodeKey {
    fn keys(&self) -> Result<DataKeys, Error> {
        Ok(self.data_keys()?)
    }

    fn needs_rotation(&self) -> bool {
        NodeKey::needs_rotation(self)
    }

    fn begin_rotation(&self) -> Result<DataKeys, Error> {
        Ok(NodeKey::begin_rotation(self)?)
    }

    fn finish_rotation(&self) -> Result<(), Error> {
        Ok(NodeKey::finish_rotation(self)?)
    }
}
