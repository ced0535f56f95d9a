//! Requests of users.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleetune_proto::v1::{self, fleet_server, submit_outcome::Outcome};
use fleetune_scheduler::state::{Command, Refusal, Reply, Submitted};
use fleetune_scheduler::{explain, view};
use fleetune_shared::view::JobFilter;
use fleetune_shared::{AgentName, JobId, JobSpec, Role};
use tokio::sync::{Semaphore, mpsc};
use tonic::{Request, Response, Status};

use super::access::audited;
use super::{ANSWERS_WAITING_MAX, Stream, removal, watch};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::submission::{check, input_files, owner_of, request_id_of};
use crate::requests::{Caller, pipelines, sweeps};

const SPECS_PER_SUBMIT_MAX: usize = 1000;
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

    /// Identifies the caller, who must have at least this role.
    fn caller<T>(&self, request: &Request<T>, role: Role, action: &str) -> Result<Caller, Error> {
        let caller = Caller::of(&self.coordinator, request)?;
        caller.require(role, action)?;
        Ok(caller)
    }

    async fn submit_jobs(
        &self,
        caller: &Caller,
        request: v1::SubmitRequest,
    ) -> Result<v1::SubmitReply, Error> {
        let v1::SubmitRequest { request_id, specs } = request;
        let request = request_id_of(request_id)?;
        if specs.is_empty() || specs.len() > SPECS_PER_SUBMIT_MAX {
            return Err(Error::LimitExceeded(format!(
                "{} jobs in one submit, expected 1 to {SPECS_PER_SUBMIT_MAX}",
                specs.len()
            )));
        }
        let specs = specs.into_iter().map(JobSpec::try_from).collect::<Result<Vec<_>, _>>()?;
        let owned = |spec: JobSpec| {
            let user = owner_of(caller, spec.user)?;
            check(JobSpec { user, ..spec })
        };
        let specs = specs.into_iter().map(owned);
        let specs = specs.collect::<Result<Vec<_>, _>>()?;
        let files = input_files(&specs);
        let now_ms = self.coordinator.clock.now_ms();
        let command = Command::Submit { request, specs, now_ms };
        let Reply::Submitted(outcomes) = self.coordinator.submit(files, &command).await? else {
            return Err(Error::Internal("a submit got an unexpected reply".into()));
        };
        let outcomes = outcomes.into_iter().map(|outcome| v1::SubmitOutcome {
            outcome: Some(match outcome {
                Submitted::Accepted(id) => Outcome::Job(id.0),
                Submitted::Refused(why) => Outcome::Refused((*why).into()),
            }),
        });
        Ok(v1::SubmitReply { outcomes: outcomes.collect() })
    }

    /// Explains where a job would be placed now.
    async fn plan_of(&self, request: v1::PlanRequest) -> Result<v1::Explanation, Error> {
        let spec = request.spec.ok_or_else(|| Error::Invalid("a plan without a job".into()))?;
        let spec = check(JobSpec::try_from(spec)?)?;
        let explain = |coordinator: &Coordinator| {
            let (liveness, now_ms) = (coordinator.sessions.liveness(), coordinator.clock.now_ms());
            coordinator.state(|state| explain::plan(state, &liveness, spec, now_ms))
        };
        Ok(self.coordinator.read_consistent(explain).await?.into())
    }

    /// Returns the current view of a job.
    async fn job(&self, id: JobId) -> Result<v1::Job, Error> {
        let view =
            self.coordinator.read_consistent(move |coordinator| coordinator.job_view(id)).await?;
        Ok(view.ok_or(Refusal::UnknownJob(id))?.into())
    }

    async fn page(
        &self,
        caller: &Caller,
        request: v1::ListJobsRequest,
    ) -> Result<v1::ListJobsReply, Error> {
        // Results are visible to their owner only.
        let own = request.own || (request.results && !caller.is_admin());
        let user = caller.user().filter(|_| own).map(ToString::to_string);
        let filter = JobFilter { user, ..JobFilter::try_from(request)? };
        Ok(self
            .coordinator
            .read_consistent(move |coordinator| coordinator.job_page(&filter))
            .await?
            .into())
    }

    /// Returns an error unless the job exists and the caller may read and change it.
    async fn require_job(&self, caller: &Caller, id: JobId, action: &str) -> Result<(), Error> {
        self.coordinator.node.read_barrier().await?;
        self.coordinator.state(|state| caller.require_job(state, id, action))
    }

    /// Identifies the caller, who must be allowed to read the job.
    async fn require_reader<T>(
        &self,
        request: &Request<T>,
        id: JobId,
        action: &str,
    ) -> Result<(), Error> {
        let caller = Caller::of(&self.coordinator, request)?;
        self.coordinator.node.read_barrier().await?;
        let allowed = self.coordinator.state(|state| caller.require_read(state, id, action));
        if let Err(error @ Error::Denied(_)) = &allowed {
            self.coordinator.audit(&caller.to_string(), "read job", &id.to_string(), Some(error));
        }
        allowed
    }

    async fn cancel_job(&self, id: JobId) -> Result<v1::Job, Error> {
        let now_ms = self.coordinator.clock.now_ms();
        match self.coordinator.propose(&Command::Cancel { job: id, now_ms }).await {
            Ok(_) | Err(Error::Refused(Refusal::Ended { .. })) => self.job(id).await,
            Err(error) => Err(error),
        }
    }

    async fn explain_job(&self, id: JobId) -> Result<v1::Explanation, Error> {
        let explain = move |coordinator: &Coordinator| {
            let liveness = coordinator.sessions.liveness();
            coordinator.state(|state| Some(explain::job(state, &liveness, state.job(id)?)))
        };
        Ok(self.coordinator.read_consistent(explain).await?.ok_or(Refusal::UnknownJob(id))?.into())
    }

    async fn drain_agent(&self, request: v1::DrainRequest) -> Result<v1::Agent, Error> {
        let draining = request.draining;
        self.update_agent(request.agent, |agent| Command::Drain { agent, draining }).await
    }

    async fn pause_agent(&self, request: v1::PauseRequest) -> Result<v1::Agent, Error> {
        let paused = request.paused;
        self.update_agent(request.agent, |agent| Command::Pause { agent, paused }).await
    }

    /// Proposes a command for an agent and returns the agent's new view.
    async fn update_agent(
        &self,
        agent: String,
        command: impl FnOnce(AgentName) -> Command,
    ) -> Result<v1::Agent, Error> {
        let name = AgentName::try_from(agent).map_err(|e| Error::Invalid(e.to_string()))?;
        self.coordinator.propose(&command(name.clone())).await?;
        let agent = self.coordinator.agent_view(&name);
        Ok(agent.ok_or(Refusal::UnknownAgent(name))?.into())
    }

    /// Starts a task that sends a stream. Returns an error if too many streams are open.
    fn spawn_stream<T, F>(
        &self,
        task: impl FnOnce(Arc<Coordinator>, mpsc::Sender<Result<T, Status>>) -> F,
    ) -> Result<Response<Stream<T>>, Status>
    where
        T: Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let permit = Arc::clone(&self.watchers).try_acquire_owned().map_err(|_| Error::Busy)?;
        let (sender, receiver) = mpsc::channel(ANSWERS_WAITING_MAX);
        let task = task(Arc::clone(&self.coordinator), sender);
        tokio::spawn(async move {
            let _permit = permit;
            task.await;
        });
        Ok(Response::new(Stream::new(receiver)))
    }
}

#[tonic::async_trait]
impl fleet_server::Fleet for Fleet {
    async fn submit(
        &self,
        request: Request<v1::SubmitRequest>,
    ) -> Result<Response<v1::SubmitReply>, Status> {
        let caller = Caller::of(&self.coordinator, &request)?;
        let request = request.into_inner();
        let names: Vec<_> = request.specs.iter().map(|spec| spec.name.as_str()).collect();
        let names = names.join(", ");
        let submit = async {
            caller.require(Role::Submitter, "submit jobs")?;
            self.submit_jobs(&caller, request).await
        };
        audited(&self.coordinator, &caller, "submit", &names, submit).await
    }

    async fn plan(
        &self,
        request: Request<v1::PlanRequest>,
    ) -> Result<Response<v1::Explanation>, Status> {
        self.caller(&request, Role::Viewer, "plan jobs")?;
        Ok(Response::new(self.plan_of(request.into_inner()).await?))
    }

    async fn list_jobs(
        &self,
        request: Request<v1::ListJobsRequest>,
    ) -> Result<Response<v1::ListJobsReply>, Status> {
        let caller = self.caller(&request, Role::Viewer, "list jobs")?;
        Ok(Response::new(self.page(&caller, request.into_inner()).await?))
    }

    async fn queue(
        &self,
        request: Request<v1::QueueRequest>,
    ) -> Result<Response<v1::ListJobsReply>, Status> {
        self.caller(&request, Role::Viewer, "list jobs")?;
        let limit = request.into_inner().limit;
        let queue =
            self.coordinator.read_consistent(move |coordinator| coordinator.queue(limit)).await?;
        Ok(Response::new(queue.into()))
    }

    async fn list_agents(
        &self,
        request: Request<v1::ListAgentsRequest>,
    ) -> Result<Response<v1::ListAgentsReply>, Status> {
        self.caller(&request, Role::Viewer, "list agents")?;
        let agents = self.coordinator.read_consistent(Coordinator::agent_views).await?;
        let agents = agents.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ListAgentsReply { agents }))
    }

    async fn get_job(&self, request: Request<v1::JobRequest>) -> Result<Response<v1::Job>, Status> {
        let id = JobId(request.get_ref().job);
        self.require_reader(&request, id, "see its recipe and results").await?;
        Ok(Response::new(self.job(id).await?))
    }

    async fn get_jobs(
        &self,
        request: Request<v1::GetJobsRequest>,
    ) -> Result<Response<v1::GetJobsReply>, Status> {
        let caller = self.caller(&request, Role::Viewer, "list jobs")?;
        let read = move |coordinator: &Coordinator| {
            let mut ids = request.into_inner().jobs.into_iter();
            let liveness = coordinator.sessions.liveness();
            let mut jobs = coordinator.state(|state| {
                let jobs = ids.by_ref().filter_map(|id| state.job(JobId(id)));
                fleetune_scheduler::list::whole_page(
                    state,
                    &liveness,
                    jobs.filter(|job| caller.can_read(job)),
                )
            });
            for job in jobs.iter_mut().filter(|job| job.attempt.0 > 0) {
                job.latest = coordinator.journal.latest(job.id);
            }
            v1::GetJobsReply {
                jobs: jobs.into_iter().map(Into::into).collect(),
                remaining: ids.collect(),
            }
        };
        Ok(Response::new(self.coordinator.read_consistent(read).await?))
    }

    async fn explain(
        &self,
        request: Request<v1::JobRequest>,
    ) -> Result<Response<v1::Explanation>, Status> {
        self.caller(&request, Role::Viewer, "explain jobs")?;
        Ok(Response::new(self.explain_job(JobId(request.get_ref().job)).await?))
    }

    type WatchStream = Stream<v1::WatchEvent>;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let v1::WatchRequest { job, logs } = *request.get_ref();
        self.require_reader(&request, JobId(job), "watch it").await?;
        self.spawn_stream(|coordinator, sender| watch::job(coordinator, JobId(job), logs, sender))
    }

    type WatchJobsStream = Stream<v1::JobsChanged>;

    async fn watch_jobs(
        &self,
        request: Request<v1::WatchJobsRequest>,
    ) -> Result<Response<Self::WatchJobsStream>, Status> {
        self.caller(&request, Role::Viewer, "watch jobs")?;
        let ids: BTreeSet<JobId> = request.into_inner().jobs.into_iter().map(JobId).collect();
        if ids.len() > JOBS_PER_WATCH_MAX {
            let message = format!("{} jobs, expected at most {JOBS_PER_WATCH_MAX}", ids.len());
            return Err(Error::LimitExceeded(message).into());
        }
        self.coordinator.node.read_barrier().await.map_err(Error::from)?;
        self.spawn_stream(|coordinator, sender| watch::jobs(coordinator, ids, sender))
    }

    type MetricsStream = Stream<v1::StepMetrics>;

    async fn metrics(
        &self,
        request: Request<v1::JobRequest>,
    ) -> Result<Response<Self::MetricsStream>, Status> {
        let id = JobId(request.get_ref().job);
        self.require_reader(&request, id, "read its metrics").await?;
        self.spawn_stream(|coordinator, sender| watch::metrics(coordinator, id, sender))
    }

    type LogsStream = Stream<v1::LogLine>;

    async fn logs(
        &self,
        request: Request<v1::LogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        let v1::LogsRequest { job, follow } = *request.get_ref();
        self.require_reader(&request, JobId(job), "read its log").await?;
        self.spawn_stream(|coordinator, sender| {
            watch::logs(coordinator, JobId(job), follow, sender)
        })
    }

    async fn cancel(&self, request: Request<v1::JobRequest>) -> Result<Response<v1::Job>, Status> {
        let caller = Caller::of(&self.coordinator, &request)?;
        let id = JobId(request.get_ref().job);
        let cancel = async {
            caller.require(Role::Submitter, "cancel jobs")?;
            self.require_job(&caller, id, "cancel it").await?;
            self.cancel_job(id).await
        };
        audited(&self.coordinator, &caller, "cancel", &id.to_string(), cancel).await
    }

    async fn collect_garbage(
        &self,
        request: Request<v1::CollectGarbageRequest>,
    ) -> Result<Response<v1::CollectGarbageReply>, Status> {
        self.caller(&request, Role::Admin, "remove files")?;
        let removed = self
            .coordinator
            .read_consistent(|coordinator| coordinator.sweep_blobs(&BTreeSet::new()))
            .await?;
        Ok(Response::new(v1::CollectGarbageReply { removed: removed as u64 }))
    }

    async fn share(&self, request: Request<v1::ShareRequest>) -> Result<Response<v1::Job>, Status> {
        let caller = Caller::of(&self.coordinator, &request)?;
        let v1::ShareRequest { job, user, undo } = request.into_inner();
        let (id, what) = (JobId(job), format!("{job} with {user}"));
        let share = async {
            self.require_job(&caller, id, "share it").await?;
            let user = super::access::user_name(user)?;
            let command = Command::ShareJob { job: id, user, shared: !undo };
            self.coordinator.propose(&command).await?;
            let view = self
                .coordinator
                .read_consistent(move |coordinator| coordinator.job_view(id))
                .await?;
            let view = view.ok_or(Error::Refused(Refusal::UnknownJob(id)))?;
            Ok::<_, Error>(v1::Job::from(view))
        };
        audited(&self.coordinator, &caller, "share job", &what, share).await
    }

    async fn start_sweep(
        &self,
        request: Request<v1::StartSweepRequest>,
    ) -> Result<Response<v1::SweepRequest>, Status> {
        let caller = Caller::of(&self.coordinator, &request)?;
        let request = request.into_inner();
        let name = request.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
        let start = sweeps::start(&self.coordinator, &caller, request);
        audited(&self.coordinator, &caller, "start sweep", &name, start).await
    }

    async fn list_sweeps(
        &self,
        request: Request<v1::ListSweepsRequest>,
    ) -> Result<Response<v1::ListSweepsReply>, Status> {
        self.caller(&request, Role::Viewer, "list sweeps")?;
        let sweeps = self
            .coordinator
            .read_consistent(sweeps::list)
            .await?
            .into_iter()
            .map(Into::into)
            .collect();
        Ok(Response::new(v1::ListSweepsReply { sweeps }))
    }

    async fn get_sweep(
        &self,
        request: Request<v1::SweepRequest>,
    ) -> Result<Response<v1::Sweep>, Status> {
        self.caller(&request, Role::Viewer, "see sweeps")?;
        let name = request.into_inner().sweep;
        let sweep = self
            .coordinator
            .read_consistent(move |coordinator| sweeps::get(coordinator, &name))
            .await?;
        Ok(Response::new(sweep?.into()))
    }

    async fn change_sweep(
        &self,
        request: Request<v1::ChangeSweepRequest>,
    ) -> Result<Response<v1::Sweep>, Status> {
        let caller = Caller::of(&self.coordinator, &request)?;
        let request = request.into_inner();
        let name = request.sweep.clone();
        let change = sweeps::change(&self.coordinator, &caller, request);
        audited(&self.coordinator, &caller, "change sweep", &name, change).await
    }

    async fn start_pipeline(
        &self,
        request: Request<v1::StartPipelineRequest>,
    ) -> Result<Response<v1::PipelineRequest>, Status> {
        let caller = Caller::of(&self.coordinator, &request)?;
        let request = request.into_inner();
        let name = request.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
        let start = pipelines::start(&self.coordinator, &caller, request);
        audited(&self.coordinator, &caller, "start pipeline", &name, start).await
    }

    async fn list_pipelines(
        &self,
        request: Request<v1::ListPipelinesRequest>,
    ) -> Result<Response<v1::ListPipelinesReply>, Status> {
        self.caller(&request, Role::Viewer, "list pipelines")?;
        let pipelines = self
            .coordinator
            .read_consistent(pipelines::list)
            .await?
            .into_iter()
            .map(Into::into)
            .collect();
        Ok(Response::new(v1::ListPipelinesReply { pipelines }))
    }

    async fn get_pipeline(
        &self,
        request: Request<v1::PipelineRequest>,
    ) -> Result<Response<v1::Pipeline>, Status> {
        self.caller(&request, Role::Viewer, "see pipelines")?;
        let name = request.into_inner().pipeline;
        let found = self
            .coordinator
            .read_consistent(move |coordinator| pipelines::get(coordinator, &name))
            .await?;
        Ok(Response::new(found?.into()))
    }

    async fn cancel_pipeline(
        &self,
        request: Request<v1::PipelineRequest>,
    ) -> Result<Response<v1::Pipeline>, Status> {
        let caller = Caller::of(&self.coordinator, &request)?;
        let name = request.into_inner().pipeline;
        let cancel = pipelines::cancel(&self.coordinator, &caller, name.clone());
        audited(&self.coordinator, &caller, "cancel pipeline", &name, cancel).await
    }

    async fn history(
        &self,
        request: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryReply>, Status> {
        self.caller(&request, Role::Viewer, "read the history")?;
        let history = self
            .coordinator
            .read_consistent(|coordinator| coordinator.state(view::history))
            .await?;
        Ok(Response::new(history.into()))
    }

    async fn drain(
        &self,
        request: Request<v1::DrainRequest>,
    ) -> Result<Response<v1::Agent>, Status> {
        let caller = self.caller(&request, Role::Admin, "drain agents")?;
        let request = request.into_inner();
        let agent = request.agent.clone();
        audited(&self.coordinator, &caller, "drain agent", &agent, self.drain_agent(request)).await
    }

    async fn pause(
        &self,
        request: Request<v1::PauseRequest>,
    ) -> Result<Response<v1::Agent>, Status> {
        let caller = self.caller(&request, Role::Admin, "pause agents")?;
        let request = request.into_inner();
        let agent = request.agent.clone();
        audited(&self.coordinator, &caller, "pause agent", &agent, self.pause_agent(request)).await
    }

    async fn remove_jobs(
        &self,
        request: Request<v1::RemoveRequest>,
    ) -> Result<Response<v1::RemoveReply>, Status> {
        let caller = self.caller(&request, Role::Submitter, "remove jobs")?;
        let removal = removal::jobs(&self.coordinator, &caller, request.into_inner());
        audited(&self.coordinator, &caller, "remove jobs", "", removal).await
    }

    async fn remove_files(
        &self,
        request: Request<v1::RemoveRequest>,
    ) -> Result<Response<v1::RemoveReply>, Status> {
        let caller = self.caller(&request, Role::Submitter, "remove files")?;
        let removal = removal::files(&self.coordinator, &caller, request.into_inner());
        audited(&self.coordinator, &caller, "remove files", "", removal).await
    }

    async fn forget_agent(
        &self,
        request: Request<v1::AgentRequest>,
    ) -> Result<Response<v1::ForgetAgentReply>, Status> {
        let caller = self.caller(&request, Role::Admin, "remove agents")?;
        let request = request.into_inner();
        let agent = request.agent.clone();
        let removal = removal::agent(&self.coordinator, request);
        audited(&self.coordinator, &caller, "remove agent", &agent, removal).await
    }
}
