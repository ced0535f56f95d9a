//! Evaluations that the fleet has already, so that `eval --sweep` repeats none.

use fleetune_shared::ending::Ending;
use fleetune_shared::inputs::{JobInputs, MeasuredBases};
use fleetune_shared::recipe::Quantization;
use fleetune_shared::score_rules::may_be_outdated;
use fleetune_shared::view::JobView;
use fleetune_shared::{JobId, JobSpec, Work};

/// Job that a command would submit.
pub(super) struct Wanted {
    /// The job, with the real hashes of its inputs.
    pub(super) spec: JobSpec,
    /// Storage of the base in the training, if that quantised it.
    pub(super) storage: Option<Quantization>,
    /// Evaluations of the same weights.
    pub(super) earlier: Vec<JobView>,
}

impl Wanted {
    fn inputs(&self) -> JobInputs<'_> {
        JobInputs(&self.spec.inputs)
    }

    /// Returns the first earlier job that gives or will give the wanted scores, and whose inputs count.
    fn equal(&self, counts: impl Fn(JobInputs<'_>) -> bool) -> Option<JobId> {
        let Work::Eval(eval) = &self.spec.work else { return None };
        let is_equal = |job: &&JobView| {
            let has_scores = match job.status.ending {
                None => !job.is_stopping(),
                Some(ending) => {
                    let is_current = |(result, summary)| {
                        !may_be_outdated(JobInputs(&job.inputs), result, summary)
                    };
                    ending == Ending::Complete
                        && job.artifact.as_ref().zip(job.summary.as_ref()).is_some_and(is_current)
                }
            };
            // If no expected answer fitted 8 tokens, none fits 4 either, but some may fit 64.
            let has_limit = job.max_new_tokens == Some(eval.max_new_tokens)
                || job.unused_max_new_tokens >= Some(eval.max_new_tokens);
            has_scores && has_limit && counts(JobInputs(&job.inputs))
        };
        self.earlier.iter().find(is_equal).map(|job| job.id)
    }
}

/// Returns an earlier evaluation for each of the `wanted` jobs that needs no new one.
///
/// A pipeline measures each base in only one of its tests. A test without the base therefore counts once another
/// job of the list has that base.
pub(super) fn equal_evaluations(wanted: &[Wanted]) -> Vec<Option<JobId>> {
    let mut found =
        Vec::from_iter(wanted.iter().map(|job| job.equal(|it| it.counts_for(job.inputs()))));
    let mut measured = MeasuredBases::default();
    for (job, _) in wanted.iter().zip(&found).filter(|(_, equal)| equal.is_some()) {
        measured.insert(job.inputs(), job.storage);
    }
    for (job, equal) in wanted.iter().zip(&mut found).filter(|(_, equal)| equal.is_none()) {
        if !measured.insert(job.inputs(), job.storage) {
            *equal = job.equal(|it| it.difference(job.inputs()).is_none());
        }
    }
    found
}
