//! Progress of a pipeline while a command waits for its end.

use std::collections::BTreeMap;

use fleetune_proto::Client;
use fleetune_shared::{PipelinePhase, PipelineView, StagePhase};

use super::jobs;
use super::report::PipelineCard;
use crate::Failure;
use crate::commands::submission::StepLines;
use crate::commands::training::group::Group;
use crate::fleet::{LongPhases, POLL_INTERVAL, rename_awaited};
use crate::output::time::{end_line, now_ms};
use crate::output::{Output, Progress, sanitize_line};

/// Shows the progress of a pipeline until it has ended, and returns the pipeline.
pub(super) async fn poll_until_ended(
    client: &Client,
    name: &str,
    follows: bool,
    output: &Output,
) -> Result<PipelineView, Failure> {
    let output = &output.verbose_if(follows);
    // The bar takes the place of the lines about stages.
    let mut bar = output.has_brief_notes().then(|| Progress::steps(output, "pipeline"));
    // The tests of `trials: all` appear between the other stages.
    let mut phases: BTreeMap<String, StagePhase> = BTreeMap::new();
    let mut steps = StepLines::default();
    let mut long_phases = LongPhases::new(client, output);
    loop {
        let found = client.pipeline(name).await?;
        rename_awaited(Group::pipeline(found.name_in_command()).awaited());
        if follows {
            let card = PipelineCard::fetch(client, found.clone()).await?;
            card.jobs.values().for_each(|job| steps.note(job, output));
        }
        for (index, stage) in found.stages.iter().enumerate() {
            let earlier = phases.insert(stage.name.clone(), stage.phase);
            if earlier.unwrap_or(StagePhase::Waiting) != stage.phase {
                output.aside(&stage_line(&found, index));
            }
        }
        if found.phase != PipelinePhase::Running {
            return Ok(found);
        }
        if let Some(bar) = &mut bar {
            bar.at(stages_done(&found), found.stages.len() as u64, &bar_message(&found));
        }
        if long_phases.is_shown() {
            long_phases.show(&jobs::on_agents(client, &found).await?);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn stage_line(pipeline: &PipelineView, index: usize) -> String {
    let stage = &pipeline.stages[index];
    let job = stage.job.map_or_else(String::new, |job| format!(" as job {job}"));
    // A stage counts as running while its job is still queued.
    let word =
        if stage.phase == StagePhase::Running { "submitted" } else { pipeline.stage_status(index) };
    sanitize_line(&format!("{} {word}{job}", stage.name))
}

fn stages_done(pipeline: &PipelineView) -> u64 {
    let is_done = |phase| matches!(phase, StagePhase::Succeeded | StagePhase::Reused);
    pipeline.stages.iter().filter(|stage| is_done(stage.phase)).count() as u64
}

/// Returns the stages that have begun or failed, and the expected end.
fn bar_message(pipeline: &PipelineView) -> String {
    let mut parts = vec!["stages done".to_owned()];
    for (index, stage) in pipeline.stages.iter().enumerate() {
        if matches!(stage.phase, StagePhase::Running | StagePhase::Failed) {
            parts.push(stage_line(pipeline, index));
        }
    }
    parts.extend(end_line(pipeline.expected_end, None, now_ms()));
    parts.join("; ")
}
