//! Reasons why a job waits or was refused: the numbers of every GPU, and the smallest change that
//! would help.

mod autoscaling;
pub mod bookings;
mod choice;
mod dry_run;
mod faults;
mod hint;
mod limits;
mod start;
mod summary;
mod verdicts;
mod workers;

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeSet, HashMap};

use fleetune_shared::view::{Explanation, GpuVerdict, JobPhase, Verdict};
use fleetune_shared::{AgentName, Availability, Estimate, JobId, format_duration};

use crate::Liveness;
use crate::placement::Forecast;
use crate::placement::outlook::Outlook;
use crate::state::queue::admission;
use crate::state::{Failure, Job, QueueOrder, ResourceRequest, State, effective_priority};

pub use dry_run::{awaited_permission, dry_run, plan};

/// Snapshot of the fleet for explanations. Queue, ranks and forecast are computed once.
pub struct ExplainContext<'a> {
    state: &'a State,
    liveness: &'a Liveness,
    now_ms: OnceCell<u64>,
    /// Waiting jobs in scheduling order.
    queue: OnceCell<QueueOrder>,
    /// Number of jobs ahead of each waiting job.
    ranks: OnceCell<HashMap<JobId, usize>>,
    /// Simulation of the fleet.
    forecast: OnceCell<RefCell<Forecast<'a>>>,
    /// Agents that waiting jobs get in the next round.
    next_agents: OnceCell<HashMap<JobId, AgentName>>,
    /// Plan in which the GPUs of workers count as free.
    outlook: OnceCell<Outlook>,
}

/// Number of waiting jobs with a full reason in lists.
const EXPLAINED_RANK_MAX: usize = 256;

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
            next_agents: OnceCell::new(),
            outlook: OnceCell::new(),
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
        &self.order().jobs
    }

    fn order(&self) -> &QueueOrder {
        self.queue.get_or_init(|| QueueOrder::of(self.state))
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
            rank => self.at_gpu_limit(job).unwrap_or_else(|| format!("{rank} jobs go first")),
        }
    }

    /// Explains the current phase of a job.
    #[must_use]
    pub fn explain(&self, job: &Job) -> Explanation {
        let (gpus, ahead) = (self.verdicts_of(job), self.ahead(job));
        let mut summary = self.summary(job, &gpus, ahead);
        if let Some(reason) = self.choice_reason(job, &gpus) {
            summary = format!("{summary}; {reason}");
        }
        let hint = match job.shown_phase() {
            JobPhase::Queued => self
                .gpu_limit_hint(job)
                .or_else(|| autoscaling::hint(self.state, job, &gpus))
                .or_else(|| admission::hint(self.state, &job.spec.to_spec(), &gpus))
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
            limits: self.limits(job),
        }
    }

    /// Returns the waiting jobs ahead of this one.
    fn ahead(&self, job: &Job) -> &[JobId] {
        match job.shown_phase() {
            JobPhase::Queued => &self.queue()[..self.rank(job.id)],
            _ => &[],
        }
    }

    /// Returns why a job waits, for the GPU on which it would start first.
    fn waiting_reason(&self, job: &Job, gpus: &[GpuVerdict], ahead: &[JobId]) -> String {
        let some = |verdict| gpus.iter().filter(move |c| c.verdict == verdict);
        if let Some(reason) = self.at_gpu_limit(job) {
            return reason;
        }
        if gpus.is_empty() {
            return autoscaling::reason(self.state, job)
                .unwrap_or_else(|| "no agent has joined yet".into());
        }
        if self.state.has_pending_preemption(job.id) {
            let reservations =
                self.state.agents().flat_map(|agent| &agent.allocations.reservations);
            let victims =
                reservations.filter(|reservation| reservation.preempted_by == Some(job.id));
            let victims = Vec::from_iter(victims.filter_map(|it| self.state.job(it.job)));
            let saves = victims.iter().any(|it| !(it.is_worker() && it.trains_with_workers()));
            let how = if saves { "write a checkpoint and " } else { "" };
            let victims = BTreeSet::from_iter(victims.iter().map(|it| self.state.whole_job(it.id)));
            let victims: Vec<_> = victims.iter().map(|other| format!("job {other}")).collect();
            return format!("{} was asked to {how}free memory for this job", victims.join(", "));
        }
        if let Some(failure) = job.failure.as_ref().filter(|_| self.now_ms() < job.retry_ms) {
            let Failure { message, attempt, agent, .. } = failure;
            let wait = format_duration(job.retry_ms - self.now_ms());
            let error = message.lines().next().unwrap_or_default();
            return format!(
                "attempt {attempt} failed on `{agent}`, and the job is tried again in {wait}: \
                 {error}"
            );
        }
        if let Some(reason) = self.move_reason(job, gpus).or_else(|| self.worker_reason(job)) {
            return reason;
        }
        if let Some(reason) = faults::reason(self.state, job, gpus) {
            return reason;
        }
        if let Some(reason) = self.held_reason(job, gpus) {
            return reason;
        }
        if some(Verdict::Fits).next().is_some() {
            let goes = || self.forecast().borrow().starts_now(job.id, self.now_ms());
            return match ahead {
                [first, ..] if !goes() => {
                    self.behind_gpu_limit(job).unwrap_or_else(|| self.backfill_reason(job, *first))
                }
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
            let agent = self.state.agent(&gpu.agent);
            let remedy = match agent.map(|agent| agent.availability(self.now_ms())) {
                Some(Availability::Owner { .. }) if self.state.booking_on(&gpu.agent).is_none() => {
                    "; if you are its owner, restart `up` or the agent with --owner-first off"
                }
                _ => "",
            };
            return format!("`{}` is large enough but is unavailable ({why}){remedy}", gpu.agent);
        }
        if let Some(gpu) = some(Verdict::Draining).next() {
            return format!("`{}` is large enough but takes no new jobs", gpu.agent);
        }
        let request = ResourceRequest::for_job(job);
        if let Some(reason) = autoscaling::reason(self.state, job) {
            return reason;
        }
        if let Some(agent) = self.state.supply().recent_for(&request) {
            let gpu = &agent.offer.gpu;
            return format!(
                "waits for an agent with a GPU like the one that `{}` had ({}, {})",
                agent.name, gpu.name, gpu.vram_bytes_total
            );
        }
        if let Some(gpu) = some(Verdict::Disconnected).next() {
            return format!("`{}` is large enough but is not connected", gpu.agent);
        }
        let forbidding = admission::awaiting_permission(self.state, &request, gpus);
        let hindered = || admission::hindered_by_machine(self.state, &request, gpus);
        if let Some(gpu) = forbidding.or_else(hindered) {
            return admission::large_enough(gpu);
        }
        admission::refusal(&job.spec.to_spec(), gpus)
    }

    /// Explains why a job waits although it fits a GPU: another job is ahead of it.
    fn backfill_reason(&self, job: &Job, first: JobId) -> String {
        let now_ms = self.now_ms();
        let urgency = |job: &Job| effective_priority(job.priority(), job.submitted_ms, now_ms);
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
}
