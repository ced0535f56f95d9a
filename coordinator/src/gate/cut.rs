//! Bodies that the gate can end early.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes};
use http_body::{Frame, SizeHint};
use tonic::Status;

use super::protocol::Ending;

type Polled = Poll<Option<Result<Frame<Bytes>, axum::Error>>>;

/// Returns a body that shows `check` the result of each poll of `body`. If `check` returns an
/// error, the body ends with that error instead.
pub(super) fn cut_short(
    body: Body,
    ending: Ending,
    check: impl FnMut(&Polled, &mut Context<'_>) -> Result<(), Status> + Send + Unpin + 'static,
) -> Body {
    Body::new(CheckedBody { body: Some(body), ending, check })
}

struct CheckedBody<F> {
    /// `None` after a check has failed.
    body: Option<Body>,
    ending: Ending,
    check: F,
}

impl<F> http_body::Body for CheckedBody<F>
where
    F: FnMut(&Polled, &mut Context<'_>) -> Result<(), Status> + Unpin,
{
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = Pin::new(body).poll_frame(context);
        let Err(status) = (self.check)(&frame, context) else { return frame };
        self.body = None;
        Poll::Ready(Some(self.ending.last_frame(status)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}
