//! Run times of attempts whose agent was out of touch. A lost attempt ends at its last sign of life.

use fleetune_shared::{AgentName, JobId};

use super::uptime::{ClockReading, MeasuredSpan};
use crate::state::{Command, Job, Phase, State};

impl Job {
    /// Sets the date from which the current attempt is charged.
    pub(super) fn charge_from(&mut self, since_ms: u64) {
        if let Phase::Assigned(lease) | Phase::Running(lease) = &mut self.phase {
            lease.since_ms = since_ms;
        }
    }
}

impl State {
    /// Returns the jobs on an agent's GPU, each with the date from which it is charged.
    pub(super) fn starts_on(&self, agent: &AgentName) -> Vec<(JobId, u64)> {
        self.jobs_on(agent).filter_map(|job| Some((job.id, job.lease()?.since_ms))).collect()
    }

    /// Notes the last signs of life before a command that can end attempts as lost. Returns the jobs
    /// of its agent.
    pub(in crate::state) fn note_silence(
        &mut self,
        command: &Command,
        reading: &ClockReading,
    ) -> Vec<JobId> {
        let starts = command.may_lose().map(|agent| self.starts_on(agent)).unwrap_or_default();
        if let Some(silent_ms) = reading.silent_ms {
            for &(job, from_ms) in &starts {
                let to_ms = self.clock_ms.saturating_sub(silent_ms).max(from_ms);
                self.uptime.unheard.entry(job).or_insert(MeasuredSpan { from_ms, to_ms });
            }
        }
        starts.into_iter().map(|(job, _)| job).collect()
    }

    /// Charges an attempt that has survived for the part of the gaps in which its agent saw it run.
    /// Returns whether the job has changed.
    pub(in crate::state) fn end_silence(&mut self, id: JobId, reading: &ClockReading) -> bool {
        let known = self.uptime.unheard.remove(&id).zip(reading.ran_ms.get(&id));
        let Some((span, ran_ms)) = known else { return false };
        let since_ms = self.clock_ms.saturating_sub(*ran_ms).max(span.from_ms);
        let is_earlier = self.job(id).and_then(Job::lease).is_some_and(|it| since_ms < it.since_ms);
        if is_earlier {
            self.change(id, |job| job.charge_from(since_ms));
        }
        is_earlier
    }
}
