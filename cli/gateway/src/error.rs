//! Errors of requests.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use fleetune_proto::{ClientError, ErrorCode};
use serde_json::json;

use crate::driver::{DriverError, message_with_hint};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Error with its HTTP status. The SDK repeats a request after 408, 409, 429 and 5xx.
#[derive(Clone, Debug)]
pub(crate) struct Error {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl Error {
    pub(crate) fn new(status: StatusCode, message: impl ToString) -> Self {
        Self { status, message: message.to_string() }
    }

    pub(crate) fn refused(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn not_found(message: impl ToString) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn unsupported(what: &str, advice: &str) -> Self {
        Self::refused(format!("Fleetune does not support {what}; {advice}"))
    }

    /// Prefixes the message with a part of the request, such as a row.
    pub(crate) fn at(self, place: &str) -> Self {
        Self::new(self.status, format!("{place}: {}", self.message))
    }
}

impl From<DriverError> for Error {
    fn from(error: DriverError) -> Self {
        Self::refused(error)
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        let status = match error.code {
            ErrorCode::NotFound => StatusCode::NOT_FOUND,
            ErrorCode::Denied => StatusCode::FORBIDDEN,
            ErrorCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::new(status, message_with_hint(error))
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (self.status, Json(json!({"detail": self.message}))).into_response()
    }
}
