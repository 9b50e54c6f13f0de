//! The two ways in which a server has Skep.

/// The way in which Skep is installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Package,
    Programs,
}

impl Method {
    /// Returns the path at which swarmd is installed.
    pub fn program(self) -> &'static str {
        match self {
            Self::Package => "/usr/bin/swarmd",
            Self::Programs => "/usr/local/bin/swarmd",
        }
    }
}
