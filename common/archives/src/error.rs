//! The errors of operations on images.

use std::io::ErrorKind;

/// The reason why an operation on an image failed. The text names the image or the layer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no such image, neither here nor at its registry.
    #[error("no such image: {0}")]
    NotFound(String),
    /// The reference, the credentials or the archive are not valid. Trying again does not help.
    #[error("{0}")]
    Invalid(String),
    /// The registry did not accept the credentials, or none were given.
    #[error("{0}")]
    Denied(String),
    /// The registry could not be reached, or the transfer broke. Trying again may help.
    #[error("{0}")]
    Registry(String),
    /// A container uses the image.
    #[error("{0}")]
    InUse(String),
    /// The disk has too little space.
    #[error("{0}")]
    DiskFull(String),
    /// The disk or the kernel refused an operation.
    #[error("{action}: {source}")]
    Io {
        /// The operation that failed, including the path.
        action: String,
        /// The error of the operating system.
        source: std::io::Error,
    },
}

impl Error {
    /// Returns whether the same call can succeed later without a change of the task.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Registry(_) | Self::DiskFull(_) | Self::Io { .. }
        )
    }
}

impl Error {
    /// Wraps an I/O error. A full disk gets its own variant, because removing images can fix it.
    pub fn io(action: impl Into<String>, source: impl Into<std::io::Error>) -> Self {
        let (action, source) = (action.into(), source.into());
        match source.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                Self::DiskFull(format!("{action}: {source}"))
            }
            _ => Self::Io { action, source },
        }
    }

    /// Prefixes the message with the name of the affected object.
    pub fn of(self, object: impl std::fmt::Display) -> Self {
        self.map(|text| format!("{object}: {text}"))
    }

    /// Adds a remedy or a second reason to the message.
    pub fn and(self, note: impl std::fmt::Display) -> Self {
        self.map(|text| format!("{text}; {note}"))
    }

    fn map(mut self, change: impl FnOnce(&str) -> String) -> Self {
        let (Self::NotFound(text)
        | Self::Invalid(text)
        | Self::Denied(text)
        | Self::Registry(text)
        | Self::InUse(text)
        | Self::DiskFull(text)
        | Self::Io { action: text, .. }) = &mut self;
        *text = change(text);
        self
    }
}

/// Makes an [`Error::Invalid`] from a format string.
#[macro_export]
macro_rules! invalid {
    ($($text:tt)*) => { $crate::Error::Invalid(format!($($text)*)) };
}
pub use crate::invalid;
