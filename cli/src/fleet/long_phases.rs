//! Progress of long phases, such as fetching or quantising a base, in a wait for several jobs.

use std::collections::HashMap;

use fleetune_proto::client::LogLine;
use fleetune_proto::client::watch::JobEvent;
use fleetune_proto::{Client, ClientError};
use fleetune_shared::view::{JobPhase, JobSummary};
use fleetune_shared::{JobId, phase};
use tokio_util::task::AbortOnDropHandle;

use crate::limits::PROGRESS_JOBS_MAX;
use crate::output::{Mode, Output, Topic, sanitize_line};

/// Returns the note for a line of a job's log, if the line shows the progress of a long phase.
pub(super) fn progress_note(id: JobId, line: &LogLine) -> Option<String> {
    let text = line.text.strip_prefix(phase::LINE_PREFIX)?;
    Some(format!("job {id}: {}", sanitize_line(text)))
}

/// Readers of the logs of jobs that are on an agent. They print until they are dropped.
pub(crate) struct LongPhases {
    client: Client,
    output: Output,
    readers: HashMap<JobId, AbortOnDropHandle<()>>,
}

impl LongPhases {
    pub(crate) fn new(client: &Client, output: &Output) -> Self {
        Self { client: client.clone(), output: *output, readers: HashMap::new() }
    }

    /// Returns whether the output has a place for progress.
    pub(crate) fn is_shown(&self) -> bool {
        self.output.mode != Mode::Quiet
    }

    /// Shows the progress of `jobs` from now on, in place of the earlier ones.
    pub(crate) fn show<'a>(&mut self, jobs: impl IntoIterator<Item = &'a JobSummary>) {
        if !self.is_shown() {
            return;
        }
        let chosen = chosen_jobs(jobs);
        self.readers.retain(|id, _| chosen.contains(id));
        for id in chosen {
            if !self.readers.contains_key(&id) {
                self.readers.insert(id, self.start_reader(id));
            }
        }
    }

    fn start_reader(&self, id: JobId) -> AbortOnDropHandle<()> {
        let (client, output) = (self.client.clone(), self.output);
        AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(error) = print_progress(&client, id, &output).await {
                output.interject(&format!("the progress of job {id} is not shown: {error}"));
            }
        }))
    }
}

/// Returns the jobs whose logs are read. Each takes one of the connection's streams, which the wait
/// needs too. Jobs without a step go first, because they fetch and load.
fn chosen_jobs<'a>(jobs: impl IntoIterator<Item = &'a JobSummary>) -> Vec<JobId> {
    let is_on_agent =
        |job: &&JobSummary| matches!(job.phase, JobPhase::Assigned | JobPhase::Running);
    let mut jobs = Vec::from_iter(jobs.into_iter().filter(is_on_agent));
    jobs.sort_by_key(|job| (job.steps > Some(0), job.id));
    jobs.iter().take(PROGRESS_JOBS_MAX).map(|job| job.id).collect()
}

/// Prints the progress of a job until it has ended.
async fn print_progress(client: &Client, id: JobId, output: &Output) -> Result<(), ClientError> {
    // Every user may wait for a job, but not read its log. A refusal would go into the audit log.
    if Box::pin(client.readable_jobs(&[id])).await?.is_empty() {
        return Ok(());
    }
    let mut watch = client.watch(id, true);
    // The coordinator sends the lines and steps so far, and then the job. Only the last of them
    // can still be true.
    let (mut is_current, mut latest) = (false, None);
    let mut is_shown = false;
    while let Some(event) = Box::pin(watch.next()).await? {
        if matches!(event, JobEvent::Metrics(_)) && std::mem::take(&mut is_shown) {
            output.end_long_phase();
        }
        match event {
            JobEvent::Log(line) => latest = progress_note(id, &line),
            JobEvent::Metrics(_) => latest = None,
            JobEvent::Job(job) => is_current = !job.phase.is_final(),
            JobEvent::Samples(_) => {}
        }
        if let Some(note) = latest.take_if(|_| is_current) {
            output.progress(Topic::LongPhase, &note);
            is_shown = true;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::views;

    #[test]
    fn jobs_that_load_go_before_those_that_train() {
        let template = JobSummary::from(&views::jobs().remove(0));
        let job = |id, phase, steps| {
            let mut job = template.clone();
            job.id = JobId(id);
            job.phase = phase;
            job.steps = steps;
            job
        };
        let mut jobs = Vec::from_iter((1..=20).map(|id| job(id, JobPhase::Running, Some(5))));
        jobs.push(job(21, JobPhase::Queued, None));
        jobs.push(job(22, JobPhase::Failed, None));
        jobs.push(job(23, JobPhase::Assigned, None));
        jobs.push(job(24, JobPhase::Running, Some(0)));
        let chosen = chosen_jobs(&jobs);
        assert_eq!(chosen[..3], [23, 24, 1].map(JobId));
        assert_eq!(chosen.len(), PROGRESS_JOBS_MAX);
    }
}
