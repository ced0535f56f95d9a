//! Replies that end with the leader that sends them. Their clients continue at the next one.

use std::task::Poll;

use axum::http::Method;
use axum::response::Response;

use super::cut::cut_short;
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
    response.map(|body| {
        cut_short(body, Ending::of(protocol), move |frame, context| match frame {
            // The connection to the leader broke. A client would not retry after a reset stream.
            Poll::Ready(Some(Err(_))) => Err(Error::from(ProposeError::NotLeader).into()),
            Poll::Pending => match gone.as_mut().poll(context) {
                Poll::Ready(error) => Err(error.into()),
                Poll::Pending => Ok(()),
            },
            _ => Ok(()),
        })
    })
}
