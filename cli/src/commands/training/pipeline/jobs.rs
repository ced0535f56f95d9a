//! Jobs that a pipeline has started, and their removal.

use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::view::{JobFilter, JobPhase, JobSummary};
use fleetune_shared::view_query::{GroupFilter, Importances};
use fleetune_shared::{JobSelection, PipelinePhase, PipelineView, StagePhase, job_ranges};

use crate::Failure;
use crate::commands::remove::{RemovalArgs, RemovalRequest};
use crate::commands::training::group::Group;
use crate::commands::training::group_logs::Members;
use crate::commands::training::stored_sweep::{paused, stored};
use crate::commands::training::sweep::pause_note;
use crate::fleet::{TypedName, pipeline_name, rename_awaited};
use crate::output::{Output, sanitize_line};

/// Returns the jobs and trials of the stages that were not reused, oldest first.
pub(super) async fn started_by(
    client: &Client,
    pipeline: &PipelineView,
) -> Result<Vec<JobSummary>, Failure> {
    // A reused stage shows as failed once its result is removed, and a later sweep may have taken
    // the name of a removed one.
    let run_ms = pipeline.submitted_ms..=pipeline.ended_ms.unwrap_or(u64::MAX);
    let mut jobs: Vec<JobSummary> = Vec::new();
    for stage in pipeline.stages.iter().filter(|stage| stage.phase != StagePhase::Reused) {
        if let Some(name) = &stage.sweep {
            let sweep = match client.sweep_with(name, Importances::Omitted).await {
                Err(error) if error.code == ErrorCode::NotFound => continue,
                sweep => sweep?,
            };
            let filter = JobFilter { sweep: Some(name.clone()), ..JobFilter::default() };
            let mut trials = client.jobs(filter).await?.jobs;
            // Of a stopped sweep that it has continued, only the later trials are its own.
            if !run_ms.contains(&sweep.submitted_ms) {
                trials.retain(|job| run_ms.contains(&job.submitted_ms));
            }
            jobs.extend(trials);
        } else if let Some(id) = stage.job {
            let found = client.readable_jobs(&[id]).await?;
            let lines = found.iter().map(JobSummary::from);
            jobs.extend(lines.filter(|job| run_ms.contains(&job.submitted_ms)));
        }
    }
    jobs.sort_by_key(|job| job.id);
    Ok(jobs)
}

/// Returns the jobs and trials of a running pipeline that are on an agent.
pub(super) async fn on_agents(
    client: &Client,
    pipeline: &PipelineView,
) -> Result<Vec<JobSummary>, Failure> {
    let phases = vec![JobPhase::Assigned, JobPhase::Running];
    let mut jobs = client.jobs(JobFilter { phases, ..JobFilter::default() }).await?.jobs;
    jobs.retain(|job| {
        pipeline.stages.iter().any(|stage| stage.job == Some(job.id))
            || running_sweeps(pipeline).any(|sweep| job.sweep.as_deref() == Some(sweep))
    });
    Ok(jobs)
}

/// Returns the names of the sweeps that a pipeline waits for.
fn running_sweeps(pipeline: &PipelineView) -> impl Iterator<Item = &str> {
    let running = pipeline.stages.iter().filter(|stage| stage.phase == StagePhase::Running);
    running.filter_map(|stage| stage.sweep.as_deref())
}

/// Returns the jobs of [`started_by`], for their logs.
pub(super) async fn members(client: &Client, name: &str) -> Result<Members, Failure> {
    let pipeline = client.pipeline(name).await?;
    let mut obstacle = None;
    for sweep in running_sweeps(&pipeline) {
        if let Some(sweep) = paused(client, sweep).await? {
            obstacle = Some(pause_note(&sweep, "is"));
        }
    }
    let has_ended = pipeline.phase != PipelinePhase::Running;
    let group = Group::pipeline(pipeline.name_in_command());
    rename_awaited(group.awaited());
    let end = has_ended.then(|| group.ended(Some(&pipeline.status())));
    Ok(Members { end, obstacle, jobs: started_by(client, &pipeline).await? })
}

/// Names the reused stages, each with the command that prints its log.
pub(super) async fn note_reused(
    client: &Client,
    name: &str,
    output: &Output,
) -> Result<(), Failure> {
    let pipeline = client.pipeline(name).await?;
    for stage in pipeline.stages.iter().filter(|stage| stage.phase == StagePhase::Reused) {
        let sweep = match &stage.sweep {
            Some(sweep) => stored(client, sweep).await?,
            None => None,
        };
        let command = match (sweep, stage.job) {
            (Some(sweep), _) => format!("sweep logs {}", sweep.name_in_command()),
            (None, Some(job)) => format!("job logs {job}"),
            (None, None) => format!("pipeline show {}", pipeline.name_in_command()),
        };
        let note = format!("stage {} was reused; see `fleetune {command}`", stage.name);
        output.note(&sanitize_line(&note));
    }
    Ok(())
}

/// Returns whether a job is a stage of a pipeline, or a trial of one.
fn is_part_of(job: &JobSummary, pipeline: &PipelineView) -> bool {
    // A later pipeline may have continued its sweep.
    let existed = pipeline.ended_ms.is_none_or(|end_ms| job.submitted_ms <= end_ms);
    pipeline.stages.iter().any(|stage| {
        stage.job == Some(job.id) || (existed && stage.sweep.is_some() && stage.sweep == job.sweep)
    })
}

/// Removes the jobs of [`started_by`] that no other pipeline has reused. Refuses a pipeline that
/// runs, or that has none.
pub(super) async fn remove_ended(
    client: &Client,
    typed: &str,
    args: RemovalArgs,
    output: &Output,
) -> Result<(), Failure> {
    let name = pipeline_name(client, typed).await?;
    let name = name.as_str();
    let pipeline = client.pipeline(name).await?;
    if pipeline.phase == PipelinePhase::Running {
        return Err(Group::pipeline(pipeline.name_in_command()).not_ended());
    }
    let started = started_by(client, &pipeline).await?;
    let all = client.pipeline_page(&GroupFilter::default()).await?.groups;
    let (shared, own): (Vec<_>, Vec<_>) = started
        .into_iter()
        .partition(|job| all.iter().any(|other| other.name != name && is_part_of(job, other)));
    if !shared.is_empty() {
        let ids = job_ranges(shared.iter().map(|job| &job.id));
        output.note(&format!(
            "jobs that other pipelines have reused stay: {ids}; `fleetune job remove` removes them"
        ));
    }
    let jobs = own.iter().map(|job| job.id).collect();
    let selection = JobSelection { jobs, ..JobSelection::default() };
    // An empty selection would match every job.
    if selection.jobs.is_empty() {
        return Err(Failure::new("not_found", format!("pipeline `{name}` has no job to remove"))
            .hint("its results were reused, are already removed, or belong to another user"));
    }
    let names = vec![TypedName::Pipeline(typed)];
    let request = RemovalRequest { selection, names, is_single: false, jobs_stay: false, args };
    Box::pin(request.run(client, output)).await
}
