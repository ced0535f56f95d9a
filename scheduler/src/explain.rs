//! Reasons why a job waits or was refused: the numbers of every GPU, and the smallest change that
//! would help.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeSet, HashMap};

use fleetune_shared::view::{Explanation, GpuVerdict, Verdict};
use fleetune_shared::{
    Availability, ByteSize, Estimate, JobId, JobSpec, RequestId, format_duration,
};

use crate::Liveness;
use crate::placement::{Forecast, Start};
use crate::state::admission::{self, AgentStatus};
use crate::state::{
    Agent, Command, Failure, Job, Lease, Phase, Reply, ResourceRequest, State, Submitted,
    effective_priority,
};

/// Snapshot of the fleet for explanations. Queue, ranks and forecast are computed once.
pub struct ExplainContext<'a> {
    state: &'a State,
    liveness: &'a Liveness,
    now_ms: OnceCell<u64>,
    /// Waiting jobs in scheduling order.
    queue: OnceCell<Vec<JobId>>,
    /// Number of jobs ahead of each waiting job.
    ranks: OnceCell<HashMap<JobId, usize>>,
    /// Simulation of the fleet.
    forecast: OnceCell<RefCell<Forecast<'a>>>,
}

/// Number of waiting jobs with a full reason in lists.
const EXPLAINED_RANK_MAX: usize = 256;

/// Returns the result of submitting a job now: a refusal, or its place in the queue.
#[must_use]
pub fn plan(state: &State, liveness: &Liveness, spec: JobSpec, now_ms: u64) -> Explanation {
    // The clone shares all jobs with the state until one of them changes.
    let mut then = state.clone();
    // Users always send a request ID, so an empty one matches no earlier reply.
    let request = RequestId(String::new());
    let submit = Command::Submit { request, specs: vec![spec.clone()], now_ms };
    let accepted = match then.apply(submit).reply {
        Ok(Reply::Submitted(outcomes)) => match outcomes.into_iter().next() {
            Some(Submitted::Refused(why)) => return *why,
            Some(Submitted::Accepted(id)) => then.job(id),
            None => None,
        },
        _ => None,
    };
    accepted
        .map_or_else(|| admission::check(state, &spec), |accepted| job(&then, liveness, accepted))
}

/// Explains the current phase of a job.
#[must_use]
pub fn job(state: &State, liveness: &Liveness, job: &Job) -> Explanation {
    ExplainContext::new(state, liveness).explain(job)
}

impl<'a> ExplainContext<'a> {
    /// Creates a snapshot of the fleet.
    #[must_use]
    pub fn new(state: &'a State, liveness: &'a Liveness) -> Self {
        Self {
            state,
            liveness,
            now_ms: OnceCell::new(),
            queue: OnceCell::new(),
            ranks: OnceCell::new(),
            forecast: OnceCell::new(),
        }
    }

    /// Returns the current time: that of the last command or of the last contact with an agent,
    /// whichever is later. The last command may be hours old.
    pub(crate) fn now_ms(&self) -> u64 {
        *self.now_ms.get_or_init(|| {
            let last_contact_ms = self.liveness.last_contact_ms.values().max();
            self.state.clock_ms().max(last_contact_ms.copied().unwrap_or(0))
        })
    }

    /// Returns the waiting jobs in scheduling order.
    pub(crate) fn queue(&self) -> &[JobId] {
        self.queue.get_or_init(|| self.state.queue().iter().map(|job| job.id).collect())
    }

    /// Returns the number of waiting jobs ahead of this one.
    fn rank(&self, id: JobId) -> usize {
        let ranks = self.ranks.get_or_init(|| {
            self.queue().iter().enumerate().map(|(rank, id)| (*id, rank)).collect()
        });
        ranks.get(&id).copied().unwrap_or_default()
    }

    fn forecast(&self) -> &RefCell<Forecast<'a>> {
        self.forecast
            .get_or_init(|| RefCell::new(Forecast::new(self.state, self.liveness, self.now_ms())))
    }

    /// Returns the expected start of a waiting job, if known.
    pub(crate) fn expected_start_ms(&self, job: &Job) -> Option<u64> {
        if !job.is_waiting() {
            return None;
        }
        self.forecast().borrow_mut().expected_ms(job.id)
    }

    /// Returns the underlying state.
    pub(crate) fn state(&self) -> &'a State {
        self.state
    }

    /// Returns why a job waits, in one line. For jobs far back in the queue this is only the number
    /// of jobs ahead: checking a long queue against every GPU of a large fleet would take minutes.
    pub(crate) fn short_reason(&self, job: &Job) -> String {
        match self.rank(job.id) {
            ..EXPLAINED_RANK_MAX => self.summary(job, &self.verdicts_of(job), self.ahead(job)),
            rank => format!("{rank} jobs go first"),
        }
    }

    /// Explains the current phase of a job.
    #[must_use]
    pub fn explain(&self, job: &Job) -> Explanation {
        let (gpus, ahead) = (self.verdicts_of(job), self.ahead(job));
        let summary = self.summary(job, &gpus, ahead);
        let hint = match job.phase {
            Phase::Queued => admission::hint(self.state, &job.spec, &gpus)
                .or_else(|| self.start_sooner_hint(&gpus)),
            _ => None,
        };
        let (expected_start_ms, start_note) = self.expected_start(job);
        Explanation {
            summary,
            estimate: self.estimate_of(job),
            ahead: ahead.to_vec(),
            gpus,
            hint,
            expected_start_ms,
            start_note,
            oom_retry: job.oom_retry.view(),
            limits: Vec::new(),
        }
    }

    /// Returns the waiting jobs ahead of this one.
    fn ahead(&self, job: &Job) -> &[JobId] {
        match job.phase {
            Phase::Queued => &self.queue()[..self.rank(job.id)],
            _ => &[],
        }
    }

    /// Summarizes the current phase of a job in one line.
    fn summary(&self, job: &Job, gpus: &[GpuVerdict], ahead: &[JobId]) -> String {
        if let Some(stop) = &job.stop {
            let end = if job.is_final() { "before its last step" } else { "and saves its weights" };
            return format!("was {} {end}", stop.reason);
        }
        match &job.phase {
            Phase::Queued => self.waiting_reason(job, gpus, ahead),
            Phase::Assigned(lease) if job.spec.server().is_some() => {
                format!("assigned to `{}`, which loads the model", lease.agent)
            }
            Phase::Assigned(lease) => {
                format!("assigned to `{}`, its trainer is starting", lease.agent)
            }
            Phase::Running(lease) => self.running_summary(lease),
            Phase::Succeeded { agent, .. } => format!("succeeded on `{agent}`"),
            Phase::Failed => {
                format!("failed: {}", job.failure.as_ref().map_or("", |f| f.message.as_str()))
            }
            Phase::Paused { .. } => "paused until more trials of its sweep have results".into(),
            Phase::Pruned { .. } => {
                "ended early, because other trials of its sweep were better".into()
            }
            Phase::Cancelled if job.spec.server().is_some() => {
                "ended; the next request for its model starts another server".into()
            }
            Phase::Cancelled => "cancelled by a user".into(),
        }
    }

    /// Returns the expected start of a job and a note: why it is unknown, or what it ignores.
    fn expected_start(&self, job: &Job) -> (Option<u64>, Option<String>) {
        if !job.is_waiting() {
            return (None, None);
        }
        match self.forecast().borrow_mut().start_of(job) {
            Start::Expected { ms, endless: 0 } => (Some(ms), None),
            Start::Expected { ms, .. } if ms <= self.now_ms() => (Some(ms), None),
            Start::Expected { ms, endless } => {
                let (jobs, end) =
                    if endless == 1 { ("job", "it ends") } else { ("jobs", "they end") };
                let note = format!(
                    "it is not known yet when {endless} {jobs} will end: sooner if {end} first"
                );
                (Some(ms), Some(note))
            }
            Start::Behind { job, agent } => {
                let placed = self.state.job(job).is_some_and(|job| job.lease().is_some());
                let why = if placed { "runs" } else { "goes first" };
                let cause = match self.state.job(job).and_then(|job| job.spec.server()) {
                    Some(_) => "it is a server, which leaves after a pause of its requests",
                    None => "its recipe has no max_steps, or nothing was measured there",
                };
                let note = format!(
                    "job {job} {why} on `{agent}` and it is not known yet when it ends: {cause}"
                );
                (None, Some(note))
            }
            Start::TooFar { ms } => {
                let hours = ms.saturating_sub(self.now_ms()) / 3_600_000;
                (None, Some(format!("not within the {hours} h of the forecast")))
            }
            Start::Nowhere => (
                None,
                Some("no GPU that is large enough is available or will be at a known time".into()),
            ),
        }
    }

    /// Returns why a job waits, for the GPU on which it would start first.
    fn waiting_reason(&self, job: &Job, gpus: &[GpuVerdict], ahead: &[JobId]) -> String {
        let some = |verdict| gpus.iter().filter(move |c| c.verdict == verdict);
        if gpus.is_empty() {
            return "no agent has joined yet".into();
        }
        if self.state.has_pending_preemption(job.id) {
            let reservations =
                self.state.agents().flat_map(|agent| &agent.allocations.reservations);
            let victims =
                reservations.filter(|reservation| reservation.preempted_by == Some(job.id));
            let victims: BTreeSet<JobId> = victims.map(|reservation| reservation.job).collect();
            let victims: Vec<_> = victims.iter().map(|other| format!("job {other}")).collect();
            return format!(
                "{} was asked to write a checkpoint and free memory for it",
                victims.join(", ")
            );
        }
        if let Some(failure) = job.failure.as_ref().filter(|_| self.now_ms() < job.retry_ms) {
            let Failure { message, attempt, agent, .. } = failure;
            let wait = format_duration(job.retry_ms - self.now_ms());
            let error = message.lines().next().unwrap_or_default();
            return format!(
                "attempt {attempt} failed on `{agent}`, tried again in {wait}: {error}"
            );
        }
        if some(Verdict::Fits).next().is_some() {
            let goes = || self.forecast().borrow().starts_now(job.id, self.now_ms());
            return match ahead {
                [first, ..] if !goes() => self.backfill_reason(job, *first),
                _ => "about to be placed".into(),
            };
        }
        if let Some(gpu) = some(Verdict::Busy).max_by_key(|c| c.vram_bytes_available) {
            let taken = match (gpu.vram_bytes_reserved.0, gpu.vram_bytes_foreign.0) {
                (_, 0) => format!("{} reserved by jobs", gpu.vram_bytes_reserved),
                (0, _) => format!("{} used by others", gpu.vram_bytes_foreign),
                _ => format!(
                    "{} reserved by jobs, {} used by others",
                    gpu.vram_bytes_reserved, gpu.vram_bytes_foreign
                ),
            };
            return format!(
                "needs {}, `{}` has {} available of {} ({taken})",
                gpu.vram_bytes_needed,
                gpu.agent,
                gpu.vram_bytes_available,
                gpu.gpu.vram_bytes_total
            );
        }
        if let Some(gpu) = some(Verdict::Full).max_by_key(|c| c.vram_bytes_available) {
            if let Some(conflict) = &gpu.reason {
                return format!("`{}` {conflict} (anti-affinity)", gpu.agent);
            }
            let is_busy = gpus.iter().all(|gpu| gpu.verdict == Verdict::Full);
            let which = if is_busy { "" } else { " that can take it" };
            return format!("all GPUs{which} are busy");
        }
        if let Some(gpu) = some(Verdict::Unavailable).next() {
            let why = gpu.reason.as_deref().unwrap_or_default();
            return format!("`{}` is large enough but is unavailable ({why})", gpu.agent);
        }
        if let Some(gpu) = some(Verdict::Draining).next() {
            return format!("`{}` is large enough but takes no new jobs", gpu.agent);
        }
        if let Some(gpu) = some(Verdict::Disconnected).next() {
            return format!("`{}` is large enough but is not connected", gpu.agent);
        }
        let request = ResourceRequest::for_job(job);
        let old = |gpu: &&GpuVerdict| {
            let agent = self.state.agent(&gpu.agent);
            let unreadable = agent.is_some_and(|agent| request.is_unreadable_for(agent));
            unreadable && gpu.vram_bytes_needed <= gpu.gpu.usable()
        };
        let forbidding = admission::awaiting_permission(self.state, &request, gpus);
        if let Some(gpu) = forbidding.or_else(|| some(Verdict::Unsuitable).find(old)) {
            let why = gpu.reason.as_deref().unwrap_or_default();
            return format!("`{}` is large enough but {why}", gpu.agent);
        }
        admission::refusal(&job.spec, gpus)
    }

    /// Returns why an agent accepts no jobs now; `None` if it accepts them.
    fn unavailable_reason(&self, agent: &Agent) -> Option<String> {
        agent.availability(self.now_ms()).reason(self.now_ms())
    }

    /// Returns why an available agent does not accept this job for now. `elsewhere` is `true` if
    /// another agent could run it.
    fn deferral_reason(
        &self,
        agent: &Agent,
        request: &ResourceRequest,
        jobs: u32,
        elsewhere: bool,
    ) -> Option<String> {
        let now_ms = self.now_ms();
        if jobs >= agent.jobs_max() && jobs < agent.offer.jobs_max() {
            return Some(
                "after machine faults it gets one job at a time until one makes progress".into(),
            );
        }
        let until_ms = request.avoids_until(&agent.name, now_ms).filter(|_| elsewhere)?;
        let more = format_duration(until_ms - now_ms);
        Some(format!("an attempt at this job failed there: other agents are preferred for {more}"))
    }

    /// Returns whether an agent without a failed attempt of this job could run it, now or after
    /// other jobs have ended.
    fn fits_elsewhere(&self, request: &ResourceRequest) -> bool {
        let now_ms = self.now_ms();
        !request.avoids.is_empty()
            && self.state.agents().any(|agent| {
                let need = self.state.need(request, agent.family);
                need.is_some_and(|need| need <= agent.offer.usable())
                    && request.suits(agent)
                    && request.avoids_until(&agent.name, now_ms).is_none()
                    && agent.accepts_jobs(now_ms)
                    && self.liveness.is_connected(&agent.name)
            })
    }

    /// Describes a running job: whether it has to stop, and why.
    fn running_summary(&self, lease: &Lease) -> String {
        let Lease { agent: name, vram_bytes, preempted_by, .. } = lease;
        let leaves =
            self.state.agent(name).filter(|agent| agent.owner_availability().evicts_jobs());
        if let Some(why) = leaves.and_then(|agent| self.unavailable_reason(agent)) {
            return format!("writes a checkpoint on `{name}` and leaves ({why})");
        }
        match preempted_by {
            Some(urgent) => format!(
                "writes a checkpoint on `{name}` to free memory for job {urgent}, which is more urgent"
            ),
            None => format!("running on `{name}` with {vram_bytes} reserved"),
        }
    }

    /// Explains why a job waits although it fits a GPU: another job is ahead of it.
    fn backfill_reason(&self, job: &Job, first: JobId) -> String {
        let now_ms = self.now_ms();
        let urgency = |job: &Job| effective_priority(job.spec.priority, job.submitted_ms, now_ms);
        match self.state.job(first) {
            Some(other)
                if urgency(other) == urgency(job)
                    && other.spec.user != job.spec.user
                    && other.id > job.id =>
            {
                format!(
                    "a GPU is reserved for job {first} of `{}`, whose fair-share usage is lower than that of `{}`",
                    other.spec.user, job.spec.user
                )
            }
            _ => format!("a GPU is reserved for job {first}, which waits longer or is more urgent"),
        }
    }

    /// Returns the job's estimate for the most likely device.
    pub(crate) fn estimate_of(&self, job: &Job) -> Estimate {
        job.estimate(admission::likely_device(self.state)).copied().unwrap_or_default()
    }

    /// Suggests an action that lets the job start sooner on a GPU of the fleet.
    fn start_sooner_hint(&self, gpus: &[GpuVerdict]) -> Option<String> {
        let enough = |c: &&GpuVerdict| c.vram_bytes_needed <= c.vram_bytes_available;
        let some = |verdict| gpus.iter().filter(move |c| c.verdict == verdict).find(enough);
        if some(Verdict::Fits).is_some() {
            return None;
        }
        if let Some(gpu) = some(Verdict::Full).filter(|gpu| gpu.reason.is_none()) {
            return Some(format!(
                "`{}` has {} available: with --max-jobs-per-gpu {} it would start there now",
                gpu.agent,
                gpu.vram_bytes_available,
                gpu.jobs + 1
            ));
        }
        let foreign = |c: &&GpuVerdict| {
            let without = ByteSize(c.vram_bytes_available.0 + c.vram_bytes_foreign.0);
            c.verdict == Verdict::Busy && c.vram_bytes_needed <= without && c.jobs < c.jobs_max
        };
        if let Some(gpu) = gpus.iter().find(foreign) {
            return Some(format!(
                "others use {} on `{}`: without them it would start there now",
                gpu.vram_bytes_foreign, gpu.agent
            ));
        }
        let resumed = some(Verdict::Unavailable).and_then(|gpu| {
            let when = match self.state.agent(&gpu.agent)?.availability(self.now_ms()) {
                Availability::Paused => "",
                Availability::Backoff { .. } => "once the fault is repaired, ",
                _ => return None,
            };
            Some(format!("{when}`fleetune agent resume {}` lets it start there", gpu.agent))
        });
        if resumed.is_some() {
            return resumed;
        }
        if let Some(gpu) = some(Verdict::Draining) {
            return Some(format!(
                "`fleetune agent drain {} --undo` lets it start there",
                gpu.agent
            ));
        }
        // An agent withdraws its offer when it stops, so its available memory is 0.
        let fits_after_restart = |c: &&GpuVerdict| {
            c.verdict == Verdict::Disconnected
                && c.vram_bytes_needed.0 + c.vram_bytes_reserved.0 <= c.gpu.usable().0
        };
        if let Some(gpu) = gpus.iter().find(fits_after_restart) {
            return Some(format!(
                "start the agent `{}` again: it has enough memory for the job",
                gpu.agent
            ));
        }
        let gpu = some(Verdict::Unsuitable)?;
        let reason = gpu.reason.as_deref()?;
        Some(format!("`{}` has enough memory for the job but {reason}", gpu.agent))
    }

    /// Returns the verdict of each GPU for an existing job.
    fn verdicts_of(&self, job: &Job) -> Vec<GpuVerdict> {
        let (request, lease) = (ResourceRequest::for_job(job), job.lease());
        let elsewhere = self.fits_elsewhere(&request);
        let verdict = |agent: &Agent| {
            let runs_here = lease.is_some_and(|lease| lease.agent == agent.name);
            let other_jobs = agent.allocations.jobs() - u32::from(runs_here);
            let status = if self.liveness.is_online(agent) {
                self.unavailable_reason(agent)
                    .or_else(|| self.deferral_reason(agent, &request, other_jobs, elsewhere))
                    .map_or(AgentStatus::Accepting, AgentStatus::Unavailable)
            } else {
                AgentStatus::Disconnected
            };
            admission::verdict(self.state, agent, &job.spec, &request, lease, status)
        };
        self.state.agents().map(verdict).collect()
    }
}
