//! Evaluation jobs by the weights that they have measured.
//!
//! A version finds its tests by content, so those of its job and those of its name both count.

use std::collections::HashMap;

use fleetune_shared::JobId;
use fleetune_shared::registry::{ModelFileSet, WeightsKey};

use crate::state::{Job, Phase, State};

/// Evaluations that have succeeded.
pub struct Evaluations<'a>(HashMap<WeightsKey, Vec<&'a Job>>);

impl<'a> Evaluations<'a> {
    /// Finds all of a fleet. It visits every job.
    #[must_use]
    pub fn all(state: &'a State) -> Self {
        Self::of_jobs(state.jobs())
    }

    /// Finds the evaluations among some jobs.
    #[must_use]
    pub fn among(state: &'a State, ids: &[JobId]) -> Self {
        Self::of_jobs(ids.iter().filter_map(|id| state.job(*id)))
    }

    fn of_jobs(jobs: impl Iterator<Item = &'a Job>) -> Self {
        let mut found: HashMap<WeightsKey, Vec<&Job>> = HashMap::new();
        for job in jobs.filter(|job| has_test_scores(job)) {
            found.entry(WeightsKey::of_inputs(job.spec.inputs())).or_default().push(job);
        }
        Self(found)
    }

    /// Returns the evaluations of exactly these weights.
    #[must_use]
    pub fn of(&self, weights: &ModelFileSet) -> &[&'a Job] {
        let found = (!self.0.is_empty()).then(|| self.0.get(&weights.key()));
        found.flatten().map_or(&[], Vec::as_slice)
    }
}

/// Returns whether a job is an evaluation that has succeeded.
#[must_use]
pub fn has_test_scores(job: &Job) -> bool {
    job.spec.kind().makes_scores() && matches!(job.phase, Phase::Succeeded { .. })
}

/// Returns whether a job is such an evaluation of exactly these weights.
#[must_use]
pub fn is_test_of(job: &Job, weights: &ModelFileSet) -> bool {
    has_test_scores(job) && weights.has_key(&WeightsKey::of_inputs(job.spec.inputs()))
}
