//! Evaluations that the fleet has already, so that `eval --sweep` repeats none.

use std::collections::BTreeSet;

use fleetune_shared::internal::{
    Ending, EvalFile, InputKind, JobDetails, JobInputs, is_likelihood_score,
};
use fleetune_shared::{Input, JobId, JobSpec, Work};

/// Job that a command would submit.
pub(super) struct Wanted {
    /// The job, with the real hashes of its inputs.
    pub(super) spec: JobSpec,
    /// Storage of the base in the training, if that quantised it.
    pub(super) storage: Option<&'static str>,
    /// Evaluations of the same weights.
    pub(super) earlier: Vec<JobDetails>,
}

impl Wanted {
    fn base(&self) -> (Option<String>, Option<&'static str>) {
        (JobInputs(&self.spec.inputs).digest_of_base(), self.storage)
    }
}

/// Returns an earlier evaluation for each of the `wanted` jobs that needs no new one.
///
/// A pipeline measures each base in only one of its tests. A test without the base therefore counts once another
/// job of the list has that base.
pub(super) fn equal_evaluations(wanted: &[Wanted]) -> Vec<Option<JobId>> {
    let mut found =
        Vec::from_iter(wanted.iter().map(|it| equal_among(&it.earlier, &it.spec, |_| true)));
    let with_base = wanted.iter().zip(&found).filter(|(_, equal)| equal.is_some());
    let mut measured = BTreeSet::from_iter(with_base.map(|(job, _)| job.base()));
    for (job, equal) in wanted.iter().zip(&mut found).filter(|(_, equal)| equal.is_none()) {
        if !measured.insert(job.base()) {
            let is_no_marker = |it: &Input| InputKind::of(it) != InputKind::Eval(EvalFile::NoBase);
            *equal = equal_among(&job.earlier, &job.spec, is_no_marker);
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
        // A job that has generated nothing states no limit, and neither does a coordinator before 0.6.0.
        let has_limit = job.extras.max_new_tokens.map_or_else(
            || {
                job.summary.as_ref().is_some_and(|it| {
                    it.results.keys().all(|it| is_likelihood_score(it) || it == "macro_f1")
                })
            },
            |limit| limit == eval.max_new_tokens,
        );
        has_scores && has_limit && JobInputs(&inputs).counts_for(JobInputs(&spec.inputs))
    };
    jobs.iter().find(is_equal).map(|job| job.id)
}
