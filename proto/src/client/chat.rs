//! Answers from the coordinator's route `/v1/chat/completions`, over the client's own connection.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::time::{Duration, Instant, SystemTime};

use fleetune_shared::retry_after::retry_after;
use serde_json::Value;
use tonic::body::Body;
use tonic::codegen::http::{self, Method, StatusCode, header};
use tonic::codegen::{Body as _, Bytes, Service};

use super::retry::RetryPolicy;
use super::{Client, ClientError, ErrorCode};

pub(super) const CHAT_PATH: &str = "/v1/chat/completions";
/// Time after which a request without a reply is reported as waiting.
const WAITING_AFTER: Duration = Duration::from_secs(2);
/// Time for which a request is repeated while the coordinator asks for that.
const RETRY_FOR: Duration = Duration::from_secs(600);
/// Maximum size of an error, and of one line of a stream.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Progress of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChatEvent<'a> {
    /// Why the answer has not begun.
    Waiting(&'a str),
    /// Next part of the answer.
    Text(&'a str),
}

impl Client {
    /// Sends a chat request in OpenAI's format, which must have `"stream": true`, and returns the
    /// whole answer. Repeats the request for ten minutes while no server is ready.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the stream ends before the answer does.
    pub async fn chat(
        &self,
        request: &Value,
        report: impl FnMut(ChatEvent<'_>),
    ) -> Result<String, ClientError> {
        self.chat_with_reasoning(request, report, |_| {}).await
    }

    /// Sends a request as [`Self::chat`] does, and gives each part of the reasoning to `on_reasoning`.
    ///
    /// # Errors
    /// As [`Self::chat`].
    pub async fn chat_with_reasoning(
        &self,
        request: &Value,
        report: impl FnMut(ChatEvent<'_>),
        mut on_reasoning: impl FnMut(&str),
    ) -> Result<String, ClientError> {
        let on_chunk = |chunk: &Value| {
            if let Some(reasoning) = chunk["choices"][0]["delta"]["reasoning_content"].as_str() {
                on_reasoning(reasoning);
            }
        };
        self.chat_with_chunks(request, report, on_chunk).await
    }

    async fn chat_with_chunks(
        &self,
        request: &Value,
        mut report: impl FnMut(ChatEvent<'_>),
        on_chunk: impl FnMut(&Value),
    ) -> Result<String, ClientError> {
        let begun = Instant::now();
        loop {
            let mut sent = pin!(self.send_http(Method::POST, CHAT_PATH, request.to_string()));
            let response = match tokio::time::timeout(WAITING_AFTER, &mut sent).await {
                Ok(response) => response,
                Err(_) => {
                    report(ChatEvent::Waiting("waiting for a server of the fleet"));
                    sent.await
                }
            };
            let (head, body) = response?.into_parts();
            if head.status.is_success() {
                return read_answer(body, report, on_chunk).await;
            }
            let error = self.read_error(head.status, body).await?;
            let pause = retry_after(&head.headers, SystemTime::now());
            let pause = pause.map(|pause| pause.clamp(Duration::from_secs(1), RETRY_FOR));
            let Some(pause) = pause.filter(|pause| begun.elapsed() + *pause < RETRY_FOR) else {
                return Err(error);
            };
            report(ChatEvent::Waiting(&error.message));
            tokio::time::sleep(pause).await;
        }
    }

    pub(super) async fn send_http(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<http::Response<Body>, ClientError> {
        let mut retry = RetryPolicy::new();
        loop {
            let request = http::Request::builder().method(method.clone()).uri(path);
            let request = request.header(header::CONTENT_TYPE, "application/json");
            let request = request.body(Body::new(body.clone()));
            let request =
                request.map_err(|it| ClientError::new(ErrorCode::Internal, it.to_string()))?;
            match self.transport().call(request).await {
                Ok(response) => return Ok(response),
                Err(status) => retry.wait_for_retry(self, &status).await?,
            }
        }
    }

    pub(super) async fn read_error(
        &self,
        status: StatusCode,
        body: Body,
    ) -> Result<ClientError, ClientError> {
        let text = read_message(body).await?;
        let code = match status.as_u16() {
            400 | 413 => ErrorCode::Invalid,
            401 | 403 => ErrorCode::Denied,
            404 => ErrorCode::NotFound,
            409 => ErrorCode::Refused,
            429 => ErrorCode::Exhausted,
            502..=504 => ErrorCode::Unavailable,
            _ => ErrorCode::Internal,
        };
        let error: Value = serde_json::from_slice(&text).unwrap_or_default();
        Ok(match error["error"]["message"].as_str() {
            Some(message) => ClientError::new(code, message),
            None => ClientError::new(code, format!("{} answered {status}", self.address()))
                .with_hint("is the coordinator of the same version?"),
        })
    }
}

/// Sends a request as [`Client::chat`] does, and gives each chunk of the stream to `on_chunk` before its text
/// is reported.
///
/// # Errors
/// As [`Client::chat`].
pub async fn chat_with_chunks(
    client: &Client,
    request: &Value,
    report: impl FnMut(ChatEvent<'_>),
    on_chunk: impl FnMut(&Value),
) -> Result<String, ClientError> {
    client.chat_with_chunks(request, report, on_chunk).await
}

/// Returns a body that is no stream. A longer one than the limit is cut.
pub(super) async fn read_message(mut body: Body) -> Result<Vec<u8>, ClientError> {
    let mut text = Vec::new();
    while text.len() < MESSAGE_BYTES_MAX
        && let Some(bytes) = read(&mut body).await?
    {
        text.extend(bytes);
    }
    Ok(text)
}

/// Returns the next bytes of a body, or `None` at its end.
async fn read(body: &mut Body) -> Result<Option<Bytes>, ClientError> {
    let frame = poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await.transpose();
    let frame = frame.map_err(|status| broken_off(status.message()))?;
    Ok(frame.and_then(|frame| frame.into_data().ok()))
}

async fn read_answer(
    mut body: Body,
    mut report: impl FnMut(ChatEvent<'_>),
    mut on_chunk: impl FnMut(&Value),
) -> Result<String, ClientError> {
    let (mut unread, mut answer) = (Vec::new(), String::new());
    while let Some(bytes) = read(&mut body).await? {
        unread.extend(bytes);
        while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
            let Some(chunk) = chunk_of(&unread[..end])? else { return Ok(answer) };
            on_chunk(&chunk);
            let text = chunk["choices"][0]["delta"]["content"].as_str().unwrap_or("");
            report(ChatEvent::Text(text));
            answer += text;
            unread.drain(..=end);
        }
        if unread.len() > MESSAGE_BYTES_MAX {
            return Err(broken_off("an event is larger than 1 MiB"));
        }
    }
    Err(broken_off("the stream ended early"))
}

/// Returns the chunk on a line of server-sent events, which is null without data, or `None` at their end.
fn chunk_of(line: &[u8]) -> Result<Option<Value>, ClientError> {
    let data = match line.strip_prefix(b"data:").map(<[u8]>::trim_ascii) {
        None => return Ok(Some(Value::Null)),
        Some(b"[DONE]") => return Ok(None),
        Some(data) => data,
    };
    let event: Value = serde_json::from_slice(data)
        .map_err(|error| broken_off(&format!("an event is not JSON: {error}")))?;
    match event.get("error") {
        Some(error) => Err(broken_off(error["message"].as_str().unwrap_or("no reason given"))),
        None => Ok(Some(event)),
    }
}

fn broken_off(why: &str) -> ClientError {
    ClientError::new(ErrorCode::Unavailable, format!("the answer broke off: {why}"))
        .with_hint("ask again")
}
