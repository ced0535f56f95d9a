//! Main score of a job in the state.

use std::iter::successors;
use std::sync::Arc;

use fleetune_shared::internal::{EvalFile, InputKind, JobInputs, MainScore, ScorerList};
use fleetune_shared::{BlobHash, Work};

use crate::state::{Job, Phase, State};

/// Returns the main score of a training, or of an evaluation that has succeeded.
///
/// Only a training for which `can_read` holds passes its score on. `scorers_in` reads the file with
/// an evaluation's scorers.
#[must_use]
pub fn main_score(
    state: &State,
    job: &Job,
    can_read: impl Fn(&Job) -> bool,
    scorers_in: impl FnOnce(BlobHash) -> Option<Arc<ScorerList>>,
) -> Option<MainScore> {
    let Some(Work::Eval(eval)) = job.spec.other_work() else { return job.spec.main_score() };
    let Phase::Succeeded { summary, .. } = &job.phase else { return None };
    // The evaluated job, and for a merge the training of its adapter.
    let sources = successors(eval.result_of, |id| state.job(*id)?.spec.merged_from()).take(2);
    let mut sources = sources.map_while(|id| state.job(id).filter(|it| can_read(it)));
    let trained = sources.find_map(|it| it.spec.main_score());
    let file = JobInputs(job.spec.inputs()).of_kind(InputKind::Eval(EvalFile::Scorers)).next();
    let scorers = file.map(|it| it.file.blob).and_then(scorers_in).unwrap_or_default();
    let measured = Vec::from_iter(summary.results.keys().map(String::as_str));
    MainScore::of_evaluation(trained.as_ref(), scorers.scorers(), &measured)
}
