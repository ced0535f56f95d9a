//! Requests that stop and resume a job, and change its priority.

use fleetune_shared::view::JobView;
use fleetune_shared::{JobId, JobSpec, RequestId, Weights};

use super::fleet::outcome;
use super::{Client, ClientError, Outcome};
use crate::v1;

impl Client {
    /// Asks a training to end before its last step with `keep` as its result, by default the best
    /// weights if there are any. Returns before the job has ended. A job that has ended does not
    /// change.
    ///
    /// # Errors
    /// Any [`ClientError`], also for a job that is no training.
    pub async fn stop(&self, id: JobId, keep: Option<Weights>) -> Result<JobView, ClientError> {
        let keep = keep.map(|keep| v1::Weights::from(keep).into());
        let message = v1::StopJobRequest { job: id.0, keep };
        let send = || async { self.fleet().stop_job(message).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }

    /// Submits a job that continues from the checkpoint of the job `from`, which has ended. Without
    /// `spec`, it has the recipe and inputs of that job. A retry with the same request id returns
    /// the first reply.
    ///
    /// # Errors
    /// Any [`ClientError`], also if that job has no checkpoint.
    pub async fn resume(
        &self,
        request: &RequestId,
        from: JobId,
        spec: Option<&JobSpec>,
    ) -> Result<Outcome, ClientError> {
        let (request_id, spec) = (request.0.clone(), spec.cloned().map(Into::into));
        self.resume_job(v1::ResumeJobRequest { job: from.0, request_id, spec, priority: None })
            .await
    }

    /// Resumes a job with its recipe and inputs, and with `priority` instead of its own if given.
    ///
    /// # Errors
    /// As [`Self::resume`].
    pub async fn resume_with_priority(
        &self,
        request: &RequestId,
        from: JobId,
        priority: Option<i32>,
    ) -> Result<Outcome, ClientError> {
        let request_id = request.0.clone();
        self.resume_job(v1::ResumeJobRequest { job: from.0, request_id, spec: None, priority })
            .await
    }

    async fn resume_job(&self, message: v1::ResumeJobRequest) -> Result<Outcome, ClientError> {
        let send = || async { self.fleet().resume_job(message.clone()).await };
        outcome(self.call_with_retry(send).await?)
    }

    /// Changes the priority of a job. A job that has ended does not change.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn set_priority(&self, id: JobId, priority: i32) -> Result<JobView, ClientError> {
        let message = v1::SetPriorityRequest { job: id.0, priority };
        let send = || async { self.fleet().set_priority(message).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }
}
