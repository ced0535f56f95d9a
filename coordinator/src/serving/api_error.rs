//! Errors in OpenAI's shape: `{"error": {"message", "type", "param", "code"}}`.

use std::fmt;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use fleetune_scheduler::serving::NameError;
use fleetune_shared::abridge::quoted;
use fleetune_shared::stored_responses::Unresolved;
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::error::Error;

/// Error of a request to `/v1`.
#[derive(Debug)]
pub(crate) struct ApiError {
    status: StatusCode,
    code: &'static str,
    param: Option<&'static str>,
    message: String,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, param: None, message: message.into() }
    }

    /// Returns the error of a request that may succeed when a server is ready.
    pub(super) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "server_unavailable", message)
    }

    /// Returns the error of a request that exceeds the quota.
    pub(super) fn queue_full() -> Self {
        let message = "too many requests are open; send this one again when others have ended";
        Self::new(StatusCode::TOO_MANY_REQUESTS, "queue_full", message)
    }

    /// Returns the error of a name that stands for no model. It repeats nothing but the client's own text,
    /// so a private job still looks like a missing one.
    pub(super) fn model_not_found(name: &str, why: impl fmt::Display) -> Self {
        Self { message: format!("{}: {why}", quoted(name)), ..NameError::Unknown.into() }
    }

    /// Names the field of the request that is at fault.
    pub(super) fn about(self, param: &'static str) -> Self {
        Self { param: Some(param), ..self }
    }

    pub(super) fn json(&self) -> Value {
        let kind = match self.status {
            StatusCode::UNAUTHORIZED => "authentication_error",
            StatusCode::FORBIDDEN => "permission_error",
            StatusCode::TOO_MANY_REQUESTS => "rate_limit_error",
            status if status.is_server_error() => "server_error",
            _ => "invalid_request_error",
        };
        let Self { message, param, code, .. } = self;
        json!({"error": {"message": message, "type": kind, "param": param, "code": code}})
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        let (status, code) = match &error {
            Error::Unauthenticated(_) => (StatusCode::UNAUTHORIZED, "invalid_api_key"),
            Error::Denied(_) => (StatusCode::FORBIDDEN, "permission_denied"),
            Error::Busy => (StatusCode::TOO_MANY_REQUESTS, "rate_limit_exceeded"),
            Error::Propose(_) | Error::DiskFull(_) | Error::Stopping | Error::Unavailable(_) => {
                return Self::unavailable(error.to_string());
            }
            _ => (StatusCode::INTERNAL_SERVER_ERROR, "internal_error"),
        };
        Self::new(status, code, Status::from(error).message())
    }
}

impl From<NameError> for ApiError {
    fn from(error: NameError) -> Self {
        Self::new(StatusCode::NOT_FOUND, "model_not_found", error.to_string()).about("model")
    }
}

impl From<Unresolved> for ApiError {
    fn from(why: Unresolved) -> Self {
        let (status, code, param) = why.status_code_param();
        let status = status.try_into().unwrap_or(StatusCode::BAD_REQUEST);
        Self::new(status, code, why.to_string()).about(param)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        // The gate writes this to the audit log, where only refusals of access stand out.
        let code = match self.status {
            StatusCode::UNAUTHORIZED => Code::Unauthenticated,
            StatusCode::FORBIDDEN => Code::PermissionDenied,
            _ => Code::Unknown,
        };
        let audited = Extension(Status::new(code, self.message.as_str()));
        with_retry_after((self.status, audited, Json(self.json())).into_response())
    }
}

/// Tells the client of a reply with the status 429 or 503 when to try again.
pub(super) fn with_retry_after(mut response: Response) -> Response {
    let seconds = match response.status() {
        StatusCode::TOO_MANY_REQUESTS => "1",
        StatusCode::SERVICE_UNAVAILABLE => "5",
        _ => return response,
    };
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static(seconds));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_model_is_named_briefly_and_on_one_line() {
        let message = |name: &str| ApiError::model_not_found(name, NameError::Unknown).message;
        assert_eq!(message("gpt\n\u{1b}4"), format!("`gpt  4`: {}", NameError::Unknown));
        assert!(message(&"é".repeat(5000)).starts_with(&format!("`{}…`: ", "é".repeat(80))));
    }
}
