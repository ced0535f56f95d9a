//! Bookings of whole GPUs.

use axum::Json;
use fleetune_shared::booking::BookingPhase;
use serde_json::json;

use super::{JsonReply, Visit};
use crate::requests::bookings;

/// Number of ended bookings in a reply.
const ENDED_SHOWN: usize = 50;

pub(super) async fn list(visit: Visit) -> JsonReply {
    let mut open = visit.read(|views| bookings::list(views, true)).await?;
    let mut ended = open.split_off(open.partition_point(|it| it.phase != BookingPhase::Ended));
    ended.truncate(ENDED_SHOWN);
    Ok(Json(json!({"bookings": open, "ended": ended})))
}
