//! The value of the label for a mount of Docker's socket.

use super::values::Value;

/// The socket that a container gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Socket {
    /// The Docker API of its node.
    Full,
    /// The same, without any change.
    ReadOnly,
    /// The file that the host has at this path.
    Host,
}

impl Value for Socket {
    const FORM: &'static str = "one of full, read-only, host";

    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "full" => Ok(Self::Full),
            "read-only" => Ok(Self::ReadOnly),
            "host" => Ok(Self::Host),
            _ => Err(format!("'{text}' is not {}", Self::FORM)),
        }
    }
}
