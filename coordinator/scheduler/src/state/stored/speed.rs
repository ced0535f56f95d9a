//! The averages of finished jobs. Entries of releases must give the values that they gave then.

use fleetune_shared::{GpuFamily, ModelSpec, TrainSummary};

use crate::calibration::{EstimateKey, Speed};
use crate::state::{Agent, Job, ReservationBasis};

impl Agent {
    /// Returns the maximum duration of a job on this GPU, if its length and the agent's speed are
    /// known.
    #[must_use]
    pub fn ms_at_most(&self, work: Option<u64>) -> Option<u64> {
        let work = work.filter(|_| self.speed > 0)?;
        Some(u64::try_from(u128::from(work) * 1000 / u128::from(self.speed)).unwrap_or(u64::MAX))
    }

    /// Updates the agent's speed after a successful job. The new value has a weight of one quarter.
    pub(in crate::state) fn record_speed(&mut self, model: &ModelSpec, summary: &TrainSummary) {
        let parameters = model.parameters() as f64;
        let now = (summary.tokens_per_second * parameters / 1e6) as u64;
        self.speed = match (self.speed, now) {
            (before, 0) => before,
            (0, first) => first,
            (before, now) => (before / 4 * 3).saturating_add(now / 4).max(1),
        };
    }
}

impl Job {
    /// Returns the speed of the current attempt if it ends now.
    pub(in crate::state) fn speed(&self, now_ms: u64) -> Option<(GpuFamily, EstimateKey, Speed)> {
        // Reservations in old logs have no basis, so their GPU family is unknown.
        let lease = self.lease().filter(|lease| lease.basis != ReservationBasis::default())?;
        let steps = self.steps_to_run(self.steps_total)?.checked_sub(self.progress?.began.0)?;
        let work = self.spec.work_of(steps)?;
        let speed = Speed::of(work, now_ms.saturating_sub(lease.since_ms))?;
        Some((lease.basis.family, self.spec.estimate_key()?.text, speed))
    }
}
