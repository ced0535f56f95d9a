//! The leader's reading of the time in a report.

use fleetune_shared::{Attempt, JobId};

use crate::calibration::step_rates::StepRates;
use crate::calibration::{AttemptTiming, RESTART_MS_ASSUMED, STEPS_MIN, TimingChange};
use crate::state::{Agent, Command, Entry, Job, Progress, Report, State};

/// Shortest time that a running attempt is timed for. Delays of reports would dominate less.
const RUNNING_MS_MIN: u64 = 1_000;
/// Time after a join in which reports may arrive that have waited for the connection. It is also the
/// shortest time that counts between two later reports.
const BACKLOG_MS: u64 = 60_000;

/// Returns the entry with what its report shows about speed. `rates` has the steps of the report's
/// job. Other entries stay as they are.
#[must_use]
pub fn with_timing(state: &State, mut entry: Entry, rates: &StepRates) -> Entry {
    if let Some(Command::Report { agent, job, report, now_ms, .. }) = entry.changes.first()
        && let Some(decided) = &mut entry.consequences
        && let Some((job, agent)) = state.job(*job).zip(state.agent(agent))
    {
        let change = state.timing_change(job, agent, report, rates, *now_ms);
        decided.keeps_kinds = matches!(change, Some(TimingChange::Timed(_)));
        decided.timing = change.map(|it| Box::new((state.card_key(agent), agent.family, it)));
    }
    entry
}

impl State {
    /// Times a running job by a step that is not replicated. Only for a private copy of the state.
    pub(crate) fn time_live_step(&mut self, job: JobId, step: u64, now_ms: u64) {
        let found = self.job(job).and_then(|job| {
            job.progress.filter(|it| step.saturating_sub(it.began.0) >= STEPS_MIN)?;
            let agent = self.agent(&job.lease()?.agent)?;
            let timing = self.timing(job, agent, step, &StepRates::default(), now_ms)?;
            Some((self.card_key(agent), agent.family, timing))
        });
        if let Some((card, family, timing)) = found {
            self.timings.apply(card, family, TimingChange::Timed(timing), true);
        }
    }

    /// Returns the remaining time of an attempt that has no prediction yet, with the steps that a
    /// report tells.
    pub(in crate::state) fn remaining_ms_after(&self, job: &Job, report: &Report) -> Option<u64> {
        let lease = job.lease().filter(|lease| lease.ends_ms.is_none())?;
        let steps = match report {
            Report::Started { steps_total } => job.steps_after(0, Some(*steps_total)),
            Report::Checkpoint { artifact } => job.steps_after(artifact.step, job.steps_total),
            _ => None,
        }?;
        let time = self.speed_model().time_of_steps(steps, job, self.agent(&lease.agent)?)?;
        Some(time.run_ms.saturating_add(time.sharing_ms))
    }

    /// Returns the name of an attempt in timings, whose job numbers also tell their age.
    fn timed_attempt(&self, job: &Job) -> (JobId, Attempt) {
        (self.whole_job(job.id), job.attempt)
    }

    fn timing_change(
        &self,
        job: &Job,
        agent: &Agent,
        report: &Report,
        rates: &StepRates,
        now_ms: u64,
    ) -> Option<TimingChange> {
        let attempt = self.timed_attempt(job);
        let sharing = self.timings.stored().sharing(self.card_key(agent), attempt);
        match report {
            Report::Started { .. } => {
                let attempts: Vec<_> =
                    self.sharers(agent).map(|it| self.timed_attempt(it)).collect();
                (attempts.len() > 1).then_some(TimingChange::Shared(attempts))
            }
            Report::Checkpoint { artifact } if job.is_progress(artifact) => {
                let was_shared = sharing.is_some_and(|it| it.alone_since.is_none());
                if was_shared && self.sharers(agent).count() == 1 {
                    return Some(TimingChange::Alone { attempt, since: (artifact.step, now_ms) });
                }
                let timing = self.timing(job, agent, artifact.step, rates, now_ms)?;
                (timing.run_ms >= RUNNING_MS_MIN).then_some(TimingChange::Timed(timing))
            }
            Report::Finished { summary, .. } => {
                let counted = (summary.steps > 0).then_some(summary.steps);
                let step = counted.or_else(|| job.steps_to_run(job.steps_total))?;
                self.timing(job, agent, step, rates, now_ms).map(TimingChange::Timed)
            }
            _ => None,
        }
    }

    /// Returns the timing of an attempt that reaches `step` now: since its first step, since it has
    /// had the card alone, or since its last checkpoint if its agent has been out of touch.
    fn timing(
        &self,
        job: &Job,
        agent: &Agent,
        step: u64,
        rates: &StepRates,
        now_ms: u64,
    ) -> Option<AttemptTiming> {
        if self.has_had_workers(job) {
            return None;
        }
        let (lease, kind, attempt) = (job.lease()?, job.work_kind(), self.timed_attempt(job));
        let streams = job.level_on(agent).is_some_and(|level| level.blocks > 0);
        let Progress { began, last } = job.progress?;
        let sharing = self.timings.stored().sharing(self.card_key(agent), attempt);
        let was_in_touch = agent.joined_ms <= lease.since_ms;
        let later = if was_in_touch {
            sharing.and_then(|it| it.alone_since)
        } else {
            Some((last.1.saturating_sub(agent.joined_ms) >= BACKLOG_MS).then_some(last)?)
        };
        let (first, since_ms) = later.unwrap_or(began);
        let run_ms_min = if later.is_some() { BACKLOG_MS } else { 1 };
        // In a large fleet, the record of a shared card may be gone.
        let running = || self.sharers(agent).filter(|it| it.is_running()).count();
        let jobs = sharing.map_or_else(running, |it| it.attempts.len());
        let others = jobs.saturating_sub(1) as u32;
        let parameters = job.spec.model().parameters() as f64 / 1e6;
        let median = rates.median_after(first).map(|rate| rate * parameters);
        // A new leader has seen too few steps, so the attempt keeps its rate.
        let earlier = self.timings.stored().latest(self.card_key(agent), attempt);
        let earlier_rate = earlier.filter(|it| it.others == others).and_then(|it| it.token_rate);
        let start_ms = if was_in_touch {
            began.1.saturating_sub(lease.since_ms)
        } else {
            // An outage has moved the lease, so the start could seem to have taken no time.
            let usual_ms = || self.speed_model().cost(kind).timed_start_ms();
            earlier.map(|it| it.start_ms).or_else(usual_ms).unwrap_or(RESTART_MS_ASSUMED)
        };
        let timing = AttemptTiming {
            attempt,
            key: kind.with_int8(job.uses_int8_on(agent)).key?,
            units: step.saturating_sub(first) as f64 * kind.step_units(),
            run_ms: now_ms.saturating_sub(since_ms),
            start_ms,
            token_rate: median.filter(|it| it.is_normal()).or(earlier_rate),
            others,
            at_ms: now_ms,
            slowdown: streams.then(|| self.slowdown_on(job, agent)),
        };
        (timing.units > 0.0 && timing.run_ms >= run_ms_min).then_some(timing)
    }
}
