//! Requests that stop and resume a job, and change its priority.

use fleetune_shared::view::JobView;
use fleetune_shared::{JobId, JobSpec, RequestId, Weights};

use super::{Client, ClientError};
use crate::routes;
use crate::routes::messages::{Outcome, PriorityRequest, ResumeRequest, StopRequest};

impl Client {
    /// Asks a training to end before its last step with `keep` as its result, by default the best
    /// weights if there are any. Returns before the job has ended. A job that has ended does not
    /// change.
    ///
    /// # Errors
    /// Any [`ClientError`], also for a job that is no training.
    pub async fn stop(&self, id: JobId, keep: Option<Weights>) -> Result<JobView, ClientError> {
        self.ask(routes::STOP_JOB, &StopRequest { job: id, keep }).await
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
        let (request_id, spec) = (request.clone(), spec.cloned().map(Box::new));
        let message = ResumeRequest { job: from, request_id, spec, priority: None };
        self.ask(routes::RESUME_JOB, &message).await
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
        let request_id = request.clone();
        let message = ResumeRequest { job: from, request_id, spec: None, priority };
        self.ask(routes::RESUME_JOB, &message).await
    }

    /// Changes the priority of a job. A job that has ended does not change.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn set_priority(&self, id: JobId, priority: i32) -> Result<JobView, ClientError> {
        self.ask(routes::SET_PRIORITY, &PriorityRequest { job: id, priority }).await
    }
}
