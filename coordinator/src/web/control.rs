//! JSON requests that stop, resume and annotate a job, and that stop a sweep or a pipeline.

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{JobId, Submission, Weights};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::new_job::submit_all;
use super::{JsonReply, Visit, from_body};
use crate::error::Error;
use crate::requests::submission::request_id_of;
use crate::requests::{control, group_stops};

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stop {
    keep: Option<Weights>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Resume {
    /// ID of the request; a retry with the same one creates no second job.
    request: Option<String>,
}

/// Reads the options of a request. An empty body has none.
fn options<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, Error> {
    if body.is_empty() {
        return Ok(T::default());
    }
    from_body(body)
}

pub(super) async fn stop(visit: Visit, Path(id): Path<u64>, body: Bytes) -> JsonReply {
    let Stop { keep } = options(&body)?;
    control::stop(&visit.coordinator, &visit.caller, JobId(id), keep).await?;
    Ok(Json(json!({"stopped": id})))
}

pub(super) async fn stop_sweep(visit: Visit, Path(name): Path<String>) -> JsonReply {
    group_stops::stop(&visit.coordinator, &visit.caller, GroupKind::Sweep, &name).await?;
    Ok(Json(json!({"stopped": name})))
}

pub(super) async fn stop_pipeline(visit: Visit, Path(name): Path<String>) -> JsonReply {
    group_stops::stop(&visit.coordinator, &visit.caller, GroupKind::Pipeline, &name).await?;
    Ok(Json(json!({"stopped": name})))
}

pub(super) async fn resume(visit: Visit, Path(id): Path<u64>, body: Bytes) -> JsonReply {
    let Resume { request } = options(&body)?;
    let request = request.map_or_else(|| Ok(visit.caller.request_id()), request_id_of)?;
    let submission = Submission::Resume { from: JobId(id), spec: None, priority: None };
    let (ids, warnings) = submit_all(&visit, request, submission).await?;
    Ok(Json(json!({"id": ids.first(), "warnings": warnings})))
}

pub(super) async fn annotate(visit: Visit, Path(id): Path<u64>, body: Bytes) -> JsonReply {
    control::annotate(&visit.coordinator, &visit.caller, JobId(id), options(&body)?).await?;
    Ok(Json(
        visit.coordinator.state(|state| json!(state.job(JobId(id)).map(|job| &job.annotation))),
    ))
}
