//! Jobs that a pipeline has started, and their removal.

use fleetune_proto::internal::ReadsJobs;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::internal::{Importances, JobLine, PipelineDetails};
use fleetune_shared::view::JobFilter;
use fleetune_shared::{JobSelection, PipelinePhase, StagePhase};

use crate::Failure;
use crate::commands::remove::remove;
use crate::output::Output;

/// Returns the jobs and trials of the stages that were not reused, oldest first.
pub(super) async fn started_by(
    client: &Client,
    pipeline: &PipelineDetails,
) -> Result<Vec<JobLine>, Failure> {
    let mut jobs: Vec<JobLine> = Vec::new();
    for stage in pipeline.stages.iter().filter(|stage| stage.phase != StagePhase::Reused) {
        if let Some(name) = &stage.sweep {
            let sweep = match client.views().sweep(name, Importances::Omitted).await {
                Err(error) if error.code == ErrorCode::NotFound => continue,
                sweep => sweep?,
            };
            // A later sweep may have taken the name of a removed one.
            if pipeline.ended_ms.is_none_or(|end| sweep.submitted_ms <= end) {
                let filter = JobFilter { sweep: Some(name.clone()), ..JobFilter::default() };
                jobs.extend(client.views().jobs(filter).await?.jobs);
            }
        } else if let Some(id) = stage.job {
            jobs.extend(client.views().readable_jobs(&[id]).await?.iter().map(JobLine::from));
        }
    }
    jobs.sort_by_key(|job| job.id);
    Ok(jobs)
}

/// Removes the jobs of [`started_by`]. Refuses a pipeline that runs, or that has none.
pub(super) async fn remove_ended(
    client: &Client,
    name: &str,
    dry_run: bool,
    output: &Output,
) -> Result<(), Failure> {
    let pipeline = client.views().pipeline(name).await?;
    if pipeline.phase == PipelinePhase::Running {
        return Err(Failure::new("refused", format!("pipeline `{name}` has not ended"))
            .hint(format!("`fleetune pipeline cancel {name}` ends it")));
    }
    let jobs = started_by(client, &pipeline).await?.iter().map(|job| job.id).collect();
    let selection = JobSelection { jobs, ..JobSelection::default() };
    // An empty selection would match every job.
    if selection.jobs.is_empty() {
        return Err(Failure::new("not_found", format!("pipeline `{name}` has no job to remove"))
            .hint("its results were reused, are already removed, or belong to another user"));
    }
    remove(client, &selection, false, dry_run, output).await
}
