//! The leader's reading of the time in a report.

use fleetune_shared::internal::computed_tokens_per_second;
use fleetune_shared::{JobId, StepMetrics};

use crate::calibration::{AttemptTiming, TimingChange};
use crate::state::{Agent, Command, Entry, Job, Progress, Report, State};

/// Lowest level at which members read the result of [`with_timing`].
pub const LEVEL: u32 = 4;
/// Shortest time that a running attempt is timed for. Delays of reports would dominate less.
const RUNNING_MS_MIN: u64 = 1_000;
/// Time after a join in which reports may arrive that have waited for the connection. It is also the
/// shortest time that counts between two later reports.
const BACKLOG_MS: u64 = 60_000;
/// Time after which an attempt has warmed up, so that the tokens per second of one step count.
const WARM_MS: u64 = 300_000;
/// Number of steps of an attempt from which a step without a checkpoint counts.
pub(crate) const LIVE_STEPS_MIN: u64 = 3;

/// Returns the entry with what its report shows about speed. Other entries stay as they are.
#[must_use]
pub fn with_timing(state: &State, entry: Entry) -> Entry {
    with_step_timing(state, entry, None)
}

/// Returns the same for a job whose `latest` step is known. Its computed tokens per second compare
/// its card with those that had other data, before the job ends.
#[must_use]
pub fn with_step_timing(state: &State, mut entry: Entry, latest: Option<&StepMetrics>) -> Entry {
    if let Command::Report { agent, job, report, now_ms, .. } = &entry.command
        && let Some(decided) = &mut entry.consequences
        && let Some((job, agent)) = state.job(*job).zip(state.agent(agent))
    {
        let change = state.timing_change(job, agent, report, latest, *now_ms);
        decided.timing = change.map(|it| Box::new((state.card_key(agent), agent.family, it)));
    }
    entry
}

impl State {
    /// Times a running job by a step that is not replicated. Only for a private copy of the state.
    pub(crate) fn time_live_step(&mut self, job: JobId, step: u64, now_ms: u64) {
        let found = self.job(job).and_then(|job| {
            job.progress.filter(|it| step.saturating_sub(it.began.0) >= LIVE_STEPS_MIN)?;
            let agent = self.agent(&job.lease()?.agent)?;
            Some((self.card_key(agent), agent.family, self.timing(job, agent, step, now_ms)?))
        });
        if let Some((card, family, mut timing)) = found {
            timing.token_rate = self.timings.stored().token_rate(card, timing.attempt);
            self.timings.apply(card, family, TimingChange::Timed(timing));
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

    fn timing_change(
        &self,
        job: &Job,
        agent: &Agent,
        report: &Report,
        latest: Option<&StepMetrics>,
        now_ms: u64,
    ) -> Option<TimingChange> {
        let attempt = (job.id, job.attempt);
        let sharing = self.timings.stored().sharing(self.card_key(agent), attempt);
        let timed = |timing: AttemptTiming, overall: Option<f64>| {
            let is_own = |step: u64| job.progress.is_some_and(|it| step > it.began.0);
            let of_step = latest.filter(|it| is_own(it.step) && timing.run_ms >= WARM_MS);
            let tokens = overall.or_else(|| Some(of_step?.tokens_per_second));
            // Both include shared tokens, which say nothing about the card.
            let tokens = tokens.and_then(|all| match latest.and_then(computed_tokens_per_second) {
                Some(computed) => latest.filter(|it| is_own(it.step)).map(|_| computed),
                None => Some(all),
            });
            let rate = tokens.map(|it| it * job.spec.model().parameters() as f64 / 1e6);
            let token_rate = rate.filter(|it| it.is_finite() && *it > 0.0);
            TimingChange::Timed(AttemptTiming { token_rate, ..timing })
        };
        match report {
            Report::Started { .. } => {
                let attempts: Vec<_> = self.sharers(agent).map(|it| (it.id, it.attempt)).collect();
                (attempts.len() > 1).then_some(TimingChange::Shared(attempts))
            }
            Report::Checkpoint { artifact } if job.is_progress(artifact) => {
                let was_shared = sharing.is_some_and(|it| it.alone_since.is_none());
                if was_shared && self.sharers(agent).count() == 1 {
                    return Some(TimingChange::Alone { attempt, since: (artifact.step, now_ms) });
                }
                let timing = self.timing(job, agent, artifact.step, now_ms)?;
                (timing.run_ms >= RUNNING_MS_MIN).then(|| timed(timing, None))
            }
            Report::Finished { summary, .. } => {
                let counted = (summary.steps > 0).then_some(summary.steps);
                let step = counted.or_else(|| job.steps_to_run(job.steps_total))?;
                // The summary includes any time on a shared card.
                let overall = sharing.is_none().then_some(summary.tokens_per_second);
                Some(timed(self.timing(job, agent, step, now_ms)?, overall))
            }
            _ => None,
        }
    }

    /// Returns the timing of an attempt that reaches `step` now: since its first step, since it has
    /// had the card alone, or since its last checkpoint if its agent has been out of touch.
    fn timing(&self, job: &Job, agent: &Agent, step: u64, now_ms: u64) -> Option<AttemptTiming> {
        let (lease, kind, attempt) = (job.lease()?, job.work_kind(), (job.id, job.attempt));
        let Progress { began, last } = job.progress?;
        let sharing = self.timings.stored().sharing(self.card_key(agent), attempt);
        let later = if agent.joined_ms <= lease.since_ms {
            sharing.and_then(|it| it.alone_since)
        } else {
            Some((last.1.saturating_sub(agent.joined_ms) >= BACKLOG_MS).then_some(last)?)
        };
        let (first, since_ms) = later.unwrap_or(began);
        let run_ms_min = if later.is_some() { BACKLOG_MS } else { 1 };
        // In a large fleet, the record of a shared card may be gone.
        let running = || self.sharers(agent).filter(|it| it.is_running()).count();
        let jobs = sharing.map_or_else(running, |it| it.attempts.len());
        let timing = AttemptTiming {
            attempt,
            key: kind.key?,
            units: step.saturating_sub(first) as f64 * kind.step_units(),
            run_ms: now_ms.saturating_sub(since_ms),
            start_ms: began.1.saturating_sub(lease.since_ms),
            token_rate: None,
            others: jobs.saturating_sub(1) as u32,
            at_ms: now_ms,
        };
        (timing.units > 0.0 && timing.run_ms >= run_ms_min).then_some(timing)
    }
}
