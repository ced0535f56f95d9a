//! An answer as an HTTP response: one JSON value, or server-sent events.
//!
//! A response keeps its places in the queue until it is written, and events become text only when
//! the connection asks for more. Clients that do not read therefore hold a limited amount of memory.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use serde_json::Value;
use tokio::sync::OwnedSemaphorePermit;
use tokio_stream::Stream;

use super::{Answer, shapes};
use crate::error::{ApiError, blocking};
use crate::request::{Route, StreamOptions};

/// Size from which on waiting events are left for the next part of the body.
const PART_BYTES: usize = 16 << 10;

/// Returns the response: at once for a stream, and otherwise when the answer is complete.
pub(crate) async fn respond(
    mut answer: Answer,
    places: OwnedSemaphorePermit,
) -> Result<Response, ApiError> {
    if let Some(options) = answer.frame.format.stream {
        let headers =
            [(CONTENT_TYPE, "text/event-stream; charset=utf-8"), (CACHE_CONTROL, "no-cache")];
        let stream = EventStream::new(answer, options, places);
        return Ok((headers, Body::from_stream(stream)).into_response());
    }
    while !answer.is_complete() {
        poll_fn(|context| answer.poll_event(context)).await?;
    }
    // Log-probabilities of long answers are megabytes of JSON.
    let json =
        blocking(move || Ok(Json { text: answer.whole()?.to_string(), _places: places })).await?;
    Ok(([(CONTENT_TYPE, "application/json")], Bytes::from_owner(json)).into_response())
}

struct Json {
    text: String,
    _places: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Json {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

struct EventStream {
    /// `None` after the last event.
    running: Option<(Answer, OwnedSemaphorePermit)>,
    part: Part,
}

/// Events that were not sent yet.
struct Part {
    text: String,
    options: StreamOptions,
    /// Choices whose first chunk was written.
    begun: Vec<bool>,
}

impl EventStream {
    fn new(answer: Answer, options: StreamOptions, places: OwnedSemaphorePermit) -> Self {
        let mut part =
            Part { text: String::new(), options, begun: vec![false; answer.choices.len()] };
        if answer.frame.format.route == Route::ChatCompletions {
            (0..answer.choices.len()).for_each(|i| part.add_chunk(&answer, i, shapes::opening(i)));
        }
        Self { running: Some((answer, places)), part }
    }
}

impl Part {
    fn add(&mut self, data: &Value) {
        self.text.extend(["data: ", &data.to_string(), "\n\n"]);
    }

    fn add_chunk(&mut self, answer: &Answer, index: usize, choice: Value) {
        let mut chunk = answer.with_choices(vec![choice]);
        if self.options.include_usage == Some(true) {
            let always = self.options.continuous_usage_stats == Some(true);
            chunk["usage"] = always.then(|| answer.usage()).into();
        }
        let is_first = !std::mem::replace(&mut self.begun[index], true);
        if is_first && answer.frame.format.return_token_ids {
            let owner = match answer.frame.format.route {
                Route::Completions => &mut chunk["choices"][0],
                Route::ChatCompletions => &mut chunk,
            };
            let prompt = &answer.frame.plan.prompts[answer.choices[index].prompt];
            owner["prompt_token_ids"] = prompt.ids.as_slice().into();
        }
        self.add(&chunk);
    }

    /// Adds the chunks of the next event, and the end of the stream after the last one.
    fn poll_event(
        &mut self,
        answer: &mut Answer,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), ApiError>> {
        let index = ready!(answer.poll_event(context))?;
        let piece = std::mem::take(&mut answer.choices[index].piece);
        for choice in shapes::chunks(index, piece, answer.frame.setting())? {
            self.add_chunk(answer, index, choice);
        }
        if answer.is_complete() {
            if self.options.include_usage == Some(true) {
                let mut chunk = answer.with_choices(Vec::new());
                chunk["usage"] = answer.usage();
                self.add(&chunk);
            }
            self.text.push_str("data: [DONE]\n\n");
        }
        Poll::Ready(Ok(()))
    }
}

impl Stream for EventStream {
    type Item = Result<Bytes, Infallible>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { running, part } = self.get_mut();
        while let Some((answer, _)) = running.as_mut().filter(|_| part.text.len() < PART_BYTES) {
            match part.poll_event(answer, context) {
                Poll::Pending if part.text.is_empty() => return Poll::Pending,
                Poll::Pending => break,
                Poll::Ready(Ok(())) if !answer.is_complete() => {}
                Poll::Ready(Ok(())) => *running = None,
                Poll::Ready(Err(error)) => {
                    answer.frame.metrics.count_error(error.code());
                    part.add(&error.to_json());
                    *running = None;
                }
            }
        }
        let text = std::mem::take(&mut part.text);
        Poll::Ready((!text.is_empty()).then(|| Ok(text.into())))
    }
}
