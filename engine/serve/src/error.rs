//! Errors in OpenAI's shape: `{"error": {"message", "type", "param", "code"}}`.

use std::fmt::Display;
use std::path::Path;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use fleetune_model::EngineError;
use fleetune_model::generate::errors::without_training_advice;
use fleetune_spec::BasicError;
pub(crate) use fleetune_spec::abridge::quoted;
use fleetune_spec::stored_responses::Unresolved;
use serde_json::{Value, json};

/// Error that a client receives.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    status: StatusCode,
    /// Text, because some clients cannot read a number here.
    code: &'static str,
    message: String,
    /// Field of the request that is at fault.
    param: Option<&'static str>,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Display) -> Self {
        Self { status, code, message: without_base64(&message.to_string()), param: None }
    }

    pub(crate) fn param(self, param: &'static str) -> Self {
        Self { param: Some(param), ..self }
    }

    /// A field has a wrong value.
    pub(crate) fn invalid(param: &'static str, message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid_value", message).param(param)
    }

    /// A field asks for something that this server does not do.
    pub(crate) fn unsupported(param: &'static str, what: &str, instead: &str) -> Self {
        let why = format!("{what} is not supported; {instead}");
        Self::new(StatusCode::BAD_REQUEST, "unsupported_parameter", why).param(param)
    }

    /// The schema in a field gives no grammar.
    pub(crate) fn unenforceable(param: &'static str, why: &str) -> Self {
        Self::invalid(param, format!("a JSON Schema cannot be enforced: {why}"))
    }

    /// A prompt does not fit the context.
    pub(crate) fn too_long(param: &'static str, message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "context_length_exceeded", message).param(param)
    }

    pub(crate) fn unresolved(why: Unresolved) -> Self {
        let (status, code, param) = why.status_code_param();
        Self::new(status.try_into().unwrap_or(StatusCode::BAD_REQUEST), code, why).param(param)
    }

    pub(crate) fn too_large(bytes_max: usize) -> Self {
        let why = format!("the body has more than {} MiB; send less", bytes_max >> 20);
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "request_too_large", why)
    }

    /// `model` names nothing. `why` says what is missing, or what to do.
    pub fn model_not_found(name: &str, why: impl Display) -> Self {
        let message = format!("the model {} does not exist: {why}", quoted(name));
        Self::new(StatusCode::NOT_FOUND, "model_not_found", message).param("model")
    }

    /// `model` names an adapter that cannot be used with this base.
    pub fn invalid_adapter(why: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid_adapter", why).param("model")
    }

    /// Something that the answer needs cannot be reached now.
    pub fn unavailable(why: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", why)
    }

    pub(crate) fn adapter_gone() -> Self {
        let why = "its files were removed while it was loaded";
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "adapter_gone", why)
    }

    pub(crate) fn shutting_down() -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "shutting_down", "the server is shutting down")
    }

    pub(crate) fn internal(why: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal_error", why)
    }

    /// Blames `param` if the engine blames its input, and otherwise the server.
    pub(crate) fn of_engine(param: &'static str, error: impl Into<EngineError>) -> Self {
        match error.into() {
            EngineError::Basic(BasicError::Input(why)) => Self::invalid(param, why),
            other => Self::internal(without_training_advice(&other)),
        }
    }

    /// An answer failed in the decoder. Only a grammar can be the client's fault there.
    pub(crate) fn of_pass(error: EngineError) -> Self {
        if !matches!(error, EngineError::Basic(BasicError::Input(_))) {
            tracing::error!("an answer failed: {}", without_training_advice(&error));
        }
        Self { param: None, ..Self::of_engine("", error) }
    }

    /// Replaces a path in the message by a name. Clients learn nothing about the server's disk.
    pub(crate) fn naming(mut self, path: &Path, name: &str) -> Self {
        let path = path.display().to_string();
        for after in ["/", ":"] {
            let name = format!("{name}{after}");
            self.message =
                self.message.replace(&format!("{}{after}", path.trim_end_matches('/')), &name);
        }
        self
    }

    /// Puts a subject before the message.
    pub(crate) fn about(self, subject: &str) -> Self {
        Self { message: format!("{subject}: {}", self.message), ..self }
    }

    pub(crate) fn to_json(&self) -> Value {
        let kind = match self.status {
            StatusCode::UNAUTHORIZED => "authentication_error",
            StatusCode::TOO_MANY_REQUESTS => "rate_limit_error",
            status if status.is_server_error() => "server_error",
            _ => "invalid_request_error",
        };
        json!({"error": {"message": self.message, "type": kind, "param": self.param, "code": self.code}})
    }

    pub(crate) fn code(&self) -> &'static str {
        self.code
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = (self.status, Json(self.to_json())).into_response();
        let (name, value) = match self.status {
            StatusCode::UNAUTHORIZED => (header::WWW_AUTHENTICATE, "Bearer"),
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                (header::RETRY_AFTER, "1")
            }
            _ => return response,
        };
        response.headers_mut().insert(name, HeaderValue::from_static(value));
        response
    }
}

/// Removes the content of the `data:` URLs that a message quotes.
fn without_base64(message: &str) -> String {
    const MARK: &str = ";base64,";
    let is_digit = |letter: char| letter.is_ascii_alphanumeric() || "+/=".contains(letter);
    let mut parts = message.split(MARK);
    let mut kept = parts.next().unwrap_or_default().to_owned();
    parts.for_each(|part| kept.extend([MARK, part.trim_start_matches(is_digit)]));
    kept
}

/// Runs work that computes or reads files on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    // Each thread has a stack and a heap, which count towards the limit of memory.
    static THREADS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(4);
    let turn = THREADS.acquire().await.map_err(ApiError::internal)?;
    let work = move || {
        let _turn = turn;
        work()
    };
    tokio::task::spawn_blocking(work).await.map_err(ApiError::internal)?
}
