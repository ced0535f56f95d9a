//! Record of all that the fleet has told its user, and the checks against it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use fleetune_proto::Client;
use fleetune_shared::view::{JobFilter, JobPhase, JobSummary};
use fleetune_shared::{Artifact, Attempt, AttemptEnd, BlobHash, JobId};

/// Result of a job as it was first seen.
#[derive(Debug, PartialEq)]
struct Published {
    artifact: Artifact,
    attempt: Attempt,
    ended_ms: Option<u64>,
}

/// Fields of a job that all members must agree on.
pub(super) type Stored = (JobId, String, JobPhase, Attempt, u64, Option<u64>);

#[derive(Default)]
pub(super) struct Record {
    /// Names of the acknowledged jobs that must succeed.
    pub(super) trainings: BTreeMap<JobId, String>,
    /// Names of the acknowledged jobs whose cancellation was acknowledged too.
    pub(super) cancelled: BTreeMap<JobId, String>,
    /// Agents that were killed, with the time in milliseconds since the Unix epoch.
    pub(super) killed_agents: Vec<(String, u64)>,
    results: BTreeMap<JobId, Published>,
}

impl Record {
    pub(super) fn jobs(&self) -> usize {
        self.trainings.len() + self.cancelled.len()
    }

    /// Checks that the fleet has as many jobs as it has acknowledged, and that the `newest`, or all
    /// of them, are the acknowledged ones. Returns these.
    pub(super) async fn check_jobs(&self, client: &Client, newest: Option<u32>) -> Vec<Stored> {
        let filter = JobFilter { limit: newest, ..JobFilter::default() };
        let page = client.jobs(filter).await.expect("the jobs");
        for job in &page.jobs {
            let expected = match job.phase {
                JobPhase::Cancelled => self.cancelled.get(&job.id),
                JobPhase::Failed => None,
                _ => self.trainings.get(&job.id),
            };
            assert_eq!(expected, Some(&job.name), "not acknowledged like this: {job:#?}");
        }
        assert_eq!(page.total, self.jobs() as u64, "jobs of the fleet, and acknowledged ones");
        let stored =
            |it: JobSummary| (it.id, it.name, it.phase, it.attempt, it.submitted_ms, it.ended_ms);
        page.jobs.into_iter().map(stored).collect()
    }

    /// Checks that all results seen so far are unchanged, and pulls new ones into `folder`.
    pub(super) async fn check_results(&mut self, client: &Client, folder: &Path) {
        let filter = JobFilter { results: true, ..JobFilter::default() };
        let published = |JobSummary { id, artifact, attempt, ended_ms, .. }| {
            (id, Published { artifact: artifact.expect("a result"), attempt, ended_ms })
        };
        let jobs = client.jobs(filter).await.expect("the results").jobs;
        let now: BTreeMap<_, _> = jobs.into_iter().map(published).collect();
        for (id, before) in &self.results {
            assert_eq!(now.get(id), Some(before), "the result of job {id} is lost or changed");
        }
        for (id, result) in now.iter().filter(|(id, _)| !self.results.contains_key(id)) {
            pull(client, *id, &result.artifact, folder).await;
        }
        self.results = now;
    }

    /// Returns the blobs of all results seen so far.
    pub(super) fn result_blobs(&self) -> impl Iterator<Item = BlobHash> {
        self.results.values().flat_map(|it| &it.artifact.files).map(|file| file.blob)
    }

    /// Pulls the result of every training into `folder`.
    pub(super) async fn pull_all(&self, client: &Client, folder: &Path) {
        assert!(self.results.keys().eq(self.trainings.keys()), "each training has a result");
        for (id, result) in &self.results {
            pull(client, *id, &result.artifact, folder).await;
        }
    }

    /// Checks that one attempt of each training has finished. Returns the number of the other
    /// attempts, and of those among them that were on an agent when it was killed.
    pub(super) async fn check_attempts(&self, client: &Client) -> (usize, usize) {
        let (mut reassigned, mut killed) = (0, 0);
        for id in self.trainings.keys() {
            let attempts = client.job(*id).await.expect("the job").attempts;
            let (finished, others): (Vec<_>, Vec<_>) =
                attempts.iter().partition(|attempt| attempt.end == AttemptEnd::Finished);
            assert_eq!(finished.len(), 1, "attempts of job {id}: {attempts:#?}");
            reassigned += others.len();
            for attempt in others {
                // A lost attempt ends at its last sign of life, which is before the kill.
                let span = attempt.started_ms..=finished[0].started_ms;
                let hit = |(agent, ms): &_| attempt.agent.as_str() == agent && span.contains(ms);
                killed += usize::from(self.killed_agents.iter().any(hit));
            }
        }
        (reassigned, killed)
    }
}

/// Downloads a result into the folder `folder/ID`. The client verifies the hashes.
async fn pull(client: &Client, id: JobId, artifact: &Artifact, folder: &Path) {
    let folder = folder.join(id.to_string());
    fs::create_dir_all(&folder).expect("a folder");
    for file in &artifact.files {
        let path = folder.join(file.name.as_str());
        if let Err(error) = client.download(file.blob, file.bytes, &path, |_, _| {}).await {
            panic!("{} of job {id} cannot be pulled: {error}", file.name);
        }
    }
}
