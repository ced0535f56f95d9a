//! Searches among the stored results that the user may read.

use fleetune_proto::Client;
use fleetune_shared::view::JobFilter;
use fleetune_shared::{Artifact, BlobHash, JobId};

use crate::Failure;

/// Number of the newest jobs with a checkpoint that are searched.
const CHECKPOINTS_MAX: usize = 100;

fn has_all(stored: &Artifact, files: &[BlobHash]) -> bool {
    files.iter().all(|blob| stored.files.iter().any(|it| it.blob == *blob))
}

/// Returns the newest job before `before` whose result has all these files; `None` for no files.
pub(crate) async fn maker_of(
    client: &Client,
    files: &[BlobHash],
    before: JobId,
) -> Result<Option<JobId>, Failure> {
    let is_wanted = |result: &Artifact| has_all(result, files);
    let mut after = if files.is_empty() { None } else { Some(before) };
    while after.is_some() {
        let filter = JobFilter { results: true, after, ..JobFilter::default() };
        let page = client.job_page(&filter).await?;
        if let Some(found) = page.jobs.iter().find(|it| it.artifact.as_ref().is_some_and(is_wanted))
        {
            return Ok(Some(found.id));
        }
        after = page.next;
    }
    Ok(None)
}

/// Returns a job shortly before `before` whose stored checkpoint has all these files.
pub(crate) async fn checkpoint_maker_of(
    client: &Client,
    files: &[BlobHash],
    before: JobId,
) -> Result<Option<JobId>, Failure> {
    let filter = JobFilter { after: Some(before), ..JobFilter::default() };
    let page = client.job_page(&filter).await?;
    let saved = page.jobs.iter().filter(|job| job.checkpoint_step.is_some());
    let ids = Vec::from_iter(saved.map(|job| job.id).take(CHECKPOINTS_MAX));
    let jobs = client.readable_jobs(&ids).await?;
    let found =
        jobs.iter().find(|job| job.checkpoint.as_ref().is_some_and(|it| has_all(it, files)));
    Ok(found.map(|job| job.id))
}

/// Returns the jobs that have merged the adapter of a job, newest first.
pub(crate) async fn merges_of(client: &Client, adapter: JobId) -> Result<Vec<JobId>, Failure> {
    let mut merges = Vec::new();
    let mut filter = JobFilter { results: true, ..JobFilter::default() };
    loop {
        let page = client.job_page(&filter).await?;
        let lineages = page.jobs.iter().filter_map(|job| job.lineage.as_ref());
        merges.extend(lineages.filter(|it| it.parents.contains(&adapter)).map(|it| it.job));
        match page.next {
            Some(next) if next > adapter => filter.after = Some(next),
            _ => return Ok(merges),
        }
    }
}
