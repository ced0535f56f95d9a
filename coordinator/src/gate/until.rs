//! Replies that end with the leader that sends them. Their clients continue at the next one.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use axum::http::Method;
use axum::response::Response;
use http_body::{Frame, SizeHint};
use tonic::Status;

use super::protocol::{Ending, Protocol};
use crate::error::Error;
use crate::raft::ProposeError;

/// Returns the error for a request whose leader is lost before its reply.
pub(super) fn unanswered(method: &Method) -> ProposeError {
    // A change may have reached the log.
    if method.is_safe() { ProposeError::NotLeader } else { ProposeError::Unknown }
}

/// Returns the reply of `handle`, or `unanswered` if `gone` is ready first. A body that has to wait
/// when `gone` is ready ends with that error.
pub(super) async fn until(
    gone: impl Future<Output = Error> + Send + 'static,
    protocol: Protocol,
    unanswered: ProposeError,
    handle: impl Future<Output = Response>,
) -> Response {
    let mut gone = Box::pin(gone);
    let response = tokio::select! {
        biased;
        response = handle => response,
        _ = &mut gone => return protocol.error(unanswered.into()),
    };
    response.map(|body| Body::new(Until { body: Some(body), gone, ending: Ending::of(protocol) }))
}

struct Until<F> {
    /// `None` after the leader is gone.
    body: Option<Body>,
    gone: Pin<Box<F>>,
    ending: Ending,
}

impl<F: Future<Output = Error>> http_body::Body for Until<F> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let error = match Pin::new(body).poll_frame(context) {
            // The connection to the leader broke. A client would not retry after a reset stream.
            Poll::Ready(Some(Err(_))) => ProposeError::NotLeader.into(),
            Poll::Pending => ready!(self.gone.as_mut().poll(context)),
            frame => return frame,
        };
        self.body = None;
        Poll::Ready(Some(self.ending.last_frame(Status::from(error))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}
