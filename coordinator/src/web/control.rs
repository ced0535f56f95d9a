//! JSON requests that stop, resume and annotate a job.

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::{Extension, Json};
use fleetune_shared::{JobId, Submission, Weights};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::new_job::submit_all;
use super::{Web, WebError};
use crate::error::Error;
use crate::requests::submission::request_id_of;
use crate::requests::{Caller, control};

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
    serde_json::from_slice(body).map_err(|error| Error::Invalid(format!("the body: {error}")))
}

pub(super) async fn stop(
    State(web): State<Web>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<u64>,
    body: Bytes,
) -> Result<Json<Value>, WebError> {
    let Stop { keep } = options(&body)?;
    control::stop(&web.coordinator, &caller, JobId(id), keep).await?;
    Ok(Json(json!({"stopped": id})))
}

pub(super) async fn resume(
    State(web): State<Web>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<u64>,
    body: Bytes,
) -> Result<Json<Value>, WebError> {
    let Resume { request } = options(&body)?;
    let request = request.map_or_else(|| Ok(caller.request_id()), request_id_of)?;
    let submission = Submission::Resume { from: JobId(id), spec: None, priority: None };
    let (ids, warnings) = submit_all(&web, &caller, request, submission).await?;
    Ok(Json(json!({"id": ids.first(), "warnings": warnings})))
}

pub(super) async fn annotate(
    State(web): State<Web>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<u64>,
    body: Bytes,
) -> Result<Json<Value>, WebError> {
    control::annotate(&web.coordinator, &caller, JobId(id), options(&body)?).await?;
    Ok(Json(web.coordinator.state(|state| json!(state.job(JobId(id)).map(|job| &job.annotation)))))
}
