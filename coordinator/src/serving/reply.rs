//! HTTP replies with the answers of servers.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use fleetune_proto::v1;
use fleetune_shared::stored_responses::Recorder;
use http_body::Frame;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::api_error::{ApiError, with_retry_after};
use super::quota::Permit;
use super::suspects::Sent;
use crate::tunnel::{Answer, Begun, Unanswered};

/// Interval of the comments in a stream, whose connection would be closed after a minute of silence.
const COMMENT_EVERY: Duration = Duration::from_secs(20);

/// Returns the reply with an answer. Its headers never come from an agent.
pub(super) fn reply(
    answer: Begun,
    permit: Arc<Permit>,
    sent: Sent,
    mut recorder: Option<Recorder<Vec<u8>>>,
) -> Response {
    let Begun { head: v1::Head { status, is_stream }, first, rest } = answer;
    let status = u16::try_from(status).ok().filter(|status| matches!(status, 200 | 400..600));
    let status = status.and_then(|it| it.try_into().ok()).unwrap_or(StatusCode::BAD_GATEWAY);
    let kind = if is_stream { "text/event-stream" } else { "application/json" };
    let body = match rest {
        None => {
            if let Some(recorder) = &mut recorder {
                recorder.push(&first);
            }
            Bytes::from_owner(Part { data: first, _permit: permit }).into()
        }
        rest => {
            let (first, is_between_events) = (Some(first), false);
            let mut comments = interval_at(Instant::now() + COMMENT_EVERY, COMMENT_EVERY);
            comments.set_missed_tick_behavior(MissedTickBehavior::Delay);
            Body::new(AnswerBody {
                first,
                rest,
                is_stream,
                is_between_events,
                comments,
                permit,
                sent,
                recorder,
            })
        }
    };
    let headers = [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "no-store")];
    with_retry_after((status, headers, body).into_response())
}

/// Part of a body, which counts for the quota until the connection has sent it.
struct Part {
    data: Vec<u8>,
    _permit: Arc<Permit>,
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Body that ends with an error event if its answer breaks off between events, and else fails.
struct AnswerBody {
    first: Option<Vec<u8>>,
    /// `None` after the end.
    rest: Option<Answer>,
    is_stream: bool,
    is_between_events: bool,
    comments: Interval,
    permit: Arc<Permit>,
    sent: Sent,
    recorder: Option<Recorder<Vec<u8>>>,
}

impl http_body::Body for AnswerBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let part = match (self.first.take(), &mut self.rest) {
            (_, None) => Ok(None),
            (None, Some(answer)) => match answer.poll_part(context) {
                Poll::Ready(part) => part,
                Poll::Pending if self.is_between_events => {
                    ready!(self.comments.poll_tick(context));
                    Ok(Some(b":\n\n".to_vec()))
                }
                Poll::Pending => return Poll::Pending,
            },
            (first, _) => Ok(first),
        };
        if !matches!(part, Ok(Some(_))) {
            self.rest = None;
        }
        let part = part.map_err(|why| match why {
            Unanswered::Failed(why) => why,
            Unanswered::Lost => {
                self.sent.lose();
                "the server was lost or had to leave its GPU; send the request again".into()
            }
        });
        let data = match part {
            Ok(None) => return Poll::Ready(None),
            Ok(Some(data)) => data,
            Err(why) if self.is_between_events => {
                format!("data: {}\n\n", ApiError::unavailable(why).json()).into_bytes()
            }
            Err(why) => return Poll::Ready(Some(Err(io::Error::other(why)))),
        };
        if let Some(recorder) = &mut self.recorder {
            recorder.push(&data);
        }
        self.is_between_events = self.is_stream && data.ends_with(b"\n\n");
        let part = Part { data, _permit: Arc::clone(&self.permit) };
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(part)))))
    }
}
