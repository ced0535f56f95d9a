//! Evaluations that the fleet has already, so that `eval --sweep` repeats none.

use std::collections::BTreeSet;

use fleetune_shared::internal::{Ending, EvalFile, InputKind, JobDetails, JobInputs};
use fleetune_shared::{Input, JobId, JobSpec, Work};

/// Returns an earlier evaluation for each of the `wanted` jobs that needs no new one. `earlier` has the
/// evaluations of the same weights.
///
/// A pipeline measures each base in only one of its tests. A test without the base therefore counts once another
/// job of the list has that base.
pub(super) fn equal_evaluations(
    wanted: &[JobSpec],
    earlier: &[Vec<JobDetails>],
) -> Vec<Option<JobId>> {
    let pairs = || wanted.iter().zip(earlier);
    let base_of = |spec: &JobSpec, found: &[JobDetails]| {
        let storage = found.first().and_then(|it| it.extras.quantization.clone());
        (JobInputs(&spec.inputs).digest_of_base(), storage)
    };
    let mut found = Vec::from_iter(pairs().map(|(spec, jobs)| equal_among(jobs, spec, |_| true)));
    let with_base = pairs().zip(&found).filter(|(_, equal)| equal.is_some());
    let mut measured = BTreeSet::from_iter(with_base.map(|((spec, jobs), _)| base_of(spec, jobs)));
    for ((spec, jobs), equal) in pairs().zip(&mut found).filter(|(_, equal)| equal.is_none()) {
        if !measured.insert(base_of(spec, jobs)) {
            *equal = equal_among(jobs, spec, |it| {
                InputKind::of(it) != InputKind::Eval(EvalFile::NoBase)
            });
        }
    }
    found
}

/// Returns the first of `jobs` that gives or will give the scores of `spec`, by those of its inputs that `count`.
fn equal_among(jobs: &[JobDetails], spec: &JobSpec, count: fn(&Input) -> bool) -> Option<JobId> {
    let Work::Eval(eval) = &spec.work else { return None };
    let is_equal = |job: &&JobDetails| {
        let has_scores = match job.extras.status.ending {
            None => !job.is_stopping(),
            Some(ending) => ending == Ending::Complete && job.artifact.is_some(),
        };
        let inputs = Vec::from_iter(job.inputs.iter().filter(|it| count(it)).cloned());
        has_scores
            && job.extras.max_new_tokens == Some(eval.max_new_tokens)
            && JobInputs(&inputs).counts_for(JobInputs(&spec.inputs))
    };
    jobs.iter().find(is_equal).map(|job| job.id)
}
