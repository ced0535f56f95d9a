//! Last signs of life of the loops' gateways. Only the leader knows them.

use std::collections::HashMap;
use std::time::Instant;

use fleetune_scheduler::state::{Command, State};
use fleetune_shared::JobId;
use parking_lot::Mutex;

/// Time at which each open loop last had its gateway, or at which this leader first saw it.
#[derive(Debug, Default)]
pub(crate) struct Gateways(Mutex<HashMap<JobId, Instant>>);

impl Gateways {
    /// Records that the gateway of a job is connected.
    pub(crate) fn attend(&self, job: JobId) {
        self.0.lock().insert(job, Instant::now());
    }

    /// Counts all absences from now, after a time in which no gateway could be heard.
    pub(crate) fn reset(&self) {
        self.0.lock().clear();
    }

    /// Returns the commands that stop the loops without a gateway, and forgets those that have ended.
    pub(crate) fn stops(&self, state: &State, now_ms: u64) -> Vec<Command> {
        let mut seen = self.0.lock();
        seen.retain(|job, _| state.job(*job).is_some_and(|job| !job.is_final()));
        state.abandoned_loops(|job| seen.entry(job).or_insert_with(Instant::now).elapsed(), now_ms)
    }
}
