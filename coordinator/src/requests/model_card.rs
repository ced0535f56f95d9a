//! Model cards for the page and the hub's routes, from the jobs that a caller may read.

use std::sync::Arc;

use fleetune_card::{Jobs, ModelCard};
use fleetune_shared::internal::Open;
use fleetune_shared::view::JobView;
use fleetune_shared::{Artifact, ArtifactFile, JobId, StepMetrics};
use tokio_stream::StreamExt;

use super::caller::Caller;
use super::views::read_again;
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Returns `README.md` for weights of a job, after a read barrier.
pub(crate) async fn readme(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    job: &JobView,
    weights: &Artifact,
) -> Result<String, Error> {
    Ok(Box::pin(ModelCard::of_job(&Readable { coordinator, caller }, job, weights))
        .await?
        .markdown())
}

struct Readable<'a> {
    coordinator: &'a Arc<Coordinator>,
    caller: &'a Caller,
}

impl Jobs for Readable<'_> {
    type Error = Error;

    async fn readable(&self, ids: Vec<JobId>) -> Result<Vec<JobView>, Error> {
        let jobs =
            read_again(self.coordinator, self.caller, |views| views.whole_jobs(ids.into_iter()));
        Ok(jobs.await?.into_iter().map(Open::into_released).collect())
    }

    async fn steps(&self, id: JobId) -> Result<Vec<StepMetrics>, Error> {
        self.coordinator.read_local(move |coordinator| coordinator.journal.steps(id)).await
    }

    async fn read(&self, file: &ArtifactFile) -> Result<Vec<u8>, Error> {
        let mut chunks = self.coordinator.read_blob(file.blob, (0, 0), ()).await?;
        let mut content = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|why| Error::Internal(format!("{}: {why}", file.name)))?;
            content.extend_from_slice(&chunk.bytes);
        }
        Ok(content)
    }
}
