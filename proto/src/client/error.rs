//! Errors of requests to a coordinator.

use std::path::Path;

use fleetune_loopback::names_loopback;
use thiserror::Error;
use tonic::{Code, Status};

use super::host_and_port;
use super::unreachable::{
    is_other_account, is_other_protocol, is_tls_failure, is_transport, why_unreachable,
};
use crate::ConvertError;

/// Category of an error, for scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorCode {
    /// No coordinator answers in time.
    Unavailable,
    /// The job, agent or blob does not exist.
    NotFound,
    /// The request is invalid.
    Invalid,
    /// The request is valid but not possible in the current state.
    Refused,
    /// The caller is unknown or lacks the permission.
    Denied,
    /// A limit was reached.
    Exhausted,
    /// The bytes do not match their hash.
    Corrupt,
    /// A local file operation failed.
    Io,
    /// An internal error of the client or the coordinator.
    Internal,
}

impl ErrorCode {
    /// Returns the name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unavailable => "unavailable",
            Self::NotFound => "not_found",
            Self::Invalid => "invalid",
            Self::Refused => "refused",
            Self::Denied => "denied",
            Self::Exhausted => "exhausted",
            Self::Corrupt => "corrupt",
            Self::Io => "io",
            Self::Internal => "internal",
        }
    }
}

/// Error of a request, with a hint for the user.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{message}")]
pub struct ClientError {
    pub code: ErrorCode,
    pub message: String,
    /// Suggested action.
    pub hint: Option<String>,
}

impl ClientError {
    pub(super) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None }
    }

    pub(super) fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    pub(super) fn io(path: &Path, error: &std::io::Error) -> Self {
        Self::new(ErrorCode::Io, format!("{}: {error}", path.display()))
    }

    /// Returns the error for an address without a coordinator.
    fn no_coordinator(address: &str, status: &Status) -> Self {
        let why = why_unreachable(status).unwrap_or_default();
        let message = |what: &str| format!("{what} at {address}: {why}");
        if is_other_account(status) {
            return Self::new(ErrorCode::Denied, message("you have no login for the server")).with_hint(
                "if it is a colleague's coordinator, ask them to run `fleetune token create --user NAME`, and \
                 run the line that it prints; for one of your own, choose another port, as in `fleetune up \
                 --listen 127.0.0.1:7171`, and set FLEETUNE_COORDINATOR to it",
            );
        }
        if is_tls_failure(status) {
            let error =
                Self::new(ErrorCode::Unavailable, message("no secure connection to the server"));
            return match names_loopback(host_and_port(address)) {
                true => error.with_hint("if that is your own `fleetune up`, run `fleetune logout`"),
                false => error,
            };
        }
        let error = Self::new(ErrorCode::Unavailable, message("no coordinator answers"));
        if address.starts_with("http://") && is_other_protocol(status) {
            return error.with_hint("leave out http:// if the coordinator is on another machine");
        }
        error.with_hint(match address.starts_with("https://") {
            true => "is its coordinator running? if the fleet has moved, run `fleetune login` with the new address",
            false => "is a coordinator running there? start one with `fleetune up`",
        })
    }

    pub(super) fn from_status(status: &Status, address: &str) -> Self {
        let code = match status.code() {
            Code::Unavailable | Code::DeadlineExceeded => ErrorCode::Unavailable,
            Code::NotFound => ErrorCode::NotFound,
            Code::InvalidArgument | Code::OutOfRange => ErrorCode::Invalid,
            Code::FailedPrecondition | Code::Aborted | Code::AlreadyExists => ErrorCode::Refused,
            Code::PermissionDenied | Code::Unauthenticated => ErrorCode::Denied,
            Code::ResourceExhausted => ErrorCode::Exhausted,
            Code::DataLoss => ErrorCode::Corrupt,
            _ => ErrorCode::Internal,
        };
        if status.code() == Code::Unimplemented {
            return Self::new(code, format!("{address} does not know this request"))
                .with_hint("is that port a fleetune coordinator of the same version?");
        }
        if is_transport(status) {
            return Self::no_coordinator(address, status);
        }
        Self::new(code, status.message())
    }
}

impl From<ConvertError> for ClientError {
    fn from(error: ConvertError) -> Self {
        Self::new(ErrorCode::Internal, format!("the coordinator's answer: {error}"))
            .with_hint("is the coordinator of the same version?")
    }
}

/// Returns whether a retry of the request may succeed.
pub(super) fn is_transient(status: &Status) -> bool {
    is_transport(status) || matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}
