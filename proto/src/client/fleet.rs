//! Requests about jobs and agents.

use fleetune_shared::view::{AgentView, Explanation, HistoryView, JobView};
use fleetune_shared::{
    AgentName, JobId, JobSelection, JobSpec, PipelineSpec, PipelineView, Removal, RequestId,
    Samples, StepMetrics, Submission, SweepChange, SweepSpec, SweepView, UserName,
};
use tonic::Status;

use super::retry::RetryPolicy;
use super::{Client, ClientError, ErrorCode, Logs};
pub use crate::routes::messages::Outcome;
use crate::routes::messages::{
    AgentSwitch, ChangeSweepRequest, RemoveRequest, ShareRequest, WorkRequest,
};
use crate::{routes, v1};

impl Client {
    /// Submits jobs and returns one outcome for each, in the same order. A retry with the same
    /// request id returns the first reply.
    ///
    /// # Errors
    /// Any [`ClientError`]. A job that fits no GPU is an [`Outcome`], not an error.
    pub async fn submit(
        &self,
        request: &RequestId,
        specs: &[JobSpec],
    ) -> Result<Vec<Outcome>, ClientError> {
        let submission = Submission::Jobs(specs.to_vec());
        let (outcomes, _) = self.submit_annotated(request, submission.into()).await?;
        if outcomes.len() != specs.len() {
            let (sent, got) = (specs.len(), outcomes.len());
            return Err(ClientError::new(
                ErrorCode::Internal,
                format!("{sent} jobs were submitted and {got} answered"),
            ));
        }
        Ok(outcomes)
    }

    /// Explains what would happen to a job if it were submitted now. Nothing changes.
    ///
    /// # Errors
    /// Any [`ClientError`]. A refusal is returned as an explanation.
    pub async fn plan(&self, spec: &JobSpec) -> Result<Explanation, ClientError> {
        self.ask(routes::PLAN_JOB, spec).await
    }

    /// Returns all agents.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn agents(&self) -> Result<Vec<AgentView>, ClientError> {
        self.ask(routes::LIST_AGENTS, &()).await
    }

    /// Submits a sweep and returns its name. A retry with the same request id returns the same name.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn start_sweep(
        &self,
        request: &RequestId,
        spec: SweepSpec,
    ) -> Result<String, ClientError> {
        self.ask(routes::START_SWEEP, &WorkRequest { request_id: request.clone(), work: spec })
            .await
    }

    /// Pauses, resumes, cancels or extends a sweep.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`], [`ErrorCode::Refused`] if its phase does not allow the change, and
    /// any other [`ClientError`].
    pub async fn change_sweep(
        &self,
        name: &str,
        change: SweepChange,
    ) -> Result<SweepView, ClientError> {
        self.ask(routes::CHANGE_SWEEP, &ChangeSweepRequest { sweep: name.to_owned(), change }).await
    }

    /// Submits a pipeline and returns its name. A retry with the same request id returns the same
    /// name.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn start_pipeline(
        &self,
        request: &RequestId,
        spec: PipelineSpec,
    ) -> Result<String, ClientError> {
        self.ask(routes::START_PIPELINE, &WorkRequest { request_id: request.clone(), work: spec })
            .await
    }

    /// Cancels a pipeline with its jobs and sweeps.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`], [`ErrorCode::Refused`] if it has ended, and any other
    /// [`ClientError`].
    pub async fn cancel_pipeline(&self, name: &str) -> Result<PipelineView, ClientError> {
        self.ask(routes::CANCEL_PIPELINE, &name.to_owned()).await
    }

    /// Returns a job as it was accepted, with its work and inputs.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn job_spec(&self, id: JobId) -> Result<JobSpec, ClientError> {
        self.ask(routes::GET_JOB_SPEC, &id).await
    }

    /// Returns the latest sample answers of a job; `None` if it has sent none.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn samples(&self, id: JobId) -> Result<Option<Samples>, ClientError> {
        self.ask(routes::GET_SAMPLES, &id).await
    }

    /// Explains why a job waits, with the values of every GPU.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn explain(&self, id: JobId) -> Result<Explanation, ClientError> {
        self.ask(routes::EXPLAIN_JOB, &id).await
    }

    /// Returns the metrics of all steps so far, oldest first.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn metrics(&self, id: JobId) -> Result<Vec<StepMetrics>, ClientError> {
        let mut retry = RetryPolicy::new();
        loop {
            match self.metrics_once(id).await {
                Ok(metrics) => return metrics,
                Err(status) => retry.wait_for_retry(self, &status).await?,
            }
        }
    }

    async fn metrics_once(
        &self,
        id: JobId,
    ) -> Result<Result<Vec<StepMetrics>, ClientError>, Status> {
        let mut stream = self.fleet().metrics(v1::JobRequest { job: id.0 }).await?.into_inner();
        let mut metrics = Vec::new();
        while let Some(step) = stream.message().await? {
            match step.try_into() {
                Ok(step) => metrics.push(step),
                Err(error) => return Ok(Err(crate::ConvertError::into(error))),
            }
        }
        Ok(Ok(metrics))
    }

    /// Streams the log lines of a job, including new ones if `follow` is set.
    #[must_use]
    pub fn logs(&self, id: JobId, follow: bool) -> Logs {
        Logs::new(self.clone(), id, follow)
    }

    /// Cancels a job. A job that has ended does not change.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn cancel(&self, id: JobId) -> Result<JobView, ClientError> {
        self.ask(routes::CANCEL_JOB, &id).await
    }

    /// Removes stored files that no job refers to, and returns their number.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn collect_garbage(&self) -> Result<u64, ClientError> {
        self.ask(routes::COLLECT_GARBAGE, &()).await
    }

    /// Lets another user read a job with its log and files, or ends that.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn share(
        &self,
        id: JobId,
        user: &UserName,
        undo: bool,
    ) -> Result<JobView, ClientError> {
        self.ask(routes::SHARE_JOB, &ShareRequest { job: id, user: user.clone(), undo }).await
    }

    /// Removes jobs that have ended, with their logs and all stored files that no other job needs.
    /// With `dry_run`, it only returns what would be removed.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`] if one of the jobs has not ended, [`ErrorCode::NotFound`] and any
    /// other [`ClientError`].
    pub async fn remove_jobs(
        &self,
        selection: &JobSelection,
        dry_run: bool,
    ) -> Result<Removal, ClientError> {
        self.ask(routes::REMOVE_JOBS, &RemoveRequest { selection: selection.clone(), dry_run })
            .await
    }

    /// Removes only the stored files of jobs that have ended. The jobs and their logs stay.
    ///
    /// # Errors
    /// As [`Client::remove_jobs`].
    pub async fn remove_files(
        &self,
        selection: &JobSelection,
        dry_run: bool,
    ) -> Result<Removal, ClientError> {
        self.ask(routes::REMOVE_FILES, &RemoveRequest { selection: selection.clone(), dry_run })
            .await
    }

    /// Removes an agent that is not connected.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`] if the agent is connected, [`ErrorCode::NotFound`] and any other
    /// [`ClientError`].
    pub async fn forget_agent(&self, agent: &AgentName) -> Result<(), ClientError> {
        self.ask(routes::FORGET_AGENT, agent).await
    }

    /// Returns the accuracy of estimates, and the corrections learned from past attempts.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn history(&self) -> Result<HistoryView, ClientError> {
        self.ask(routes::GET_HISTORY, &()).await
    }

    /// Starts or stops draining an agent. A draining agent finishes its jobs and gets no new ones.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn drain(&self, agent: &AgentName, draining: bool) -> Result<AgentView, ClientError> {
        self.ask(routes::DRAIN_AGENT, &AgentSwitch { agent: agent.clone(), is_on: draining }).await
    }

    /// Pauses or resumes an agent. Jobs leave a paused agent at once, and it gets no new ones.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn pause(&self, agent: &AgentName, paused: bool) -> Result<AgentView, ClientError> {
        self.ask(routes::PAUSE_AGENT, &AgentSwitch { agent: agent.clone(), is_on: paused }).await
    }
}
