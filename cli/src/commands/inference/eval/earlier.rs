//! Evaluations that the fleet has already, so that `eval --sweep` repeats none.

use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::ending::Ending;
use fleetune_shared::inputs::{JobInputs, MeasuredBases};
use fleetune_shared::recipe::Quantization;
use fleetune_shared::score_rules::may_be_outdated;
use fleetune_shared::view::JobView;
use fleetune_shared::{EvalSpec, JobId, JobSpec};

use crate::Failure;

/// Job that a command would submit.
pub(super) struct Wanted {
    /// The job, with the real hashes of its inputs.
    spec: JobSpec,
    /// Storage of the base in the training, if that quantised it.
    storage: Option<Quantization>,
    /// Evaluations of the same weights that pass [`is_candidate`].
    earlier: Vec<(JobView, EvalSpec)>,
}

impl Wanted {
    /// Returns the wanted job, and asks for the work of those `evaluations` of its weights that may equal it.
    pub(super) async fn new(
        client: &Client,
        spec: JobSpec,
        storage: Option<Quantization>,
        evaluations: Vec<JobView>,
    ) -> Result<Self, Failure> {
        let mut earlier = Vec::new();
        for job in evaluations.into_iter().filter(|job| is_candidate(job, &spec)) {
            let work = match client.job_spec(job.id).await {
                // The job was removed after it was listed.
                Err(error) if error.code == ErrorCode::NotFound => continue,
                stored => stored?.evaluation().copied(),
            };
            earlier.extend(work.map(|eval| (job, eval)));
        }
        Ok(Self { spec, storage, earlier })
    }

    fn inputs(&self) -> JobInputs<'_> {
        JobInputs(&self.spec.inputs)
    }

    /// Returns the first earlier job that gives or will give the wanted scores. It may lack those of the base
    /// if another job `has_base`.
    fn equal(&self, has_base: bool) -> Option<JobId> {
        let eval = self.spec.evaluation()?;
        let (no_base, defaults_edition) = (eval.no_base || has_base, eval.defaults_edition);
        // The coordinator would give the wanted job the same storage.
        let is_equal =
            |work: &EvalSpec| work.counts_for(&EvalSpec { no_base, defaults_edition, ..*work });
        self.earlier.iter().find(|(_, work)| is_equal(work)).map(|(job, _)| job.id)
    }
}

/// Returns whether a job gives or will give the `wanted` scores, as far as its view tells.
fn is_candidate(job: &JobView, wanted: &JobSpec) -> bool {
    let Some(eval) = wanted.evaluation() else { return false };
    let has_scores = match job.status.ending {
        None => !job.is_stopping(),
        Some(ending) => {
            let is_current =
                |(result, summary)| !may_be_outdated(JobInputs(&job.inputs), result, summary);
            ending == Ending::Complete
                && job.artifact.as_ref().zip(job.summary.as_ref()).is_some_and(is_current)
        }
    };
    // If no expected answer fitted 8 tokens, none fits 4 either, but some may fit 64.
    let has_limit = job.max_new_tokens == Some(eval.max_new_tokens)
        || job.unused_max_new_tokens >= Some(eval.max_new_tokens);
    has_scores && has_limit && JobInputs(&job.inputs).counts_for(JobInputs(&wanted.inputs))
}

/// Returns an earlier evaluation for each of the `wanted` jobs that needs no new one.
///
/// A pipeline measures each base in only one of its tests. A test without the base therefore counts once another
/// job of the list has that base.
pub(super) fn equal_evaluations(wanted: &[Wanted]) -> Vec<Option<JobId>> {
    let mut found = Vec::from_iter(wanted.iter().map(|job| job.equal(false)));
    let mut measured = MeasuredBases::default();
    for (job, _) in wanted.iter().zip(&found).filter(|(_, equal)| equal.is_some()) {
        measured.insert(job.inputs(), job.storage);
    }
    for (job, equal) in wanted.iter().zip(&mut found).filter(|(_, equal)| equal.is_none()) {
        if !measured.insert(job.inputs(), job.storage) {
            *equal = job.equal(true);
        }
    }
    found
}
