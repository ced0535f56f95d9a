//! The history of an agent as JSON.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::{Path, Query};
use fleetune_shared::agent_history::AgentHistoryQuery;
use fleetune_shared::{AgentName, JobId};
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
    let incidents = histories.iter().flat_map(|history| &history.incidents);
    let jobs: BTreeSet<JobId> = incidents.flat_map(|it| &it.jobs).copied().collect();
    let readable: Vec<JobId> = visit
        .read(move |views| jobs.into_iter().filter(|id| views.can_read(*id)).collect())
        .await?;
    let now_ms = visit.coordinator.clock.now_ms();
    Ok(Json(json!({"history": histories.first(), "readable_jobs": readable, "now_ms": now_ms})))
}
