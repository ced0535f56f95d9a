//! Rules for every move: when a job may move, what that costs, and when the job ends afterwards.
//!
//! A move costs the transfer of a checkpoint and a start. An attempt first runs for five times that
//! cost: with 10 s of transfer and a start of 20 s, it may move after 150 s. So even a job that moved
//! back and forth without end would train for five sixths of its time.

use std::cell::OnceCell;

use fleetune_shared::{JobId, format_duration};

use crate::calibration::STEPS_MIN;
use crate::state::moves::{Move, MoveCause};
use crate::state::speed::{CardSpeed, Evidence, WorkCost, transfer_ms};
use crate::state::{Agent, Job, ResourceRequest, State};
use crate::time_left::last_step_ms;

/// An attempt runs for this many times the cost of a move before it may move.
const RUN_COSTS_MIN: u64 = 5;
/// A move saves at least the time of this many starts, and at least this time.
const SAVED_STARTS_MIN: u64 = 3;
const SAVED_MS_MIN: u64 = 30_000;
/// No job moves to a card that is more than this many times as slow, and a card of unknown speed is
/// taken to be no slower.
pub(super) const SLOWDOWN_MAX: f64 = 8.0;

/// Returns the rule that keeps a job from moving to a faster, idle GPU, whatever that would save.
pub(crate) fn move_obstacle(
    state: &State,
    job: &Job,
    target: &Agent,
    now_ms: u64,
) -> Option<String> {
    if let Some(rule) = job_obstacle(state, job) {
        return Some(rule.into());
    }
    if is_unreliable(state, target) {
        return Some("no job moves to a temporary or failing agent".into());
    }
    let wait_ms = Candidate::running(state, job, None, now_ms)?.wait_ms;
    let wait = format_duration(wait_ms);
    (wait_ms > 0).then(|| format!("the job has only just started here, and may move in {wait}"))
}

/// Returns the rule that keeps a job from any move.
fn job_obstacle(state: &State, job: &Job) -> Option<&'static str> {
    let user = &job.spec.user;
    if !job.spec.kind().resumes() || job.is_worker() {
        Some("a job of this kind cannot move")
    } else if job.is_stopping() {
        Some("the job is being stopped")
    } else if state.limits_of(user).gpus_max.is_some_and(|max| state.gpus_in_use(user) > max) {
        // A job that left its GPU would get no other.
        Some("its user is above the limit of GPUs")
    } else {
        (!job.is_running()).then_some("a job moves only once it runs")
    }
}

/// Returns whether an agent keeps failing, or is an allocation, whose end the coordinator cannot know.
pub(super) fn is_unreliable(state: &State, agent: &Agent) -> bool {
    state.is_temporary(&agent.name) || agent.health.is_on_probation()
}

/// Idle GPU.
pub(super) struct Target<'a> {
    pub(super) agent: &'a Agent,
    pub(super) card: CardSpeed,
    /// Whether the round has given it a job.
    pub(super) is_taken: bool,
}

/// Running job that can continue elsewhere from a checkpoint.
pub(super) struct Candidate<'a> {
    state: &'a State,
    pub(super) job: &'a Job,
    pub(super) agent: &'a Agent,
    card: CardSpeed,
    work: WorkCost<'a>,
    /// Number of jobs that take turns on its GPU, with itself.
    sharers: f64,
    /// Expected time to its last step or its next rung, if it stays.
    work_ms: Option<u64>,
    /// Time until its limit of hours stops it.
    limit_ms: Option<u64>,
    /// Upload and download of its checkpoint.
    checkpoint_ms: u64,
    /// Time until its attempt has run long enough for a move.
    wait_ms: u64,
    request: OnceCell<ResourceRequest>,
}

impl<'a> Candidate<'a> {
    /// Returns `None` if the job may not move now, or ends too soon for a move to pay.
    pub(super) fn of(
        state: &'a State,
        job: &'a Job,
        step_of: &dyn Fn(JobId) -> Option<u64>,
        now_ms: u64,
    ) -> Option<Self> {
        if job_obstacle(state, job).is_some() {
            return None;
        }
        let found = Self::running(state, job, step_of(job.id), now_ms)?;
        let ends_soon =
            found.left_ms().or(found.limit_ms).is_some_and(|ms| ms <= found.saved_ms_min());
        (found.wait_ms == 0 && !ends_soon).then_some(found)
    }

    fn running(state: &'a State, job: &'a Job, step: Option<u64>, now_ms: u64) -> Option<Self> {
        let (model, agent) = (state.speed_model(), state.agent(job.agent()?)?);
        let (card, work) = (model.card_for(job, agent), model.cost(job.work_kind()));
        let checkpoint_ms = 2 * transfer_ms(checkpoint_bytes(job, agent));
        // A download of the base is left out: it happens once for each agent, not with each move.
        let mut run_ms_min = RUN_COSTS_MIN * (checkpoint_ms + work.restart_ms());
        if card.is_untried() {
            // The job is there to time the card.
            run_ms_min = run_ms_min.max(STEPS_MIN * work.step_ms(card).unwrap_or(0.0) as u64);
        }
        Some(Self {
            state,
            job,
            agent,
            card,
            work,
            sharers: state.sharers(agent).count() as f64,
            work_ms: last_step_ms(state, job, step, 1.0, now_ms)
                .and_then(|ms| ms.checked_sub(now_ms)),
            limit_ms: job.deadline_ms().map(|ms| ms.saturating_sub(now_ms)),
            checkpoint_ms,
            wait_ms: run_ms_min.saturating_sub(now_ms.saturating_sub(job.progress?.began.1)),
            request: OnceCell::new(),
        })
    }

    pub(super) fn request(&self) -> &ResourceRequest {
        self.request.get_or_init(|| ResourceRequest::for_job(self.job))
    }

    /// Returns its share of the speed of its card.
    pub(super) fn speed(&self) -> f64 {
        self.card.speed / self.sharers
    }

    pub(super) fn saved_ms_min(&self) -> u64 {
        (SAVED_STARTS_MIN * self.work.restart_ms()).max(SAVED_MS_MIN) + self.checkpoint_ms
    }

    /// Returns the expected time to its end if it stays.
    pub(super) fn left_ms(&self) -> Option<u64> {
        Some(self.work_ms?.min(self.limit_ms.unwrap_or(u64::MAX)))
    }

    /// Returns how many times as long its steps take on a target; `None` unless both speeds are known.
    pub(super) fn slowdown_on(&self, target: &Target<'_>) -> Option<f64> {
        if [self.card, target.card].iter().any(|it| self.work.evidence(*it) == Evidence::Assumed) {
            return None;
        }
        let there = target.card.slowed(self.state.speed_model().slowdown(self.job, target.agent));
        Some(self.work.step_ms(there)? / self.work.step_ms(self.card)? / self.sharers)
    }

    /// Returns the expected time to its last step or its next rung after a move.
    pub(super) fn left_ms_on(&self, target: &Target<'_>) -> Option<u64> {
        self.ms_after_move(target, self.work.restart_ms(), self.slowdown_on(target)?)
    }

    fn ms_after_move(&self, target: &Target<'_>, start_ms: u64, slowdown: f64) -> Option<u64> {
        let before_ms = self.checkpoint_ms + self.work.fetch_ms_on(target.agent) + start_ms;
        Some(before_ms.saturating_add((self.work_ms? as f64 * slowdown) as u64))
    }

    /// Returns whether it is expected to end on a target within that agent's hours and its own limit.
    pub(super) fn ends_in_time_on(&self, target: &Target<'_>, now_ms: u64) -> bool {
        let closes_ms = self.state.lent_until_ms(&target.agent.name, now_ms);
        let lent_ms = closes_ms.map(|ms| ms.saturating_sub(now_ms));
        let Some(ms_max) = lent_ms.into_iter().chain(self.limit_ms).min() else { return true };
        // A mistake would cut the job short, so the start counts as it was timed, even with a download.
        let slowdown = self.slowdown_on(target).unwrap_or(SLOWDOWN_MAX);
        self.ms_after_move(target, self.work.start_ms(), slowdown).is_some_and(|ms| ms <= ms_max)
    }

    pub(super) fn move_to(&self, target: &Target<'_>, cause: MoveCause) -> Move {
        let (from, to) = (self.agent.name.clone(), target.agent.name.clone());
        Move { job: self.job.id, attempt: self.job.attempt, from, to, cause }
    }
}

/// Returns the size of a job's last checkpoint, or else of its trained weights and their optimizer.
fn checkpoint_bytes(job: &Job, agent: &Agent) -> u64 {
    match &job.checkpoint {
        Some(checkpoint) => checkpoint.files.iter().map(|file| file.bytes.0).sum(),
        // The trained weights are as large as their gradients.
        None => job.estimate(agent.family.device).map_or(0, |it| it.gradients.0 + it.optimizer.0),
    }
}
