//! Model cards for the page and the hub's routes, from the jobs that a caller may read.

use std::sync::Arc;

use fleetune_card::ModelCard;
use fleetune_card::job::{JobSource, job_card};
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::{Job, Phase, State};
use fleetune_shared::view::JobView;
use fleetune_shared::{Artifact, ArtifactFile, BlobHash, JobId, Lineage, StepMetrics};
use tokio_stream::StreamExt;

use super::caller::Caller;
use super::views::{Views, read_again};
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Whether a card has the scores of evaluation jobs, which a result can get at any time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TestScores {
    Listed,
    LeftOut,
}

/// Returns `README.md` for weights of a job, after a read barrier.
pub(crate) async fn readme(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    job: &JobView,
    weights: &Artifact,
    scores: TestScores,
) -> Result<String, Error> {
    Ok(card(coordinator, caller, job, weights, scores).await?.markdown())
}

/// Returns the model card for weights of a job, after a read barrier.
pub(crate) async fn card(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    job: &JobView,
    weights: &Artifact,
    scores: TestScores,
) -> Result<ModelCard, Error> {
    let jobs = Readable { coordinator, caller, scores, owner: None };
    let job = jobs.shown(job.clone());
    Box::pin(job_card(&jobs, &job, weights)).await
}

/// Returns the card of a job's weights for readers who may read none of the jobs, after a read barrier.
/// Only jobs of the same owner are on it: an earlier stage may have been shared with that owner alone.
pub(crate) async fn card_for_all(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    job: &JobView,
    weights: &Artifact,
) -> Result<ModelCard, Error> {
    let jobs = Readable { coordinator, caller, scores: TestScores::Listed, owner: Some(&job.user) };
    Box::pin(job_card(&jobs, job, weights)).await
}

/// Reads the card of a version, if it has one.
pub(crate) async fn card_of_version(
    coordinator: &Arc<Coordinator>,
    card: Option<&ArtifactFile>,
) -> Result<Option<ModelCard>, Error> {
    let Some(file) = card else { return Ok(None) };
    let card = serde_json::from_slice(&read(coordinator, file).await?);
    card.map_err(|why| Error::Internal(format!("the card of a version: {why}")))
}

pub(crate) async fn read(
    coordinator: &Arc<Coordinator>,
    file: &ArtifactFile,
) -> Result<Vec<u8>, Error> {
    let mut chunks = coordinator.read_blob(file.blob, (0, 0), ()).await?;
    let mut content = Vec::new();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|why| Error::Internal(format!("{}: {why}", file.name)))?;
        content.extend_from_slice(&chunk.bytes);
    }
    Ok(content)
}

/// Returns the readable jobs whose stored result is `wanted`, newest first.
fn results(views: &Views<'_>, wanted: impl Fn(&Artifact, &Lineage) -> bool) -> Vec<JobId> {
    let is_wanted = |job: &&Job| match &job.phase {
        Phase::Succeeded { artifact, lineage, .. } => {
            job.files_removed_ms.is_none()
                && wanted(artifact, lineage)
                && views.caller.can_read(job)
        }
        _ => false,
    };
    views.state().jobs().rev().filter(is_wanted).map(|job| job.id).collect()
}

struct Readable<'a> {
    coordinator: &'a Arc<Coordinator>,
    caller: &'a Caller,
    scores: TestScores,
    /// User whose jobs alone count, if any.
    owner: Option<&'a str>,
}

impl Readable<'_> {
    fn shown(&self, mut job: JobView) -> JobView {
        if self.scores == TestScores::LeftOut {
            job.evaluations.clear();
        }
        job
    }
}

impl JobSource for Readable<'_> {
    type Error = Error;

    async fn readable(&self, ids: Vec<JobId>) -> Result<Vec<JobView>, Error> {
        let jobs = read_again(self.coordinator, self.caller, |views| {
            views.whole_jobs(&mut ids.into_iter())
        });
        let counts = |job: &JobView| self.owner.is_none_or(|owner| job.user == owner);
        Ok(jobs.await?.into_iter().filter(counts).map(|job| self.shown(job)).collect())
    }

    async fn maker(&self, files: Vec<BlobHash>, before: JobId) -> Result<Option<JobId>, Error> {
        read_again(self.coordinator, self.caller, move |views| {
            let has_all = |stored: &Artifact| {
                files.iter().all(|blob| stored.files.iter().any(|file| file.blob == *blob))
            };
            let has_checkpoint = |job: &&Job| {
                job.stored_checkpoint().is_some_and(has_all) && views.caller.can_read(job)
            };
            let unfinished = views
                .state()
                .jobs()
                .rev()
                .filter(has_checkpoint)
                .map(|job| views.state().whole_job(job.id));
            let finished = results(views, |result, _| has_all(result));
            finished.into_iter().chain(unfinished).find(|id| *id < before)
        })
        .await
    }

    async fn merges(&self, adapter: JobId) -> Result<Vec<JobId>, Error> {
        read_again(self.coordinator, self.caller, move |views| {
            results(views, |_, lineage| lineage.parents.contains(&adapter))
        })
        .await
    }

    async fn steps(&self, id: JobId) -> Result<Vec<StepMetrics>, Error> {
        self.coordinator.read_local(move |coordinator| coordinator.journal.steps(id)).await
    }

    async fn read(&self, file: &ArtifactFile) -> Result<Vec<u8>, Error> {
        read(self.coordinator, file).await
    }

    async fn registered(&self, files: Vec<BlobHash>) -> Result<Option<ModelCard>, Error> {
        let card = |state: &State| Registry::of(state).with_files(&files)?.1.card.clone();
        card_of_version(self.coordinator, self.coordinator.state(card).as_ref()).await
    }
}
