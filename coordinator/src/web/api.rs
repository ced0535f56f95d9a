//! JSON requests of the page.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, Query};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use fleetune_card::README;
use fleetune_scheduler::compare::baselines::baseline_jobs;
use fleetune_scheduler::compare::measures_last_weights;
use fleetune_scheduler::ends::live::live_end_ms;
use fleetune_scheduler::groups::{ended_evaluations, pipeline_of};
use fleetune_scheduler::state::workers::agents_of_workers;
use fleetune_scheduler::sweep::extension::least_extension;
use fleetune_scheduler::sweep::idle_warning;
use fleetune_scheduler::view::Evaluated;
use fleetune_shared::ending::Status;
use fleetune_shared::inputs::written_recipe;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::sweep_control::SweepAdjustment;
use fleetune_shared::view::{AgentView, JobFilter, JobPhase, JobSummary};
use fleetune_shared::view_query::{GroupFilter, GroupKind, GroupPosition, Importances};
use fleetune_shared::{
    ArtifactKind, JobId, PipelineView, Role, StagePhase, StageView, StepMetrics, SweepChange,
    SweepView, Weights,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio_stream::StreamExt;

use super::curves::{POINTS_MAX, Zoom, curves};
use super::{JsonReply, Visit, WebError};
use crate::cluster;
use crate::error::Error;
use crate::journal::LogLine;
use crate::requests::comparison::{Contents, with_settings};
use crate::requests::{
    Caller, Identity, Views, bookings, control, model_card, sweep_control, sweeps,
};

/// Maximum number of waiting jobs in the overview.
const QUEUE_SHOWN: u32 = 200;
/// Maximum number of failed jobs in the overview.
const FAILED_SHOWN: u32 = 10;
/// Maximum number of running pipelines in the overview.
const PIPELINES_SHOWN: u32 = 10;
/// Number of log lines that a page begins with.
const LOG_LINES: usize = 300;

/// Returns the name and role of the visitor.
pub(super) fn visitor(caller: &Caller) -> Value {
    let (name, role) = match caller.identity() {
        Identity::User { name, role } => (name.to_string(), *role),
        _ => (String::new(), Role::Admin),
    };
    json!({"name": name, "role": role.to_string()})
}

/// Returns the state of the fleet for its page.
pub(super) fn overview(views: &Views<'_>) -> Result<Value, Error> {
    let page = |phases: &[JobPhase], limit| {
        let filter = JobFilter { phases: phases.to_vec(), limit, ..JobFilter::default() };
        views.page(&filter)
    };
    let running = page(&[JobPhase::Running, JobPhase::Assigned], None);
    let queue = views.queue(QUEUE_SHOWN);
    let failed = page(&[JobPhase::Failed], Some(FAILED_SHOWN));
    let now_ms = views.coordinator.clock.now_ms();
    let agent = |agent: AgentView| {
        let unavailable = agent.offer.availability.reason(now_ms);
        let mut value = json!(agent);
        value["unavailable"] = json!(unavailable);
        value["status"] = json!(agent.status().as_str());
        value["takes_jobs"] = json!(agent.takes_jobs());
        value["has_problem"] = json!(agent.has_problem());
        value
    };
    let filter = GroupFilter { unfinished: true, limit: Some(PIPELINES_SHOWN), after: None };
    let pipelines = views.pipelines(&filter)?.map(|it| with_access(views, &it));
    Ok(json!({
        "agents": views.agents().into_iter().map(agent).collect::<Vec<_>>(),
        "running": running.jobs,
        "queued": queue.jobs,
        "queued_total": queue.total,
        "failed": failed.jobs,
        "bookings": bookings::list(views, false),
        "pipelines": pipelines.groups,
        "pipelines_total": pipelines.total,
        "coordinators": cluster::health(views.coordinator),
    }))
}

/// Returns what an open page asks for each second, to learn whether its view is outdated.
pub(super) async fn revision(visit: Visit) -> JsonReply {
    let revision = visit.read(|views| views.revision()).await?.to_string();
    let (visitor, now_ms) = (visitor(&visit.caller), visit.coordinator.clock.now_ms());
    Ok(Json(json!({"revision": revision, "visitor": visitor, "now_ms": now_ms})))
}

pub(super) async fn fleet(visit: Visit) -> JsonReply {
    let mut fleet = visit.read(overview).await??;
    fleet["visitor"] = visitor(&visit.caller);
    fleet["now_ms"] = visit.coordinator.clock.now_ms().into();
    Ok(Json(fleet))
}

/// Returns at most [`POINTS_MAX`] steps. Evaluations are kept. Losses and the metrics of answers
/// are the mean of the steps between two points. Scripts read them; the page draws [`curves`].
pub(super) fn downsample(steps: &[StepMetrics]) -> Vec<Value> {
    let size = steps.len().div_ceil(POINTS_MAX).max(1);
    let point = |steps: &[StepMetrics]| {
        let last = &steps[steps.len() - 1];
        let loss = steps.iter().map(|step| step.loss).sum::<f64>() / steps.len() as f64;
        let evaluated = |name| steps.iter().rev().find_map(|step| step.extra.get(name));
        let mean = |name: &str| {
            let values = || steps.iter().filter_map(|step| step.extra.get(name));
            values().next().map(|_| values().sum::<f64>() / values().count() as f64)
        };
        let mut point = json!({
            "step": last.step,
            "loss": loss,
            "eval_loss": evaluated("eval_loss"),
            "learning_rate": last.learning_rate,
            "grad_norm": last.grad_norm,
            "tokens_per_second": last.tokens_per_second,
        });
        if let Some(initial) = evaluated("initial_eval_reward").or(evaluated("initial_eval_loss")) {
            point["initial_eval"] = json!(initial);
        }
        if let Some(reward) = mean("reward") {
            point["reward"] = json!(reward);
            point["eval_reward"] = json!(evaluated("eval_reward"));
            point["kl"] = json!(mean("kl"));
            point["completion_length"] = json!(mean("completions/mean_length"));
        }
        point
    };
    steps.chunks(size).map(point).collect()
}

/// Returns a view of the job `id` with its pipeline, and with its agents if it may have several.
pub(super) fn job_json(views: &Views<'_>, id: JobId, view: &impl Serialize) -> Value {
    let mut value = json!(view);
    value["pipeline"] = json!(pipeline_of(views.state(), id));
    if let Some(agents) = agents_of_workers(views.state(), id) {
        value["agents"] = json!(agents);
    }
    value
}

/// Returns a job with the scores of its result, its latest evaluation and its expected end.
pub(super) fn progress(views: &Views<'_>, id: JobId) -> Value {
    let coordinator = views.coordinator;
    let evaluations = coordinator.journal.evaluations(id);
    let job = views.job(id);
    let step = job.as_ref().and_then(|job| Some(job.latest.as_ref()?.step));
    let now_ms = coordinator.clock.now_ms();
    let weights = |choice| job.as_ref()?.weights(Some(choice));
    let is_owner = job.as_ref().is_some_and(|job| views.caller.owns(&job.user));
    let earlier = job.as_ref().and_then(|job| job.resumed_from);
    let scores = job.as_ref().and_then(|job| job.result_scores());
    let evaluators = job.iter().flat_map(|job| &job.evaluations).filter(|id| views.can_read(**id));
    let saves = job.as_ref().and(views.state().job(id)).into_iter().flat_map(|job| &job.saves);
    let saves = saves.map(|saved| json!({"path": saved.path, "step": saved.artifact.step}));
    json!({
        "job": job.as_ref().map(|job| job_json(views, id, job)),
        "saves": saves.collect::<Vec<_>>(),
        "evaluated_by": evaluators.collect::<Vec<_>>(),
        "scores": scores.map(|scores| coordinator.journal.complete_scores(id, scores)),
        "evaluation": coordinator.journal.last_evaluation(id),
        "is_owner": is_owner,
        "can_read_resumed": earlier.is_some_and(|id| views.can_read(id)),
        "weights": {"latest": weights(Weights::Latest), "best": weights(Weights::Best)},
        "eval_loss": evaluations.last,
        "eval_loss_best": evaluations.best,
        "expected_end_ms": coordinator.state(|state| live_end_ms(state, state.job(id)?, step, now_ms)),
    })
}

/// Returns the test scores that a job has in a comparison, of the evaluations that the visitor may read.
fn test_scores(views: &Views<'_>, id: JobId) -> Vec<Value> {
    let Some(job) = views.unchecked_job(id) else { return Vec::new() };
    let evaluations = job.evaluations.iter().filter_map(|id| views.unchecked_job(*id));
    let counted = evaluations.filter(|it| measures_last_weights(it, &job));
    let mut contents = Contents::new();
    let counted = counted.map(|it| with_settings(&views.coordinator.blobs, &mut contents, it));
    let columns = BTreeMap::from_iter(counted.map(|it| (it.job.id, it.evaluation.column_hashes())));
    let mut jobs = views.summaries(&columns.keys().copied().collect());
    jobs.sort_by_key(|job| job.id);
    let mut shown = BTreeSet::new();
    let test = |job: &JobSummary| {
        let data = Evaluated::of(&views.job_spec(job.id).ok()?)?.data;
        let (name, value) = *MainScore::sorted(job.main_score.as_ref(), &job.results).first()?;
        let is_newest = shown.insert((&columns[&job.id], name.to_string()));
        is_newest.then(|| {
            json!({"job": job.id, "data": data, "name": name, "value": value, "mark": job.score_mark})
        })
    };
    let mut tests = Vec::from_iter(jobs.iter().rev().filter_map(test));
    tests.reverse();
    tests
}

pub(super) async fn job(
    visit: Visit,
    Path(id): Path<String>,
    Query(zoom): Query<Zoom>,
) -> JsonReply {
    let id = visit.readable_job(&id, "see its recipe and results").await?;
    let read = move |views: &Views<'_>| {
        let (coordinator, why) = (views.coordinator, views.explain(id).ok());
        let mut log: Vec<LogLine> = coordinator.journal.log_tail(id).read_new().collect();
        let count = log.len();
        let log = log.split_off(count.saturating_sub(LOG_LINES));
        let steps = coordinator.journal.steps(id);
        let mut found = progress(views, id);
        found["explanation"] = json!(why);
        found["tests"] = test_scores(views, id).into();
        let spec = views.job_spec(id).ok();
        if let Some(evaluated) = spec.as_ref().and_then(Evaluated::of) {
            found["evaluates"] = json!(evaluated);
            found["evaluates"]["can_read"] =
                evaluated.job.is_some_and(|it| views.can_read(it)).into();
        }
        let written = spec.and_then(|it| Some(written_recipe(it.recipe()?.keys(), &it.inputs)));
        found["written_recipe_json"] = json!(written.map(|file| json!(file).to_string()));
        let state = views.state();
        let sweep = state.job(id).and_then(|job| job.spec.sweep.as_deref());
        let typed = sweep.map(|it| state.name_in_command(GroupKind::Sweep, it));
        found["sweep_in_command"] = json!(typed);
        found["log"] = json!(log);
        found["samples"] = json!(coordinator.journal.samples(id));
        found["log_lines"] = json!(count);
        found["curves"] = json!(curves(&steps, zoom));
        found["steps"] = json!(downsample(&steps));
        found
    };
    let mut found = visit.read(read).await?;
    found["visitor"] = visitor(&visit.caller);
    found["now_ms"] = visit.coordinator.clock.now_ms().into();
    Ok(Json(found))
}

pub(super) async fn cancel(visit: Visit, Path(id): Path<u64>) -> JsonReply {
    control::cancel(&visit.coordinator, &visit.caller, JobId(id)).await?;
    Ok(Json(json!({"cancelled": id})))
}

#[derive(Deserialize)]
pub(super) struct FileQuery {
    /// Weights of the checkpoint; without it, the result.
    weights: Option<Weights>,
}

/// Sends a file of a job's result, or of the weights in its checkpoint.
pub(super) async fn file(
    visit: Visit,
    Path((id, name)): Path<(String, String)>,
    Query(FileQuery { weights }): Query<FileQuery>,
) -> Result<Response, WebError> {
    let id = visit.readable_job(&id, "read its files").await?;
    let view = visit.read(move |views| views.job(id)).await?;
    let artifact = view.as_ref().and_then(|view| {
        if weights.is_some() { view.weights(weights) } else { view.artifact.clone() }
    });
    if let (README, Some(job), Some(weights)) = (name.as_str(), &view, &artifact)
        && weights.kind != ArtifactKind::Report
    {
        let scores = model_card::TestScores::Listed;
        let text =
            model_card::readme(&visit.coordinator, &visit.caller, job, weights, scores).await?;
        let attachment = format!("attachment; filename=\"{README}\"");
        return Ok(([(header::CONTENT_DISPOSITION, attachment)], text).into_response());
    }
    let mut files = artifact.into_iter().flat_map(|artifact| artifact.files);
    let file = files.find(|file| file.name.as_str() == name);
    let file = file.ok_or_else(|| Error::Invalid(format!("job {id} has no file `{name}`")))?;
    let chunks = visit.coordinator.read_blob(file.blob, (0, 0), ()).await?;
    let body = chunks.map(|chunk| chunk.map(|chunk| chunk.bytes));
    let short = name.rsplit('/').next().unwrap_or_default().replace(['"', '\\'], "_");
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, file.bytes.0.to_string()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{short}\"")),
    ];
    Ok((headers, Body::from_stream(body)).into_response())
}

/// Returns a sweep with the job of its best trial.
fn with_best(sweep: &SweepView) -> Value {
    let mut value = json!(sweep);
    value["best"] = json!(sweep.best().and_then(|best| best.job));
    if sweep.mean_over_seeds.is_some() {
        value["seed_groups"] = sweep.seed_groups_json();
    }
    value
}

#[derive(Deserialize)]
pub(super) struct GroupsQuery {
    limit: Option<u32>,
    /// `next` of the previous page.
    after: Option<String>,
}

impl GroupsQuery {
    fn filter(&self) -> Result<GroupFilter, Error> {
        let after = self.after.as_deref().map(position).transpose()?;
        Ok(GroupFilter { after, limit: self.limit, ..GroupFilter::default() })
    }
}

/// Writes a position for [`position`].
fn position_text((ms, name): GroupPosition) -> String {
    format!("{ms}:{name}")
}

/// Reads the position of a sweep or a pipeline from `TIME:NAME`.
fn position(text: &str) -> Result<GroupPosition, Error> {
    let parts = text.split_once(':');
    let found = parts.and_then(|(ms, name)| Some((ms.parse::<u64>().ok()?, name.to_owned())));
    found.ok_or_else(|| Error::Invalid(format!("`after` is `{text}`, expected `next` of a page")))
}

/// Returns a page of sweeps without their trials. Without a query, it returns all with their
/// trials.
pub(super) async fn sweeps(visit: Visit, Query(query): Query<GroupsQuery>) -> JsonReply {
    let filter = query.filter()?;
    let read = move |views: &Views<'_>| -> Result<Value, Error> {
        if filter == GroupFilter::default() {
            let all = views.all(GroupKind::Sweep, |name| {
                Ok(with_best(&views.sweep(name, Importances::Computed)?))
            })?;
            return Ok(json!({"sweeps": all}));
        }
        let page = views.sweeps(&filter)?;
        let next = page.next.map(position_text);
        Ok(json!({"sweeps": page.groups, "total": page.total, "next": next}))
    };
    let mut found = visit.read(read).await??;
    found["visitor"] = visitor(&visit.caller);
    found["now_ms"] = visit.coordinator.clock.now_ms().into();
    Ok(Json(found))
}

/// Returns a pipeline that says whether the visitor may stop it, and read the jobs of its stages.
fn with_access(views: &Views<'_>, pipeline: &PipelineView) -> Value {
    let mut value = json!(pipeline);
    let is_running = pipeline.phase == fleetune_shared::PipelinePhase::Running;
    value["can_stop"] = (is_running && views.caller.owns(&pipeline.user)).into();
    for (index, stage) in pipeline.stages.iter().enumerate() {
        value["stages"][index]["can_read"] = stage.job.is_some_and(|id| views.can_read(id)).into();
        value["stages"][index]["is_queued"] = is_queued(views, stage).into();
    }
    value
}

/// Returns whether a stage has begun, and none of its jobs has a GPU yet.
fn is_queued(views: &Views<'_>, stage: &StageView) -> bool {
    if stage.phase != StagePhase::Running {
        return false;
    }
    let has_trial = |phases: &[JobPhase]| {
        let (sweep, phases) = (stage.sweep.clone(), phases.to_vec());
        views.page(&JobFilter { sweep, phases, limit: Some(0), ..JobFilter::default() }).total > 0
    };
    match (&stage.sweep, stage.job) {
        (Some(_), _) => {
            !has_trial(&[JobPhase::Assigned, JobPhase::Running]) && has_trial(&[JobPhase::Queued])
        }
        (None, job) => {
            let jobs = views.summaries(&job.into_iter().collect());
            jobs.iter().any(|job| job.phase == JobPhase::Queued)
        }
    }
}

pub(super) async fn pipeline(visit: Visit, Path(name): Path<String>) -> JsonReply {
    let read = move |views: &Views<'_>| views.pipeline(&name).map(|it| with_access(views, &it));
    Ok(Json(json!({"pipeline": visit.read(read).await??})))
}

/// Returns a page of pipelines.
pub(super) async fn pipelines(visit: Visit, Query(query): Query<GroupsQuery>) -> JsonReply {
    let filter = query.filter()?;
    let read = move |views: &Views<'_>| -> Result<Value, Error> {
        let page = views.pipelines(&filter)?.map(|it| with_access(views, &it));
        Ok(json!({
            "pipelines": page.groups, "total": page.total, "next": page.next.map(position_text),
            "visitor": visitor(views.caller), "now_ms": views.coordinator.clock.now_ms(),
        }))
    };
    Ok(Json(visit.read(read).await??))
}

/// Returns the values that the owner of a sweep can change; `None` for other visitors.
fn sweep_settings(views: &Views<'_>, name: &str) -> Option<Value> {
    let sweep = views.state().sweep(name).filter(|it| views.caller.owns(&it.spec.user))?;
    let recipe = &sweep.spec.recipe;
    let max_concurrent = recipe.sweep.as_ref().and_then(|it| it.max_concurrent);
    let least = least_extension(views.state(), sweep, views.coordinator.clock.now_ms());
    Some(json!({
        "priority": recipe.priority, "max_concurrent": max_concurrent, "least_extension": least,
    }))
}

pub(super) async fn sweep(visit: Visit, Path(name): Path<String>) -> JsonReply {
    let read = move |views: &Views<'_>| -> Result<Value, Error> {
        let sweep = views.sweep(&name, Importances::Computed)?;
        let filter = JobFilter { sweep: Some(name), ..JobFilter::default() };
        let jobs = views.page(&filter).jobs;
        let curve = |job: &JobSummary| {
            let steps = views.coordinator.journal.steps(job.id);
            let value =
                |step: &StepMetrics| Some(json!([step.step, *step.extra.get(&sweep.metric)?]));
            (job.id.to_string(), steps.iter().filter_map(value).collect::<Vec<_>>())
        };
        let readable = jobs.iter().filter(|job| views.can_read(job.id));
        let trials = readable.clone().map(|job| job.id);
        let of_bases = baseline_jobs(views.state(), trials.clone());
        let tests_ended = ended_evaluations(views.state(), trials)
            + of_bases.into_iter().filter(|id| views.can_read(*id)).count();
        let curves: BTreeMap<String, Vec<Value>> = readable.map(curve).collect();
        let ranked = sweep.ranked();
        let by_id = BTreeMap::from_iter(jobs.iter().map(|job| (job.id, &job.status)));
        let mut shown = with_best(&sweep);
        for (index, trial) in sweep.trials.iter().enumerate() {
            let job = trial.job.and_then(|id| by_id.get(&id).copied());
            shown["trials"][index]["status"] = Status::word_of_trial(trial, job).into();
        }
        let idle = &sweep.idle_keys;
        let mut warnings: Vec<_> = idle.iter().map(|key| idle_warning(key)).collect();
        warnings.extend(sweep.warnings());
        Ok(json!({
            "sweep": shown, "ranked": ranked, "jobs": jobs, "curves": curves,
            "comparable": sweep.is_comparable(), "idle_keys": idle, "warnings": warnings,
            "settings": sweep_settings(views, &sweep.name), "tests_ended": tests_ended,
            "now_ms": views.coordinator.clock.now_ms(),
        }))
    };
    let mut found = visit.read(read).await??;
    found["visitor"] = visitor(&visit.caller);
    Ok(Json(found))
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "expected `change` with `pause`, `resume`, `cancel`, `retry`, `extend` or `concurrency` and `trials`, or `priority` and `priority`"
)]
pub(super) enum AnySweepChange {
    Change(SweepChange),
    Adjustment(SweepAdjustment),
}

pub(super) async fn change_sweep(
    visit: Visit,
    Path(name): Path<String>,
    Json(change): Json<AnySweepChange>,
) -> JsonReply {
    let (coordinator, caller) = (&visit.coordinator, &visit.caller);
    let mut warnings = Vec::new();
    let sweep = match change {
        AnySweepChange::Change(change) => sweeps::apply(coordinator, caller, name, change).await?,
        AnySweepChange::Adjustment(adjustment) => {
            warnings =
                sweep_control::adjust(coordinator, caller, &name, adjustment).await?.warnings;
            visit.read(move |views| views.sweep(&name, Importances::Computed)).await??
        }
    };
    let mut reply = json!(sweep);
    reply["warnings"] = json!(warnings);
    Ok(Json(reply))
}
