//! The average speeds of finished jobs, which releases up to 0.8.0 stored.
//!
//! They are dropped: the key `speeds` of a snapshot, and `speed` of an agent and of a report's decision.
//! From 0.6.0 on, the same runs are stored as timings. Older averages do not become timings, because
//! coordinators whose snapshots end at different entries would then have different states.

use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::state::log::entry::Consequences;

/// Reads a release's decision about a report.
pub(super) fn without_speed<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Consequences>, D::Error> {
    let Some(mut keys) = Option::<Map<String, Value>>::deserialize(from)? else { return Ok(None) };
    keys.shift_remove("speed");
    serde_json::from_value(Value::Object(keys)).map(Some).map_err(Error::custom)
}
