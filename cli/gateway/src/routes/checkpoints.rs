//! Snapshots and named checkpoints.

use axum::Json;
use axum::extract::Path;
use fleetune_shared::{JobId, LoopView, SavedCheckpoint, SavedKind, SavedPath};
use futures::{FutureExt, TryFutureExt};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

use super::body::Parsed;
use super::service::{JsonResult, Service, Shared};
use crate::error::{Error, Result};
use crate::results::Output;
use crate::samplers::snapshot_sampler_id;

#[derive(Deserialize)]
pub(super) struct SaveRequest {
    model_id: String,
    seq_id: u64,
    #[serde(rename = "path")]
    name: Option<String>,
    ttl_seconds: Option<u64>,
    #[serde(default)]
    overwrite: bool,
    /// `snapshot` or `inflight`.
    kind: Option<String>,
    age_encryption_recipients: Option<Vec<String>>,
    user_metadata: Option<serde_json::Map<String, Value>>,
}

impl SaveRequest {
    fn path(&self, job: JobId, kind: SavedKind) -> Result<SavedPath> {
        if self.age_encryption_recipients.as_ref().is_some_and(|all| !all.is_empty()) {
            let advice = "download weights with `fleetune adapters pull tinker://… --out DIR`";
            return Err(Error::unsupported("`age_encryption_recipients`", advice));
        }
        if self.user_metadata.as_ref().is_some_and(|all| !all.is_empty()) {
            let advice = "give it to the training client";
            return Err(Error::unsupported("`user_metadata` of a checkpoint", advice));
        }
        SavedPath::new(job, kind, self.name.as_deref().unwrap_or_default()).map_err(Error::refused)
    }
}

pub(super) async fn save_state(
    service: Shared,
    Parsed(request): Parsed<SaveRequest>,
) -> JsonResult {
    save(&service, &request, SavedKind::Weights)
}

pub(super) async fn save_external(
    service: Shared,
    Parsed(request): Parsed<SaveRequest>,
) -> JsonResult {
    save(&service, &request, SavedKind::ExternalWeights)
}

pub(super) async fn save_for_sampler(
    service: Shared,
    Parsed(request): Parsed<SaveRequest>,
) -> JsonResult {
    if request.name.is_some() {
        return save(&service, &request, SavedKind::SamplerWeights);
    }
    let is_inflight = request.kind.as_deref() == Some("inflight");
    service.start_in_order(&request.model_id, request.seq_id, 0, |job| {
        let model_id = request.model_id.clone();
        let snapshot =
            if is_inflight { job.driver.inflight_snapshot() } else { job.driver.snapshot() };
        Ok(async move {
            let id = snapshot_sampler_id(&model_id, snapshot.await?, is_inflight);
            Ok(Output::Json(json!({"sampling_session_id": id})))
        })
    })
}

fn save(service: &Shared, request: &SaveRequest, kind: SavedKind) -> JsonResult {
    service.start_in_order(&request.model_id, request.seq_id, 0, |job| {
        let path = request.path(job.driver.job(), kind)?;
        let SaveRequest { ttl_seconds, overwrite, .. } = *request;
        // With a snapshot, a sampler of these weights needs no job of its own.
        let saved = if kind == SavedKind::SamplerWeights {
            job.driver.save_with_snapshot(path.clone(), ttl_seconds, overwrite).map_ok(Some).boxed()
        } else {
            job.driver.save(path.clone(), ttl_seconds, overwrite).map_ok(|()| None).boxed()
        };
        Ok(async move {
            if let Some(snapshot) = saved.await? {
                job.named_snapshots.lock().insert(path.to_string(), snapshot);
            }
            Ok(Output::Json(json!({"path": path.to_string()})))
        })
    })
}

/// Parts of a checkpoint's URL.
#[derive(Deserialize)]
pub(super) struct CheckpointUrl {
    run: String,
    kind: String,
    name: String,
}

impl CheckpointUrl {
    pub(super) fn path(&self, service: &Service) -> Result<SavedPath> {
        let kind = self.kind.parse().map_err(Error::refused)?;
        SavedPath::new(job_of(service, &self.run)?, kind, &self.name).map_err(Error::refused)
    }
}

/// Returns the job of a training run, which is named by its number or by a `model_id`.
fn job_of(service: &Service, run: &str) -> Result<JobId> {
    run.parse().or_else(|_| Ok(service.jobs.model(run)?.driver.job()))
}

pub(super) async fn delete(service: Shared, Path(url): Path<CheckpointUrl>) -> JsonResult {
    service.jobs.client.delete_checkpoint(&url.path(&service)?).await?;
    Ok(Json(json!({})))
}

#[derive(Deserialize)]
pub(super) struct TtlRequest {
    ttl_seconds: Option<u64>,
}

pub(super) async fn set_ttl(
    service: Shared,
    Path(url): Path<CheckpointUrl>,
    Parsed(request): Parsed<TtlRequest>,
) -> JsonResult {
    service.jobs.client.expire_checkpoint(&url.path(&service)?, request.ttl_seconds).await?;
    Ok(Json(json!({})))
}

#[derive(Deserialize)]
pub(super) struct InfoRequest {
    tinker_path: String,
}

pub(super) async fn info(service: Shared, Parsed(request): Parsed<InfoRequest>) -> JsonResult {
    let path: SavedPath = request.tinker_path.parse().map_err(Error::refused)?;
    let view = service.jobs.client.loop_job(path.job).await?;
    view.saved(&path).map_err(Error::not_found)?;
    Ok(Json(json!({"base_model": view.base_model, "is_lora": true, "lora_rank": view.rank})))
}

pub(super) async fn run(service: Shared, Path(run): Path<String>) -> JsonResult {
    let (id, client) = (job_of(&service, &run)?, &service.jobs.client);
    let view = client.loop_job(id).await?;
    let submitted_ms = client.job(id).await?.submitted_ms;
    Ok(Json(describe_run(id, &view, submitted_ms)))
}

/// Returns the SDK's `TrainingRun`.
pub(super) fn describe_run(id: JobId, view: &LoopView, submitted_ms: u64) -> Value {
    let last = |kind| {
        let of_kind = view.saves.iter().filter(|saved| saved.path.kind == kind);
        of_kind.max_by_key(|saved| saved.saved_ms).map(|saved| describe(saved, view))
    };
    // The fleet records the times of no other requests.
    let last_request_ms = view.saves.iter().map(|saved| saved.saved_ms).max();
    json!({
        "training_run_id": id.to_string(),
        "base_model": view.base_model,
        "model_owner": view.user,
        "is_lora": true,
        "lora_rank": view.rank,
        "last_request_time": rfc3339(last_request_ms.unwrap_or(submitted_ms)),
        "last_checkpoint": last(SavedKind::Weights),
        "last_sampler_checkpoint": last(SavedKind::SamplerWeights),
        "user_metadata": view.user_metadata,
    })
}

pub(super) async fn list(service: Shared, Path(run): Path<String>) -> JsonResult {
    let view = service.jobs.client.loop_job(job_of(&service, &run)?).await?;
    let checkpoints: Value = view.saves.iter().map(|saved| describe(saved, &view)).collect();
    Ok(Json(json!({"checkpoints": checkpoints})))
}

/// Returns the SDK's `Checkpoint`.
pub(super) fn describe(saved: &SavedCheckpoint, of: &LoopView) -> Value {
    let checkpoint_type = match saved.path.kind {
        SavedKind::Weights => "training",
        SavedKind::SamplerWeights => "sampler",
        SavedKind::ExternalWeights => "external",
    };
    json!({
        "checkpoint_id": format!("{}/{}", saved.path.kind, saved.path.name),
        "checkpoint_type": checkpoint_type,
        "base_model": of.base_model,
        "tinker_path": saved.path.to_string(),
        "size_bytes": saved.artifact.files.iter().map(|file| file.bytes.0).sum::<u64>(),
        "time": rfc3339(saved.saved_ms),
        "expires_at": saved.ttl_ms.map(|ttl_ms| rfc3339(saved.saved_ms.saturating_add(ttl_ms))),
    })
}

/// Formats a Unix time. One after the year 9999 becomes the last that Python can represent.
fn rfc3339(unix_ms: u64) -> String {
    let unix_ms = i64::try_from(unix_ms).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(unix_ms).unwrap_or(Timestamp::MAX).to_string()
}
