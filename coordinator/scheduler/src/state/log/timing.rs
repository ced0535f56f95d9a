//! The leader's reading of the time in a report.

use fleetune_shared::JobId;
use fleetune_shared::internal::HasKind;

use crate::calibration::{AttemptTiming, TimingChange};
use crate::state::{Agent, Command, Entry, Job, Progress, Report, State};

/// Lowest level at which members read the result of [`with_timing`].
pub const LEVEL: u32 = 4;
/// Shortest time that a running attempt is timed for. Delays of reports would dominate less.
const RUNNING_MS_MIN: u64 = 1_000;
/// Time after a join in which reports may arrive that have waited for the connection. It is also the
/// shortest time that counts between two later reports.
const BACKLOG_MS: u64 = 60_000;
/// Number of steps of an attempt from which a step without a checkpoint counts.
const LIVE_STEPS_MIN: u64 = 3;

/// Returns the entry with what its report shows about speed. Other entries stay as they are.
#[must_use]
pub fn with_timing(state: &State, mut entry: Entry) -> Entry {
    if let Command::Report { agent, job, report, now_ms, .. } = &entry.command
        && let Some(decided) = &mut entry.consequences
        && let Some((job, agent)) = state.job(*job).zip(state.agent(agent))
    {
        let change = state.timing_change(job, agent, report, *now_ms);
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
        if let Some((card, family, timing)) = found {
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
        now_ms: u64,
    ) -> Option<TimingChange> {
        match report {
            Report::Started { .. } => {
                // A server is mostly idle, and may stay for weeks.
                let busy = self.jobs_on(&agent.name).filter(|it| !it.spec.kind().serves());
                let attempts: Vec<_> = busy.map(|it| (it.id, it.attempt)).collect();
                (attempts.len() > 1).then_some(TimingChange::Shared(attempts))
            }
            Report::Checkpoint { artifact } if job.is_progress(artifact) => {
                let timing = self.timing(job, agent, artifact.step, now_ms)?;
                (timing.run_ms >= RUNNING_MS_MIN).then_some(TimingChange::Timed(timing))
            }
            Report::Finished { summary, .. } => {
                let counted = (summary.steps > 0).then_some(summary.steps);
                let step = counted.or_else(|| job.steps_to_run(job.steps_total))?;
                let rate = summary.tokens_per_second * job.spec.model().parameters() as f64 / 1e6;
                let token_rate = (rate.is_finite() && rate > 0.0).then_some(rate);
                let timing = self.timing(job, agent, step, now_ms)?;
                Some(TimingChange::Timed(AttemptTiming { token_rate, ..timing }))
            }
            _ => None,
        }
    }

    /// Returns the timing of an attempt that reaches `step` now: since its first step, or since its
    /// last checkpoint if its agent has been out of touch.
    fn timing(&self, job: &Job, agent: &Agent, step: u64, now_ms: u64) -> Option<AttemptTiming> {
        let (lease, kind) = (job.lease()?, job.work_kind());
        let Progress { began, last } = job.progress?;
        let (first, since_ms) = if agent.joined_ms <= lease.since_ms {
            began
        } else {
            let apart_ms =
                last.1.saturating_sub(agent.joined_ms).min(now_ms.saturating_sub(last.1));
            (apart_ms >= BACKLOG_MS).then_some(last)?
        };
        let attempt = (job.id, job.attempt);
        let timing = AttemptTiming {
            attempt,
            key: kind.key?,
            units: step.saturating_sub(first) as f64 * kind.step_units(),
            run_ms: now_ms.saturating_sub(since_ms),
            start_ms: began.1.saturating_sub(lease.since_ms),
            token_rate: None,
            others: self.timings.stored().others(self.card_key(agent), attempt),
            at_ms: now_ms,
        };
        (timing.units > 0.0 && timing.run_ms > 0).then_some(timing)
    }
}
