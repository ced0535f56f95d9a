//! Expected duration of jobs: from the speed of similar jobs on the same GPU family, or else from
//! the speed of the agent.

use fleetune_shared::GpuFamily;

use super::{Agent, Job, ReservationBasis, State};
use crate::calibration::{EstimateKey, Speed};

impl State {
    /// Returns the expected duration of a job on an agent's GPU, from its last checkpoint on.
    /// `None` if the number of steps is unknown (the recipe counts epochs and no trainer has read
    /// the data), or if neither a similar job nor any job on that GPU has succeeded yet.
    #[must_use]
    pub fn ms_expected(&self, job: &Job, agent: &Agent) -> Option<u64> {
        let work = job.work_left()?;
        match self.speeds.of(agent.family, EstimateKey::of(&job.spec)) {
            Some(speed) => Some(speed.duration_ms(work)),
            None => agent.ms_at_most(Some(work)),
        }
    }
}

impl Job {
    /// Returns the maximum work that remains after the last checkpoint.
    fn work_left(&self) -> Option<u64> {
        let done = self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.step);
        let steps = self.steps_to_run(self.spec.steps().or(self.steps_total))?;
        self.spec.work_of(steps.saturating_sub(done))
    }

    /// Returns the speed of the current attempt if it ends now.
    pub(super) fn speed(&self, now_ms: u64) -> Option<(GpuFamily, EstimateKey, Speed)> {
        // Reservations in old logs have no basis, so their GPU family is unknown.
        let lease = self.lease().filter(|lease| lease.basis != ReservationBasis::default())?;
        let steps = self.steps_to_run(self.steps_total)?.checked_sub(self.progress?.began.0)?;
        let work = self.spec.work_of(steps)?;
        let speed = Speed::of(work, now_ms.saturating_sub(lease.since_ms))?;
        Some((lease.basis.family, EstimateKey::of(&self.spec), speed))
    }
}
