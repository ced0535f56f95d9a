//! Requests about jobs and agents.

use fleetune_shared::view::{AgentView, Explanation, HistoryView, JobView};
use fleetune_shared::{
    AgentName, JobId, JobSelection, JobSpec, PipelineSpec, PipelineView, Removal, RequestId,
    Samples, StepMetrics, SweepChange, SweepSpec, SweepView, UserName,
};
use tonic::Status;

use super::retry::RetryPolicy;
use super::{Client, ClientError, ErrorCode, Logs};
use crate::v1;

/// Outcome of one submitted job.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The job was accepted.
    Accepted(JobId),
    /// The job fits no GPU, for the given reasons.
    Refused(Box<Explanation>),
}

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
        let message = v1::SubmitRequest {
            request_id: request.0.clone(),
            specs: specs.iter().cloned().map(Into::into).collect(),
        };
        let reply =
            self.call_with_retry(|| async { self.fleet().submit(message.clone()).await }).await?;
        if reply.outcomes.len() != specs.len() {
            let (sent, got) = (specs.len(), reply.outcomes.len());
            return Err(ClientError::new(
                ErrorCode::Internal,
                format!("{sent} jobs were submitted and {got} answered"),
            ));
        }
        reply.outcomes.into_iter().map(outcome).collect()
    }

    /// Explains what would happen to a job if it were submitted now. Nothing changes.
    ///
    /// # Errors
    /// Any [`ClientError`]. A refusal is returned as an explanation.
    pub async fn plan(&self, spec: &JobSpec) -> Result<Explanation, ClientError> {
        let message = v1::PlanRequest { spec: Some(spec.clone().into()) };
        let send = || async { self.fleet().plan(message.clone()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }

    /// Returns all agents.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn agents(&self) -> Result<Vec<AgentView>, ClientError> {
        let send = || async { self.fleet().list_agents(v1::ListAgentsRequest {}).await };
        let reply = self.call_with_retry(send).await?;
        Ok(reply.agents.into_iter().map(AgentView::try_from).collect::<Result<_, _>>()?)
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
        let message =
            v1::StartSweepRequest { request_id: request.0.clone(), spec: Some(spec.into()) };
        let send = || async { self.fleet().start_sweep(message.clone()).await };
        Ok(self.call_with_retry(send).await?.sweep)
    }

    /// Returns all sweeps, newest first.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn sweeps(&self) -> Result<Vec<SweepView>, ClientError> {
        let send = || async { self.fleet().list_sweeps(v1::ListSweepsRequest {}).await };
        let reply = self.call_with_retry(send).await?;
        Ok(reply.sweeps.into_iter().map(SweepView::try_from).collect::<Result<_, _>>()?)
    }

    /// Returns a sweep.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn sweep(&self, name: &str) -> Result<SweepView, ClientError> {
        let message = v1::SweepRequest { sweep: name.to_owned() };
        let send = || async { self.fleet().get_sweep(message.clone()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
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
        let message =
            v1::ChangeSweepRequest { sweep: name.to_owned(), change: Some(change.into()) };
        let send = || async { self.fleet().change_sweep(message.clone()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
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
        let message =
            v1::StartPipelineRequest { request_id: request.0.clone(), spec: Some(spec.into()) };
        let call = || async { self.fleet().start_pipeline(message.clone()).await };
        Ok(self.call_with_retry(call).await?.pipeline)
    }

    /// Returns all pipelines, newest first.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn pipelines(&self) -> Result<Vec<PipelineView>, ClientError> {
        let call = || async { self.fleet().list_pipelines(v1::ListPipelinesRequest {}).await };
        let reply = self.call_with_retry(call).await?;
        Ok(reply.pipelines.into_iter().map(PipelineView::try_from).collect::<Result<_, _>>()?)
    }

    /// Returns a pipeline.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn pipeline(&self, name: &str) -> Result<PipelineView, ClientError> {
        let message = v1::PipelineRequest { pipeline: name.to_owned() };
        let send = || async { self.fleet().get_pipeline(message.clone()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }

    /// Cancels a pipeline with its jobs and sweeps.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`], [`ErrorCode::Refused`] if it has ended, and any other
    /// [`ClientError`].
    pub async fn cancel_pipeline(&self, name: &str) -> Result<PipelineView, ClientError> {
        let message = v1::PipelineRequest { pipeline: name.to_owned() };
        let call = || async { self.fleet().cancel_pipeline(message.clone()).await };
        Ok(self.call_with_retry(call).await?.try_into()?)
    }

    /// Returns a job as it was accepted, with its work and inputs.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn job_spec(&self, id: JobId) -> Result<JobSpec, ClientError> {
        let send = || async { self.fleet().get_job_spec(request(id)).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }

    /// Returns the latest sample answers of a job; `None` if it has sent none.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn samples(&self, id: JobId) -> Result<Option<Samples>, ClientError> {
        let send = || async { self.fleet().get_samples(request(id)).await };
        Ok(self.call_with_retry(send).await?.samples.map(Into::into))
    }

    /// Explains why a job waits, with the values of every GPU.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn explain(&self, id: JobId) -> Result<Explanation, ClientError> {
        let send = || async { self.fleet().explain(request(id)).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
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
        let mut stream = self.fleet().metrics(request(id)).await?.into_inner();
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
        let send = || async { self.fleet().cancel(request(id)).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }

    /// Removes stored files that no job refers to, and returns their number.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn collect_garbage(&self) -> Result<u64, ClientError> {
        let call = || async { self.fleet().collect_garbage(v1::CollectGarbageRequest {}).await };
        Ok(self.call_with_retry(call).await?.removed)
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
        let message = v1::ShareRequest { job: id.0, user: user.to_string(), undo };
        let send = || async { self.fleet().share(message.clone()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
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
        let message = v1::RemoveRequest { dry_run, ..selection.clone().into() };
        let send = || async { self.fleet().remove_jobs(message.clone()).await };
        Ok(self.call_with_retry(send).await?.into())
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
        let message = v1::RemoveRequest { dry_run, ..selection.clone().into() };
        let send = || async { self.fleet().remove_files(message.clone()).await };
        Ok(self.call_with_retry(send).await?.into())
    }

    /// Removes an agent that is not connected.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`] if the agent is connected, [`ErrorCode::NotFound`] and any other
    /// [`ClientError`].
    pub async fn forget_agent(&self, agent: &AgentName) -> Result<(), ClientError> {
        let message = v1::AgentRequest { agent: agent.as_str().to_owned() };
        let send = || async { self.fleet().forget_agent(message.clone()).await };
        self.call_with_retry(send).await.map(drop)
    }

    /// Returns the accuracy of estimates, and the corrections learned from past attempts.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn history(&self) -> Result<HistoryView, ClientError> {
        let send = || async { self.fleet().history(v1::HistoryRequest {}).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }

    /// Starts or stops draining an agent. A draining agent finishes its jobs and gets no new ones.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn drain(&self, agent: &AgentName, draining: bool) -> Result<AgentView, ClientError> {
        let message = v1::DrainRequest { agent: agent.as_str().to_owned(), draining };
        let send = || async { self.fleet().drain(message.clone()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }

    /// Pauses or resumes an agent. Jobs leave a paused agent at once, and it gets no new ones.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`] and any other [`ClientError`].
    pub async fn pause(&self, agent: &AgentName, paused: bool) -> Result<AgentView, ClientError> {
        let message = v1::PauseRequest { agent: agent.as_str().to_owned(), paused };
        let send = || async { self.fleet().pause(message.clone()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }
}

fn request(id: JobId) -> v1::JobRequest {
    v1::JobRequest { job: id.0 }
}

pub(super) fn outcome(outcome: v1::SubmitOutcome) -> Result<Outcome, ClientError> {
    match outcome.outcome {
        Some(v1::submit_outcome::Outcome::Job(id)) => Ok(Outcome::Accepted(JobId(id))),
        Some(v1::submit_outcome::Outcome::Refused(why)) => {
            Ok(Outcome::Refused(Box::new(why.try_into()?)))
        }
        None => Err(ClientError::new(ErrorCode::Internal, "a submitted job has no outcome")),
    }
}
