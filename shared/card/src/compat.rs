//! The released way to a job's card, whose views lack their extras.

use fleetune_shared::internal::{JobDetails, ReleasedView};
use fleetune_shared::view::JobView;
use fleetune_shared::{Artifact, ArtifactFile, BlobHash, JobId, StepMetrics};

use crate::card::ModelCard;
use crate::job::{JobSource, job_card};

/// A fleet as one reader sees it.
pub trait Jobs: Sync {
    /// Error of a request.
    type Error;
    /// Returns those of these jobs that exist, and that the reader may read, in the same order.
    fn readable(
        &self,
        ids: Vec<JobId>,
    ) -> impl Future<Output = Result<Vec<JobView>, Self::Error>> + Send;
    /// Returns the metrics of a readable job.
    fn steps(
        &self,
        id: JobId,
    ) -> impl Future<Output = Result<Vec<StepMetrics>, Self::Error>> + Send;
    /// Returns a small file of a readable job.
    fn read(
        &self,
        file: &ArtifactFile,
    ) -> impl Future<Output = Result<Vec<u8>, Self::Error>> + Send;
    /// Returns the newest readable job before `before` whose stored result has all these files, or
    /// else one whose checkpoint has them. The default finds none, and a card has only the stages that are named by number.
    fn maker(
        &self,
        files: Vec<BlobHash>,
        before: JobId,
    ) -> impl Future<Output = Result<Option<JobId>, Self::Error>> + Send {
        let _ = (files, before);
        async { Ok(None) }
    }
    /// Returns the readable jobs whose stored result is a merge of a job's adapter, newest first.
    /// The default finds none.
    fn merges(
        &self,
        adapter: JobId,
    ) -> impl Future<Output = Result<Vec<JobId>, Self::Error>> + Send {
        let _ = adapter;
        async { Ok(Vec::new()) }
    }
}

impl ModelCard {
    /// Describes the result of a job, or `weights` from its checkpoint. The views lack the token limits
    /// of evaluations, so the card does too.
    ///
    /// # Errors
    /// Those of `jobs`.
    pub async fn of_job<J: Jobs>(
        jobs: &J,
        job: &JobView,
        weights: &Artifact,
    ) -> Result<Self, J::Error> {
        Box::pin(job_card(&Released(jobs), &job.clone().with_derived_extras(), weights)).await
    }
}

struct Released<'a, J>(&'a J);

impl<J: Jobs> JobSource for Released<'_, J> {
    type Error = J::Error;

    async fn readable(&self, ids: Vec<JobId>) -> Result<Vec<JobDetails>, J::Error> {
        let views = self.0.readable(ids).await?;
        Ok(views.into_iter().map(ReleasedView::with_derived_extras).collect())
    }

    async fn steps(&self, id: JobId) -> Result<Vec<StepMetrics>, J::Error> {
        self.0.steps(id).await
    }

    async fn read(&self, file: &ArtifactFile) -> Result<Vec<u8>, J::Error> {
        self.0.read(file).await
    }

    async fn maker(&self, files: Vec<BlobHash>, before: JobId) -> Result<Option<JobId>, J::Error> {
        self.0.maker(files, before).await
    }

    async fn merges(&self, adapter: JobId) -> Result<Vec<JobId>, J::Error> {
        self.0.merges(adapter).await
    }

    async fn registered(&self, _: Vec<BlobHash>) -> Result<Option<ModelCard>, J::Error> {
        Ok(None)
    }
}
