//! `fleetune pipeline stop` for a fleet with a coordinator that is older than version 0.7.0.
//!
//! The client pauses the sweeps, stops the jobs, waits for them, and cancels the rest. If it is
//! interrupted, the sweeps stay paused, and later stages continue from what a job has kept.

use fleetune_proto::Client;
use fleetune_shared::open_view::JobLine;
use fleetune_shared::{PipelinePhase, StagePhase, StageView};

use super::jobs::{running_sweeps, started_by};
use crate::Failure;
use crate::commands::training::sweep::{pause_for_stop, stop_all};
use crate::fleet::POLL_INTERVAL;
use crate::output::Output;

/// Ends a pipeline after its running stages have stored their results.
pub(super) async fn stop(client: &Client, name: &str, output: &Output) -> Result<(), Failure> {
    let pipeline = client.views().pipeline(name).await?;
    // A sweep of an ended pipeline may run again, on its own.
    if pipeline.phase != PipelinePhase::Running {
        return Ok(());
    }
    let before = started_by(client, &pipeline).await?;
    // A job that only takes a GPU which this stop has freed has nothing to keep before its first step.
    let may_have_steps = |job: &JobLine| {
        let had_begun = before.iter().any(|it| it.id == job.id && it.attempt.0 > 0);
        job.kind().step().is_some() && (had_begun || job.steps > Some(0))
    };
    let jobs = async || {
        for sweep in running_sweeps(&pipeline) {
            pause_for_stop(client, sweep).await?;
        }
        started_by(client, &pipeline).await
    };
    stop_all(client, jobs, may_have_steps, output).await?;
    cancel_open_stages(client, name).await
}

/// Cancels a pipeline, or waits for its own end if all its stages have ended.
async fn cancel_open_stages(client: &Client, name: &str) -> Result<(), Failure> {
    let is_open = |it: &StageView| matches!(it.phase, StagePhase::Waiting | StagePhase::Running);
    let mut cancelled = Ok(());
    loop {
        let pipeline = client.views().pipeline(name).await?;
        if pipeline.phase != PipelinePhase::Running {
            return Ok(());
        }
        // The request also fails if the pipeline has just ended.
        cancelled?;
        cancelled = if pipeline.stages.iter().any(is_open) {
            client.cancel_pipeline(name).await.map(drop).map_err(Failure::from)
        } else {
            tokio::time::sleep(POLL_INTERVAL).await;
            Ok(())
        };
    }
}
