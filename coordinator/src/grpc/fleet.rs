//! Requests of users. The gate has checked their roles.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleetune_proto::client::Remarks;
use fleetune_proto::convert::extended::Extended;
use fleetune_proto::v1::submission_request::Submission;
use fleetune_proto::v1::{self, annotations_server, fleet_server, job_views_server};
use fleetune_scheduler::state::{Command, Refusal, State};
use fleetune_scheduler::{admit, view};
use fleetune_shared::open_view::JobDetails;
use fleetune_shared::view::JobFilter;
use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{AgentName, AnnotationChange, JobId, JobSpec, Role, SweepChange, Weights};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::StreamExt;
use tonic::codegen::BoxStream;
use tonic::{Response, Status};

use super::access::{agent_name, user_name};
use super::service::{Call, Reply, service};
use super::{ANSWERS_WAITING_MAX, Stream, admission, removal, watch};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::replication::Removed;
use crate::requests::control::{annotate, cancel, set_priority, stop, unless_ended};
use crate::requests::{Caller, Identity, Views, once, owner_of, pipelines, shares, sweeps, views};
use crate::tasks::spawn;

const WATCHERS_MAX: usize = 4096;
const JOBS_PER_WATCH_MAX: usize = 10_000;

pub(super) struct Fleet {
    coordinator: Arc<Coordinator>,
    watchers: Arc<Semaphore>,
}

impl Fleet {
    pub(super) fn new(coordinator: Arc<Coordinator>) -> Self {
        Self { coordinator, watchers: Arc::new(Semaphore::new(WATCHERS_MAX)) }
    }

    async fn read<T: Send + 'static>(
        &self,
        caller: &Caller,
        read: impl FnOnce(&Views<'_>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        views::read(&self.coordinator, caller, read).await
    }

    /// Returns the current view of a job, after the check of the caller's access has passed a read
    /// barrier.
    async fn details(&self, caller: &Caller, id: JobId) -> Result<JobDetails, Error> {
        let view = views::read_again(&self.coordinator, caller, move |views| views.job(id)).await?;
        view.ok_or(Error::Refused(Refusal::UnknownJob(id)))
    }

    /// Returns the reply to a change of a job, which has no extras.
    async fn job(&self, caller: &Caller, id: JobId) -> Reply<v1::Job> {
        Ok(self.details(caller, id).await?.into_released().into())
    }

    /// Returns an error unless the job exists and the caller may read and change it.
    async fn require_job(&self, caller: &Caller, id: JobId, action: &str) -> Result<(), Error> {
        self.coordinator.node.read_barrier().await?;
        self.coordinator.state(|state| caller.require_job(state, id, action))
    }

    /// Returns an error unless the job exists and the caller may read it.
    async fn require_read(&self, caller: &Caller, id: JobId, action: &str) -> Result<(), Error> {
        self.coordinator.node.read_barrier().await?;
        self.coordinator.state(|state| caller.require_read(state, id, action))
    }

    /// Proposes a command for an agent and returns the agent's new view.
    async fn update_agent(
        &self,
        caller: &Caller,
        agent: String,
        command: impl FnOnce(AgentName) -> Command,
    ) -> Result<v1::Agent, Error> {
        let name = agent_name(agent)?;
        once::propose(&self.coordinator, caller, command(name.clone())).await?;
        let agents = self.read(caller, |views| views.agents()).await?;
        let agent = agents.into_iter().find(|agent| agent.name == name);
        Ok(agent.ok_or(Refusal::UnknownAgent(name))?.into_released().into())
    }

    /// Starts a task that sends a stream. Returns an error if too many streams are open.
    fn spawn_stream<T, F>(
        &self,
        task: impl FnOnce(Arc<Coordinator>, mpsc::Sender<Result<T, Status>>) -> F,
    ) -> Reply<Stream<T>>
    where
        T: Send + 'static,
        F: Future + Send + 'static,
    {
        let permit = Arc::clone(&self.watchers).try_acquire_owned().map_err(|_| Error::Busy)?;
        let (sender, receiver) = mpsc::channel(ANSWERS_WAITING_MAX);
        let task = task(Arc::clone(&self.coordinator), sender);
        spawn(async move {
            let _permit = permit;
            // The client sees every error as the end of the stream.
            task.await;
        });
        Ok(Stream::new(receiver))
    }
}

/// Returns the subject of a change that can be undone.
fn undoable(subject: &str, is_undone: bool) -> String {
    format!("{subject}{}", if is_undone { " (undo)" } else { "" })
}

/// Returns the function that converts every message of a stream.
fn each<A: Send + 'static, B: 'static>(convert: fn(A) -> B) -> impl Fn(Stream<A>) -> BoxStream<B> {
    move |stream| Box::pin(stream.map(move |message| message.map(convert)))
}

service!(job_views_server::JobViews for Fleet {
    get_job(v1::JobRequest) -> v1::ExtendedReply => Extended::encode;
    get_jobs(v1::GetJobsRequest) -> v1::ExtendedReply => Extended::encode;
    list_jobs(v1::ListJobsRequest) -> v1::ExtendedReply => Extended::encode;
    queue(v1::QueueRequest) -> v1::ExtendedReply => Extended::encode;
    watch(v1::WatchRequest) -> BoxStream<v1::ExtendedReply> as WatchStream => each(Extended::encode);
    watch_jobs(v1::WatchJobsRequest) -> BoxStream<v1::ExtendedReply> as WatchJobsStream => each(Extended::encode);
});

service!(fleet_server::Fleet for Fleet {
    submit(v1::SubmitRequest) -> v1::SubmitReply;
    plan(v1::PlanRequest) -> v1::Explanation;
    list_jobs(v1::ListJobsRequest) -> v1::ListJobsReply => Extended::into_released;
    queue(v1::QueueRequest) -> v1::ListJobsReply => Extended::into_released;
    list_agents(v1::ListAgentsRequest) -> v1::ListAgentsReply;
    get_job(v1::JobRequest) -> v1::Job => Extended::into_released;
    get_jobs(v1::GetJobsRequest) -> v1::GetJobsReply => Extended::into_released;
    compare(v1::CompareRequest) -> v1::CompareReply;
    explain(v1::JobRequest) -> v1::Explanation;
    watch(v1::WatchRequest) -> BoxStream<v1::WatchEvent> as WatchStream => each(Extended::into_released);
    watch_jobs(v1::WatchJobsRequest) -> BoxStream<v1::JobsChanged> as WatchJobsStream => each(Extended::into_released);
    metrics(v1::JobRequest) -> Stream<v1::StepMetrics> as MetricsStream;
    get_job_spec(v1::JobRequest) -> v1::JobSpec;
    get_samples(v1::JobRequest) -> v1::GetSamplesReply;
    logs(v1::LogsRequest) -> Stream<v1::LogLine> as LogsStream;
    cancel(v1::JobRequest) -> v1::Job;
    stop_job(v1::StopJobRequest) -> v1::Job;
    resume_job(v1::ResumeJobRequest) -> v1::SubmitOutcome;
    set_priority(v1::SetPriorityRequest) -> v1::Job;
    collect_garbage(v1::CollectGarbageRequest) -> v1::CollectGarbageReply;
    share(v1::ShareRequest) -> v1::Job;
    start_sweep(v1::StartSweepRequest) -> v1::SweepRequest;
    list_sweeps(v1::ListSweepsRequest) -> v1::ListSweepsReply;
    get_sweep(v1::SweepRequest) -> v1::Sweep;
    change_sweep(v1::ChangeSweepRequest) -> v1::Sweep;
    start_pipeline(v1::StartPipelineRequest) -> v1::PipelineRequest;
    list_pipelines(v1::ListPipelinesRequest) -> v1::ListPipelinesReply;
    get_pipeline(v1::PipelineRequest) -> v1::Pipeline;
    cancel_pipeline(v1::PipelineRequest) -> v1::Pipeline;
    history(v1::HistoryRequest) -> v1::HistoryReply;
    drain(v1::DrainRequest) -> v1::Agent;
    pause(v1::PauseRequest) -> v1::Agent;
    remove_jobs(v1::RemoveRequest) -> v1::RemoveReply;
    remove_files(v1::RemoveRequest) -> v1::RemoveReply;
    forget_agent(v1::AgentRequest) -> v1::ForgetAgentReply;
});

impl Fleet {
    async fn submit(&self, call: Call<v1::SubmitRequest>) -> Reply<Response<v1::SubmitReply>> {
        let message = Submission::Jobs(call.request);
        let (outcomes, remarks) =
            admission::submit_jobs(&self.coordinator, &call.caller, message, Vec::new()).await?;
        Ok(remarks.reply(v1::SubmitReply { outcomes }))
    }

    async fn plan(&self, call: Call<v1::PlanRequest>) -> Reply<v1::Explanation> {
        let spec =
            call.request.spec.ok_or_else(|| Error::Invalid("a plan without a job".into()))?;
        let spec = JobSpec::try_from(spec)?;
        let spec = JobSpec { user: owner_of(&call.caller, spec.user)?, ..spec };
        let spec = self.coordinator.state(|state| admit::job_without_inputs(state, spec))?;
        Ok(self.read(&call.caller, |views| views.plan(spec)).await?.into())
    }

    async fn list_jobs(
        &self,
        call: Call<v1::ListJobsRequest>,
    ) -> Reply<Extended<v1::ListJobsReply>> {
        let Call { caller, request, .. } = call;
        // Results are visible to their owner only.
        let own = request.own || (request.results && !caller.is_admin());
        let filter = JobFilter::try_from(request)?;
        let user = caller.user().filter(|_| own).map(ToString::to_string).or(filter.user);
        let filter = JobFilter { user, ..filter };
        Ok(self.read(&caller, move |views| views.page(&filter)).await?.into())
    }

    async fn queue(&self, call: Call<v1::QueueRequest>) -> Reply<Extended<v1::ListJobsReply>> {
        Ok(self.read(&call.caller, move |views| views.queue(call.request.limit)).await?.into())
    }

    async fn list_agents(&self, call: Call<v1::ListAgentsRequest>) -> Reply<v1::ListAgentsReply> {
        let agents = self.read(&call.caller, |views| views.agents()).await?;
        let agents = agents.into_iter().map(|agent| agent.into_released().into()).collect();
        Ok(v1::ListAgentsReply { agents })
    }

    async fn get_job(&self, call: Call<v1::JobRequest>) -> Reply<Extended<v1::Job>> {
        let id = JobId(call.request.job);
        self.require_read(&call.caller, id, "see its recipe and results").await?;
        Ok(Extended::of_job(self.details(&call.caller, id).await?, |job: v1::Job| job))
    }

    async fn get_jobs(&self, call: Call<v1::GetJobsRequest>) -> Reply<Extended<v1::GetJobsReply>> {
        let read = move |views: &Views<'_>| {
            let mut ids = call.request.jobs.into_iter().map(JobId);
            let jobs = views.whole_jobs(&mut ids);
            let remaining = ids.map(|id| id.0).collect();
            Extended::of_jobs(jobs, |jobs| v1::GetJobsReply { jobs, remaining })
        };
        self.read(&call.caller, read).await
    }

    async fn compare(&self, call: Call<v1::CompareRequest>) -> Reply<v1::CompareReply> {
        super::compare::compare(&self.coordinator, &call.caller, call.request).await
    }

    async fn explain(&self, call: Call<v1::JobRequest>) -> Reply<v1::Explanation> {
        let id = JobId(call.request.job);
        Ok(self.read(&call.caller, move |views| views.explain(id)).await??.into())
    }

    async fn watch(&self, call: Call<v1::WatchRequest>) -> Reply<Stream<Extended<v1::WatchEvent>>> {
        let v1::WatchRequest { job, logs } = call.request;
        self.require_read(&call.caller, JobId(job), "watch it").await?;
        self.spawn_stream(|coordinator, sender| {
            watch::job(coordinator, call.caller, JobId(job), logs, sender)
        })
    }

    async fn watch_jobs(
        &self,
        call: Call<v1::WatchJobsRequest>,
    ) -> Reply<Stream<Extended<v1::JobsChanged>>> {
        let ids: BTreeSet<JobId> = call.request.jobs.into_iter().map(JobId).collect();
        if ids.len() > JOBS_PER_WATCH_MAX {
            let message = format!("{} jobs, expected at most {JOBS_PER_WATCH_MAX}", ids.len());
            return Err(Error::LimitExceeded(message));
        }
        self.coordinator.node.read_barrier().await?;
        self.spawn_stream(|coordinator, sender| watch::jobs(coordinator, call.caller, ids, sender))
    }

    async fn metrics(&self, call: Call<v1::JobRequest>) -> Reply<Stream<v1::StepMetrics>> {
        let id = JobId(call.request.job);
        self.require_read(&call.caller, id, "read its metrics").await?;
        self.spawn_stream(|coordinator, sender| watch::metrics(coordinator, id, sender))
    }

    async fn get_job_spec(&self, call: Call<v1::JobRequest>) -> Reply<v1::JobSpec> {
        let id = JobId(call.request.job);
        self.require_read(&call.caller, id, "submit it again").await?;
        Ok(self.read(&call.caller, move |views| views.job_spec(id)).await??.into())
    }

    async fn get_samples(&self, call: Call<v1::JobRequest>) -> Reply<v1::GetSamplesReply> {
        let id = JobId(call.request.job);
        self.require_read(&call.caller, id, "read its sample answers").await?;
        let samples =
            self.read(&call.caller, move |views| views.coordinator.journal.samples(id)).await?;
        Ok(v1::GetSamplesReply { samples: samples.map(Into::into) })
    }

    async fn logs(&self, call: Call<v1::LogsRequest>) -> Reply<Stream<v1::LogLine>> {
        let v1::LogsRequest { job, follow } = call.request;
        self.require_read(&call.caller, JobId(job), "read its log").await?;
        self.spawn_stream(|coordinator, sender| {
            watch::logs(coordinator, JobId(job), follow, sender)
        })
    }

    async fn cancel(&self, call: Call<v1::JobRequest>) -> Reply<v1::Job> {
        let id = JobId(call.request.job);
        unless_ended(cancel(&self.coordinator, &call.caller, id).await)?;
        self.job(&call.caller, id).await
    }

    async fn stop_job(&self, call: Call<v1::StopJobRequest>) -> Reply<v1::Job> {
        let id = JobId(call.request.job);
        let keep = call.request.keep.map(|_| Weights::try_from(call.request.keep())).transpose()?;
        unless_ended(stop(&self.coordinator, &call.caller, id, keep).await)?;
        self.job(&call.caller, id).await
    }

    async fn resume_job(
        &self,
        call: Call<v1::ResumeJobRequest>,
    ) -> Reply<Response<v1::SubmitOutcome>> {
        let message = Submission::Resume(call.request);
        let (mut outcomes, remarks) =
            admission::submit_jobs(&self.coordinator, &call.caller, message, Vec::new()).await?;
        let missing = || Error::Internal("a job has no outcome".into());
        Ok(remarks.reply(outcomes.pop().ok_or_else(missing)?))
    }

    async fn set_priority(&self, call: Call<v1::SetPriorityRequest>) -> Reply<v1::Job> {
        let v1::SetPriorityRequest { job, priority } = call.request;
        unless_ended(set_priority(&self.coordinator, &call.caller, JobId(job), priority).await)?;
        self.job(&call.caller, JobId(job)).await
    }

    async fn collect_garbage(
        &self,
        _: Call<v1::CollectGarbageRequest>,
    ) -> Reply<v1::CollectGarbageReply> {
        let removed = self.coordinator.sweep_blobs(Removed::Nothing).await? as u64;
        self.coordinator.start_sweeps();
        Ok(v1::CollectGarbageReply { removed })
    }

    async fn share(&self, call: Call<v1::ShareRequest>) -> Reply<v1::Job> {
        let v1::ShareRequest { job, user, undo } = call.request;
        call.caller.set_subject(undoable(&format!("{job} with {user}"), undo));
        self.require_job(&call.caller, JobId(job), "share it").await?;
        shares::share(&self.coordinator, &call.caller, JobId(job), user_name(user)?, !undo).await?;
        self.job(&call.caller, JobId(job)).await
    }

    async fn start_sweep(
        &self,
        call: Call<v1::StartSweepRequest>,
    ) -> Reply<Response<v1::SweepRequest>> {
        let message = Submission::Sweep(call.request);
        let (sweep, remarks) =
            admission::start(&self.coordinator, &call.caller, message, Vec::new()).await?;
        Ok(remarks.reply(v1::SweepRequest { sweep }))
    }

    async fn list_sweeps(&self, call: Call<v1::ListSweepsRequest>) -> Reply<v1::ListSweepsReply> {
        let all =
            |views: &Views<'_>| views.all(GroupKind::Sweep, |name| views.released_sweep(name));
        let sweeps = self.read(&call.caller, all).await??;
        Ok(v1::ListSweepsReply { sweeps: sweeps.into_iter().map(Into::into).collect() })
    }

    async fn get_sweep(&self, call: Call<v1::SweepRequest>) -> Reply<Response<v1::Sweep>> {
        let reply = self.read(&call.caller, move |views| {
            let mut remarks = Remarks::default();
            remarks.idle_keys = views.idle_keys(&call.request.sweep);
            views.released_sweep(&call.request.sweep).map(|sweep| remarks.reply(sweep.into()))
        });
        reply.await?
    }

    async fn change_sweep(&self, call: Call<v1::ChangeSweepRequest>) -> Reply<v1::Sweep> {
        let v1::ChangeSweepRequest { sweep, change } = call.request;
        let change = change.ok_or_else(|| Error::Invalid("a sweep without a change".into()))?;
        let change = SweepChange::try_from(change)?;
        Ok(sweeps::apply(&self.coordinator, &call.caller, sweep, change)
            .await?
            .into_released()
            .into())
    }

    async fn start_pipeline(
        &self,
        call: Call<v1::StartPipelineRequest>,
    ) -> Reply<Response<v1::PipelineRequest>> {
        let message = Submission::Pipeline(call.request);
        let (pipeline, remarks) =
            admission::start(&self.coordinator, &call.caller, message, Vec::new()).await?;
        Ok(remarks.reply(v1::PipelineRequest { pipeline }))
    }

    async fn list_pipelines(
        &self,
        call: Call<v1::ListPipelinesRequest>,
    ) -> Reply<v1::ListPipelinesReply> {
        let all = |views: &Views<'_>| views.all(GroupKind::Pipeline, |name| views.pipeline(name));
        let pipelines = self.read(&call.caller, all).await??;
        let pipelines = pipelines.into_iter().map(|it| it.into_released().into()).collect();
        Ok(v1::ListPipelinesReply { pipelines })
    }

    async fn get_pipeline(&self, call: Call<v1::PipelineRequest>) -> Reply<v1::Pipeline> {
        let name = call.request.pipeline;
        Ok(self
            .read(&call.caller, move |views| views.pipeline(&name))
            .await??
            .into_released()
            .into())
    }

    async fn cancel_pipeline(&self, call: Call<v1::PipelineRequest>) -> Reply<v1::Pipeline> {
        pipelines::cancel(&self.coordinator, &call.caller, call.request.pipeline).await
    }

    async fn history(&self, _: Call<v1::HistoryRequest>) -> Reply<v1::HistoryReply> {
        let history = |coordinator: &Coordinator| coordinator.state(view::history);
        Ok(self.coordinator.read_consistent(history).await?.into())
    }

    async fn drain(&self, call: Call<v1::DrainRequest>) -> Reply<v1::Agent> {
        let v1::DrainRequest { agent, draining } = call.request;
        call.caller.set_subject(undoable(&agent, !draining));
        let command = |agent| Command::Drain { agent, draining };
        self.update_agent(&call.caller, agent, command).await
    }

    async fn pause(&self, call: Call<v1::PauseRequest>) -> Reply<v1::Agent> {
        let v1::PauseRequest { agent, paused } = call.request;
        call.caller.set_subject(undoable(&agent, !paused));
        if !matches!(call.caller.identity(), Identity::Agent(own) if own.as_str() == agent) {
            call.caller.require(Role::Admin, "pause other agents")?;
        }
        let command = |agent| Command::Pause { agent, paused };
        self.update_agent(&call.caller, agent, command).await
    }

    /// Removes jobs and all files that only they need.
    async fn remove_jobs(&self, call: Call<v1::RemoveRequest>) -> Reply<Response<v1::RemoveReply>> {
        let command = |jobs| Command::RemoveJobs { jobs };
        removal::remove(&self.coordinator, call, State::removal, command).await
    }

    /// Removes the files that only these jobs need.
    async fn remove_files(
        &self,
        call: Call<v1::RemoveRequest>,
    ) -> Reply<Response<v1::RemoveReply>> {
        let now_ms = self.coordinator.clock.now_ms();
        let command = |jobs| Command::RemoveFiles { jobs, now_ms };
        removal::remove(&self.coordinator, call, State::removal_of_files, command).await
    }

    async fn forget_agent(&self, call: Call<v1::AgentRequest>) -> Reply<v1::ForgetAgentReply> {
        call.caller.set_subject(&call.request.agent);
        removal::agent(&self.coordinator, &call.caller, call.request).await
    }
}

service!(annotations_server::Annotations for Fleet {
    change(v1::ChangeAnnotationRequest) -> v1::Job;
});

impl Fleet {
    async fn change(&self, call: Call<v1::ChangeAnnotationRequest>) -> Reply<v1::Job> {
        let v1::ChangeAnnotationRequest { job, add, remove, note } = call.request;
        let change = AnnotationChange { add, remove, note };
        annotate(&self.coordinator, &call.caller, JobId(job), change).await?;
        self.job(&call.caller, JobId(job)).await
    }
}
