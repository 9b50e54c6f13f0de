//! The errors that clients receive.

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde::Serialize;
use skep_client::Error as ClientError;
use skep_model::reason::Notice;
use tonic::{Code, Status};

use crate::{convert::Invalid, response::json};

/// The error message while the manager of this node is unreachable.
const PREPARING: &str = "This node is not a swarm manager. Manager is being prepared or has trouble connecting \
                         to the cluster.";

/// The answer of a manager that waits for its unlock key.
pub const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker \
                      swarm unlock\" to unlock it.";

/// An answer with an error: a status, and a message for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    status: StatusCode,
    message: String,
}

#[derive(Serialize)]
struct Body<'a> {
    message: &'a str,
}

impl Error {
    /// Creates an error with this status and message.
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { status, message }
    }

    /// Creates an error with status 400, for an invalid request.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Creates an error with status 500. Engines use this status for errors that they do not classify.
    pub fn untyped(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// The answer to unknown paths and methods.
    pub fn no_page() -> Self {
        Self::new(StatusCode::NOT_FOUND, "page not found")
    }

    /// Creates the error for a feature that needs an engine or is not implemented yet.
    pub fn unimplemented(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, message)
    }

    /// The answer while the node has no working manager.
    pub fn preparing() -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, PREPARING)
    }

    /// The status of the answer.
    pub fn status(&self) -> StatusCode {
        self.status
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let message = &self.message;
        json(self.status, &Body { message })
    }
}

impl From<Invalid> for Error {
    fn from(error: Invalid) -> Self {
        Self::invalid(error.to_string())
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        ClientError::from(status).into()
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Unreachable { .. } | ClientError::Disconnected(_) => Self::preparing(),
            ClientError::Refused(status) => refused(&status),
            ClientError::Certificate { .. } | ClientError::Answer(_) => {
                Self::untyped(error.to_string())
            }
            ClientError::NotFound { .. } => Self::new(StatusCode::NOT_FOUND, error.to_string()),
            ClientError::Ambiguous { kind, name, count } => Self::invalid(format!(
                "{kind} {name} is ambiguous ({count} matches found)"
            )),
        }
    }
}

/// Converts a manager's gRPC error as an engine does. The message contains the gRPC code in Go's format.
fn refused(status: &Status) -> Error {
    if Notice::Locked.begins(status.message()) {
        return Error::new(StatusCode::SERVICE_UNAVAILABLE, LOCKED);
    }
    let (name, http) = match status.code() {
        Code::InvalidArgument => ("InvalidArgument", StatusCode::BAD_REQUEST),
        Code::FailedPrecondition => ("FailedPrecondition", StatusCode::BAD_REQUEST),
        Code::OutOfRange => ("OutOfRange", StatusCode::BAD_REQUEST),
        Code::Unauthenticated => ("Unauthenticated", StatusCode::UNAUTHORIZED),
        Code::PermissionDenied => ("PermissionDenied", StatusCode::FORBIDDEN),
        Code::NotFound => ("NotFound", StatusCode::NOT_FOUND),
        Code::AlreadyExists => ("AlreadyExists", StatusCode::CONFLICT),
        Code::Unimplemented => ("Unimplemented", StatusCode::NOT_IMPLEMENTED),
        Code::Unavailable => ("Unavailable", StatusCode::SERVICE_UNAVAILABLE),
        Code::Cancelled => ("Canceled", StatusCode::INTERNAL_SERVER_ERROR),
        Code::DeadlineExceeded => ("DeadlineExceeded", StatusCode::INTERNAL_SERVER_ERROR),
        Code::Aborted => ("Aborted", StatusCode::INTERNAL_SERVER_ERROR),
        Code::ResourceExhausted => ("ResourceExhausted", StatusCode::INTERNAL_SERVER_ERROR),
        Code::DataLoss => ("DataLoss", StatusCode::INTERNAL_SERVER_ERROR),
        Code::Internal => ("Internal", StatusCode::INTERNAL_SERVER_ERROR),
        Code::Ok | Code::Unknown => ("Unknown", StatusCode::INTERNAL_SERVER_ERROR),
    };
    let message = status.message();
    Error::new(http, format!("rpc error: code = {name} desc = {message}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_the_status_and_the_text_of_an_engine() {
        let stale = Error::from(Status::unknown("update out of sequence"));
        assert_eq!(stale.status(), 500);
        assert_eq!(
            stale.to_string(),
            "rpc error: code = Unknown desc = update out of sequence"
        );
        assert_eq!(Error::from(Status::already_exists("")).status(), 409);
        assert_eq!(Error::from(Status::failed_precondition("")).status(), 400);
        let locked = Status::failed_precondition(
            "Swarm is encrypted and needs to be unlocked before it can be used. Please use \
             \"swarmctl cluster unlock\" to unlock it.",
        );
        assert_eq!(Error::from(locked).to_string(), LOCKED);
    }

    #[test]
    fn a_lookup_fails_with_the_texts_of_an_engine() {
        let (kind, name) = ("service", "x".to_owned());
        let unknown = ClientError::NotFound {
            kind,
            name: name.clone(),
        };
        assert_eq!(Error::from(unknown).to_string(), "service x not found");
        let count = 2;
        let ambiguous = Error::from(ClientError::Ambiguous { kind, name, count });
        assert_eq!(ambiguous.status(), 400);
        assert_eq!(
            ambiguous.to_string(),
            "service x is ambiguous (2 matches found)"
        );
    }
}
