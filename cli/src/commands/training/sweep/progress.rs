//! Progress of a sweep while a command waits for its end.

use std::collections::BTreeMap;

use fleetune_proto::Client;
use fleetune_shared::view::{JobPhase, JobSummary};
use fleetune_shared::view_query::Importances;
use fleetune_shared::{JobId, SweepPhase, SweepView};

use super::{pause_note, table, table_with};
use crate::Failure;
use crate::commands::submission::StepLines;
use crate::commands::training::group::Group;
use crate::fleet::{LongPhases, POLL_INTERVAL, rename_awaited};
use crate::output::{
    Output, Progress, SweepTable, Topic, phase_word, placement, sanitize_line, sweep_keys,
};

/// Shows the progress of a sweep until it has ended, and returns the sweep.
pub(super) async fn poll_until_ended(
    client: &Client,
    name: &str,
    follows: bool,
    output: &Output,
) -> Result<SweepTable, Failure> {
    let output = &output.verbose_if(follows);
    let mut progress = Progress::steps(output, "sweep");
    let mut long_phases = LongPhases::new(client, output);
    let mut phases: BTreeMap<JobId, JobPhase> = BTreeMap::new();
    let mut steps = StepLines::default();
    let mut was_paused = false;
    loop {
        let found = table_with(client, name, Importances::Omitted).await?;
        rename_awaited(Group::sweep(found.sweep.name_in_command()).awaited());
        for job in found.jobs() {
            if follows {
                steps.note(job, output);
            }
            if phases.insert(job.id, job.phase) != Some(job.phase) {
                progress.event(topic_of(job), &phase_line(job));
            }
        }
        let SweepView { trials_max, phase, .. } = &found.sweep;
        if phase.is_final() {
            progress.clear();
            return table(client, name).await;
        }
        long_phases.show(found.jobs());
        let is_paused = *phase == SweepPhase::Paused;
        if is_paused && !was_paused {
            output.note(&pause_note(&found.sweep, "is"));
        }
        was_paused = is_paused;
        let mut parts = vec!["trials with results".to_owned()];
        parts.extend(found.progress());
        progress.at(found.count_with_results() as u64, *trials_max, &parts.join("; "));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn topic_of(job: &JobSummary) -> Topic {
    match job.phase {
        JobPhase::Queued | JobPhase::Paused => Topic::TrialWaits(job.id),
        JobPhase::Assigned | JobPhase::Running => Topic::TrialRuns(job.id),
        JobPhase::Succeeded | JobPhase::Failed | JobPhase::Cancelled | JobPhase::Pruned => {
            Topic::TrialEnded(job.id)
        }
    }
}

fn phase_line(job: &JobSummary) -> String {
    let place = if job.agent.is_some() { placement(job) } else { None };
    let agent = place.map_or_else(String::new, |place| format!(" on {place}"));
    format!("job {} ({}) {}{agent}", job.id, sanitize_line(&sweep_keys(job)), phase_word(job))
}
