//! Main score of a job in the state.

use std::iter::successors;
use std::sync::Arc;

use fleetune_shared::earlier_stage::job_number_in;
use fleetune_shared::input_names::EvalFile;
use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::main_score::MainScore;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::recipe::validate::scorers::ScorerList;
use fleetune_shared::{BlobHash, JobId, Work};

use crate::state::{Job, Phase, State};

/// Returns the main score of a training, or of an evaluation or generation that has succeeded.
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
    if job.spec.kind().makes_rows() {
        let Phase::Succeeded { summary, .. } = &job.phase else { return None };
        return summary.results.contains_key("reward").then(|| MainScore::of_training("reward"));
    }
    let Some(Work::Eval(eval)) = job.spec.other_work() else { return job.spec.main_score() };
    let Phase::Succeeded { summary, .. } = &job.phase else { return None };
    let measured = Vec::from_iter(summary.results.keys().map(String::as_str));
    let evaluated = eval.result_of.and_then(|id| state.job(id)).filter(|it| can_read(it));
    let stages = successors(evaluated, |it| earlier_stage(state, it, &can_read));
    let trained = stages.take(1 + MainScore::EARLIER_STAGES_MAX).find_map(|stage| {
        let main = stage.spec.main_score()?;
        // An evaluation measures the scores of a training's objective only on request.
        let is_asked_for = !main.is("loss") && measured.contains(&main.name());
        let has_scorers = !stage.spec.eval_scorers().is_empty();
        (is_asked_for || MainScore::sets_scoring(Some(&main), has_scorers)).then_some(main)
    });
    let file = JobInputs(job.spec.inputs()).of_kind(InputKind::Eval(EvalFile::Scorers)).next();
    let scorers = file.map(|it| it.file.blob).and_then(scorers_in).unwrap_or_default();
    MainScore::of_evaluation(trained.as_ref(), scorers.scorers(), &measured)
}

/// Returns the readable job whose weights `job` merges or continues.
fn earlier_stage<'a>(
    state: &'a State,
    job: &Job,
    can_read: &impl Fn(&Job) -> bool,
) -> Option<&'a Job> {
    let readable = |id: JobId| state.job(id).filter(|it| id < job.id && can_read(it));
    if let Some(id) = job.spec.merged_from() {
        return readable(id);
    }
    let (role, name) = job.spec.continued_weights()?;
    if let Some(id) = job_number_in(name) {
        return readable(id);
    }
    let inputs = job.spec.inputs().iter().filter(|it| it.role == role);
    let files = Vec::from_iter(inputs.map(|it| &it.file));
    state.lists().makers(&files, job.id).find_map(readable)
}
