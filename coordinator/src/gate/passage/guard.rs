//! Bodies that end with the permission of their request.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::Passage;
use crate::gate::cut::cut_short;
use crate::gate::protocol::Ending;

/// Interval at which a silent stream checks its permission. Others check it before every frame.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Returns a body that passes no frame after the caller has lost a permission that it used.
pub(super) fn guard(body: Body, passage: &Arc<Passage>, ending: Ending) -> Body {
    let mut checks = interval_at(Instant::now() + CHECK_EVERY, CHECK_EVERY);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let passage = Arc::clone(passage);
    let mut changes_checked = passage.access_changes;
    // The check follows the frame, so it also sees a change from just before the frame was made.
    cut_short(body, ending, move |_, context| {
        while checks.poll_tick(context).is_ready() {}
        passage.check_again(&mut changes_checked)
    })
}
