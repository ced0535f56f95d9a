//! Bodies that end with the permission of their request.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use http_body::{Frame, SizeHint};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::Passage;
use crate::gate::protocol::Ending;

/// Interval at which a silent stream checks its permission. Others check it before every frame.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Returns a body that passes no frame after the caller has lost a permission that it used.
pub(super) fn guard(body: Body, passage: &Arc<Passage>, ending: Ending) -> Body {
    let mut checks = interval_at(Instant::now() + CHECK_EVERY, CHECK_EVERY);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (passage, checked) = (Arc::clone(passage), passage.access_changes);
    Body::new(Guarded { body: Some(body), passage, ending, checked, checks })
}

struct Guarded {
    /// `None` after the permission has ended.
    body: Option<Body>,
    passage: Arc<Passage>,
    ending: Ending,
    /// Number of changes of access at the last check.
    checked: u64,
    checks: Interval,
}

impl http_body::Body for Guarded {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        // The check follows the frame, so it also sees a change from just before the frame was made.
        let frame = Pin::new(body).poll_frame(context);
        while this.checks.poll_tick(context).is_ready() {}
        let Err(status) = this.passage.check_again(&mut this.checked) else { return frame };
        this.body = None;
        Poll::Ready(Some(this.ending.last_frame(status)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}
