//! Errors of the control API, and their gRPC codes.
//!
//! Clients of Docker Swarm match some of the texts, so those must not change.

use skep_model::{resource, validate};
use skep_store::Kind;
use tonic::{Code, Status};

/// The reason why a call of the control API failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// The request is invalid, independent of the state of the cluster.
    #[error("{0}")]
    InvalidArgument(String),
    /// The object does not exist.
    #[error("{0}")]
    NotFound(String),
    /// An object with this name exists already.
    #[error("{0}")]
    AlreadyExists(String),
    /// The caller may not do this, whatever the state of the cluster is.
    #[error("{0}")]
    PermissionDenied(String),
    /// The current state of the cluster does not allow the request.
    #[error("{0}")]
    FailedPrecondition(String),
    /// The feature is not implemented.
    #[error("{0}")]
    Unimplemented(String),
    /// The stored data is invalid.
    #[error("{0}")]
    Internal(String),
    /// An error for which SwarmKit uses the code `Unknown`.
    #[error("{0}")]
    Plain(String),
    /// The transaction failed. Clients receive the code `Unknown` and the text of the store.
    #[error(transparent)]
    Store(#[from] skep_store::Error),
}

impl ApiError {
    pub(super) fn invalid(text: impl Into<String>) -> Self {
        Self::InvalidArgument(text.into())
    }

    /// A required ID, version or spec is missing.
    pub(crate) fn missing() -> Self {
        Self::invalid("invalid argument")
    }

    pub(super) fn not_found(kind: Kind, id: &str) -> Self {
        Self::NotFound(format!("{} {id} not found", kind.as_str()))
    }

    pub(super) fn unimplemented(text: impl Into<String>) -> Self {
        Self::Unimplemented(text.into())
    }

    fn code(&self) -> Code {
        match self {
            Self::InvalidArgument(_) => Code::InvalidArgument,
            Self::NotFound(_) => Code::NotFound,
            Self::AlreadyExists(_) => Code::AlreadyExists,
            Self::PermissionDenied(_) => Code::PermissionDenied,
            Self::FailedPrecondition(_) => Code::FailedPrecondition,
            Self::Unimplemented(_) => Code::Unimplemented,
            Self::Internal(_) => Code::Internal,
            Self::Plain(_) | Self::Store(_) => Code::Unknown,
        }
    }
}

impl From<validate::Error> for ApiError {
    fn from(error: validate::Error) -> Self {
        match error {
            validate::Error::Invalid(text) => Self::InvalidArgument(text),
            validate::Error::PermissionDenied(text) => Self::PermissionDenied(text),
            validate::Error::Unimplemented(text) => Self::Unimplemented(text),
            validate::Error::Plain(text) => Self::Plain(text),
        }
    }
}

impl From<resource::Error> for ApiError {
    fn from(error: resource::Error) -> Self {
        Self::FailedPrecondition(error.to_string())
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_has_its_code_and_keeps_its_text() {
        let check = |error: ApiError, code, text: &str| {
            let status = Status::from(error);
            assert_eq!((status.code(), status.message()), (code, text));
        };
        check(
            ApiError::missing(),
            Code::InvalidArgument,
            "invalid argument",
        );
        check(
            ApiError::not_found(Kind::Node, "n1"),
            Code::NotFound,
            "node n1 not found",
        );
        check(
            ApiError::AlreadyExists("a".into()),
            Code::AlreadyExists,
            "a",
        );
        check(
            ApiError::FailedPrecondition("f".into()),
            Code::FailedPrecondition,
            "f",
        );
        check(
            ApiError::PermissionDenied("d".into()),
            Code::PermissionDenied,
            "d",
        );
        check(ApiError::unimplemented("u"), Code::Unimplemented, "u");
        check(ApiError::Internal("i".into()), Code::Internal, "i");
        check(ApiError::Plain("p".into()), Code::Unknown, "p");
        check(
            skep_store::Error::OutOfSequence.into(),
            Code::Unknown,
            "update out of sequence",
        );
        check(
            skep_store::Error::LostLeadership.into(),
            Code::Unknown,
            "raft: failed to process the request: node lost leader status",
        );
    }
}
