//! The history of an agent as JSON.

use axum::Json;
use axum::extract::{Path, Query};
use fleetune_shared::AgentName;
use fleetune_shared::internal::AgentHistoryQuery;
use serde_json::json;

use super::{JsonReply, Visit};
use crate::error::Error;
use crate::requests::agent_histories::read;

pub(super) async fn history(
    visit: Visit,
    Path(name): Path<String>,
    Query(query): Query<AgentHistoryQuery>,
) -> JsonReply {
    let name = AgentName::try_from(name).map_err(|error| Error::Invalid(error.to_string()))?;
    let query = AgentHistoryQuery { agent: Some(name), ..query };
    let histories = read(&visit.coordinator, &visit.caller, query).await?;
    Ok(Json(json!({"history": histories.first(), "now_ms": visit.coordinator.clock.now_ms()})))
}
