//! Replies with the bytes of a file.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse, Response};
use fleetune_shared::BlobHash;
use tokio::sync::Semaphore;
use tokio_stream::StreamExt;

use super::card::Described;
use super::error::{COMMIT, HubApiError};
use super::range::Part;
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Maximum number of downloads at once. Each buffers a few chunks.
pub const DOWNLOADS_MAX: usize = 256;
/// Time that a download waits for another to end. Clients wait 10 s for a reply.
pub const TURN_WAIT: Duration = Duration::from_secs(4);

/// Downloads under way.
#[derive(Clone)]
pub(super) struct Downloads {
    coordinator: Arc<Coordinator>,
    turns: Arc<Semaphore>,
}

impl Downloads {
    pub(super) fn new(coordinator: Arc<Coordinator>) -> Self {
        Self { coordinator, turns: Arc::new(Semaphore::new(DOWNLOADS_MAX)) }
    }

    /// Answers GET or HEAD for a file of a commit.
    pub(super) async fn reply(
        &self,
        Described { commit, texts, .. }: &Described,
        path: &str,
        method: &Method,
        request: &HeaderMap,
    ) -> Result<Response, HubApiError> {
        let file = commit.file(path).ok_or_else(|| HubApiError::no_entry(commit, path))?;
        let (size, etag) = (file.bytes.0, format!("\"{}\"", file.blob));
        let text = |name| request.get(name).and_then(|value| value.to_str().ok());
        let is_cached = text(header::IF_NONE_MATCH).is_some_and(|tags| tags.contains(&etag));
        // The name may have moved since the client got the first part.
        let is_same = text(header::IF_RANGE).is_none_or(|tag| tag == etag);
        let asked = text(header::RANGE).filter(|_| is_same && method == Method::GET);
        let identity = [
            (header::ETAG, etag),
            (COMMIT, commit.sha.to_string()),
            (header::CACHE_CONTROL, "private, no-cache".into()),
        ];
        if is_cached {
            return Ok((StatusCode::NOT_MODIFIED, identity).into_response());
        }
        let (status, range, place) = match asked.map_or(Part::Whole, |it| Part::of(it, size)) {
            Part::Whole => (StatusCode::OK, 0..size, None),
            Part::Bytes(range) => {
                let place = format!("bytes {}-{}/{size}", range.start, range.end - 1);
                (StatusCode::PARTIAL_CONTENT, range, Some((header::CONTENT_RANGE, place)))
            }
            Part::Unsatisfiable => {
                let message = format!("the range is outside of the {size} bytes of `{path}`");
                let error = HubApiError::new(StatusCode::RANGE_NOT_SATISFIABLE, message);
                return Err(error.with(header::CONTENT_RANGE, format!("bytes */{size}")));
            }
        };
        let content = [
            (header::CONTENT_LENGTH, (range.end - range.start).to_string()),
            (header::ACCEPT_RANGES, "bytes".into()),
            // No browser shows a user's file as a page of this origin.
            (header::CONTENT_TYPE, "application/octet-stream".into()),
            (header::CONTENT_DISPOSITION, "attachment".into()),
        ];
        let body = match texts.get(path) {
            _ if method != Method::GET => Body::empty(),
            Some(text) => text.as_bytes()[range.start as usize..range.end as usize].to_vec().into(),
            None => self.body(file.blob, range).await?,
        };
        Ok((status, identity, content, AppendHeaders(place), body).into_response())
    }

    /// Streams verified chunks. A chunk that is damaged on all members breaks the reply off.
    pub(super) async fn body(&self, blob: BlobHash, range: Range<u64>) -> Result<Body, Error> {
        let turn = tokio::time::timeout(TURN_WAIT, Arc::clone(&self.turns).acquire_owned()).await;
        let turn = turn.ok().and_then(Result::ok).ok_or(Error::Busy)?;
        let part = (range.start, range.end - range.start);
        let chunks = self.coordinator.read_blob(blob, part, turn).await?;
        Ok(Body::from_stream(chunks.map(|chunk| chunk.map(|chunk| chunk.bytes))))
    }
}
