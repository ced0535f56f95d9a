//! Errors in the hub's shape: `{"error": TEXT}`, and the text again as a header, because HEAD has
//! no body.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use fleetune_scheduler::repos::{Commit, RepoError};
use serde_json::json;
use tonic::{Code, Status};

use crate::error::Error;

/// Header with the commit that a reply is about.
pub(super) const COMMIT: HeaderName = HeaderName::from_static("x-repo-commit");
const CODE: HeaderName = HeaderName::from_static("x-error-code");
const MESSAGE: HeaderName = HeaderName::from_static("x-error-message");

/// Maximum length of a message before it is escaped. It can quote a request.
const MESSAGE_CHARS_MAX: usize = 500;

const UNKNOWN_REPO: &str = "RepoNotFound";

/// Error of a request to a route of the hub.
#[derive(Clone, Debug)]
pub(crate) struct HubApiError {
    status: StatusCode,
    message: String,
    headers: Vec<(HeaderName, String)>,
}

impl HubApiError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), headers: Vec::new() }
    }

    /// Returns the error for a file or folder that a commit lacks. Clients cache it.
    pub(super) fn no_entry(commit: &Commit, path: &str) -> Self {
        let message = format!("the commit {} has no `{path}`", commit.sha);
        let error = Self::new(StatusCode::NOT_FOUND, message);
        error.with(CODE, "EntryNotFound").with(COMMIT, commit.sha.to_string())
    }

    /// Returns whether the error says that the repository does not exist.
    pub(super) fn is_unknown_repo(&self) -> bool {
        self.headers.iter().any(|(name, code)| *name == CODE && code == UNKNOWN_REPO)
    }

    pub(super) fn with(mut self, name: HeaderName, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }
}

impl From<Error> for HubApiError {
    fn from(error: Error) -> Self {
        let (status, header) = match &error {
            Error::Unauthenticated(_) => {
                (StatusCode::UNAUTHORIZED, Some((header::WWW_AUTHENTICATE, "Bearer")))
            }
            // Clients show a 403 without this code as a problem of the connection.
            Error::Denied(_) => (StatusCode::FORBIDDEN, Some((CODE, "GatedRepo"))),
            Error::Refused(_) => (StatusCode::NOT_FOUND, Some((CODE, UNKNOWN_REPO))),
            Error::Invalid(_) => (StatusCode::BAD_REQUEST, None),
            Error::Busy => (StatusCode::TOO_MANY_REQUESTS, Some((header::RETRY_AFTER, "1"))),
            Error::Propose(_) | Error::Stopping | Error::Unavailable(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, Some((header::RETRY_AFTER, "5")))
            }
            _ => (StatusCode::INTERNAL_SERVER_ERROR, None),
        };
        let error = Self::new(status, Status::from(error).message());
        header.into_iter().fold(error, |error, (name, value)| error.with(name, value))
    }
}

impl From<RepoError> for HubApiError {
    fn from(error: RepoError) -> Self {
        let not_found = |code, message| Self::new(StatusCode::NOT_FOUND, message).with(CODE, code);
        match error {
            RepoError::NoRepo(message) => not_found(UNKNOWN_REPO, message),
            RepoError::NoRevision(message) => not_found("RevisionNotFound", message),
            RepoError::Private(message) => Error::Denied(message).into(),
        }
    }
}

impl IntoResponse for HubApiError {
    fn into_response(self) -> Response {
        let message = printable(&self.message);
        let pairs = self.headers.into_iter().chain([(MESSAGE, message.clone())]);
        let valid = |(name, value)| Some((name, HeaderValue::try_from(value).ok()?));
        let headers: HeaderMap = pairs.filter_map(valid).collect();
        // The gate writes refusals of access to the audit log.
        let code = match self.status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Code::PermissionDenied,
            _ => Code::Unknown,
        };
        let audited = Extension(Status::new(code, self.message));
        (self.status, headers, audited, Json(json!({"error": message}))).into_response()
    }
}

/// Returns a text in printable ASCII, which fits a header and is safe in a client's terminal.
fn printable(text: &str) -> String {
    let mut printable = String::new();
    for (count, letter) in text.chars().enumerate() {
        match letter {
            _ if count == MESSAGE_CHARS_MAX => return printable + "...",
            ' '..='~' => printable.push(letter),
            _ => printable.extend(letter.escape_default()),
        }
    }
    printable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_one_short_line_of_ascii() {
        assert_eq!(printable("`a\"\r\nb: \u{1b}é`"), r#"`a"\r\nb: \u{1b}\u{e9}`"#);
        assert_eq!(printable(&"x".repeat(9000)).len(), MESSAGE_CHARS_MAX + 3);
    }
}
