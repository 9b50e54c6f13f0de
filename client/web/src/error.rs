//! Errors as the page shows them.

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use http::{HeaderValue, StatusCode, header::CONTENT_TYPE};
use skep_client::Error as ClientError;
use tonic::{Code, Status};

/// An error with its text for the user.
#[derive(Clone, Debug)]
pub struct Error {
    status: StatusCode,
    message: String,
}

impl Error {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { status, message }
    }

    pub fn unknown_call() -> Self {
        Self::new(StatusCode::NOT_FOUND, "There is no such call.")
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    /// Whether the request was refused. Repeating it would not help.
    pub fn is_refusal(&self) -> bool {
        self.status == StatusCode::FORBIDDEN
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        let status = match &error {
            ClientError::Refused(status) => match status.code() {
                Code::NotFound => StatusCode::NOT_FOUND,
                Code::InvalidArgument | Code::FailedPrecondition | Code::AlreadyExists => {
                    StatusCode::UNPROCESSABLE_ENTITY
                }
                Code::PermissionDenied => StatusCode::FORBIDDEN,
                Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
                _ => StatusCode::BAD_GATEWAY,
            },
            ClientError::NotFound { .. } => StatusCode::NOT_FOUND,
            _ => StatusCode::BAD_GATEWAY,
        };
        Self::new(status, error.to_string())
    }
}

impl From<skep_stack::Error> for Error {
    fn from(error: skep_stack::Error) -> Self {
        match error {
            skep_stack::Error::Client(error) => error.into(),
            error => Self::new(StatusCode::UNPROCESSABLE_ENTITY, error.to_string()),
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        ClientError::from(status).into()
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        text(self.status, self.message)
    }
}

/// Creates a response with a text.
pub fn text(status: StatusCode, text: impl Into<Body>) -> Response {
    let mut response = Response::new(text.into());
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}
