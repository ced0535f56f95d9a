//! Views of sweeps for clients.

use fleetune_shared::recipe::{Ranking, SweepStrategy};
use fleetune_shared::{SweepView, TrialView};

use super::display_values;
use super::growth::grown;
use super::importance::importances;
use super::ranks::Ranks;
use super::search::Search;
use super::space::Point;
use crate::state::{State, Sweep, SweepTrial};

/// Minimum number of results for which importances are shown. Fewer mostly show noise.
const RESULTS_MIN: usize = 30;

/// Returns the view of a sweep.
#[must_use]
pub fn sweep(state: &State, sweep: &Sweep, now_ms: u64) -> SweepView {
    let mut view = without_importances(state, sweep, now_ms);
    if let Ok(search) = Search::of_keys(&sweep.spec.recipe) {
        view.importance = importance(sweep, &search);
    }
    view
}

pub(super) fn without_importances(state: &State, sweep: &Sweep, now_ms: u64) -> SweepView {
    let recipe = &sweep.spec.recipe;
    let search = Search::of_keys(recipe).ok().map(|search| grown(state, sweep, search));
    let Ranking { metric, goal } = recipe.ranking();
    let last_rung = search.as_ref().map_or(0, |search| search.rungs.len() as u32 - 1);
    let results = |trial: &SweepTrial| {
        let mut results = trial.results.clone();
        // Early stopping can complete a run on its way to a lower rung.
        if let Some(last) = results.last_mut().filter(|_| state.final_result(trial).is_some()) {
            last.rung = last_rung;
        }
        results
    };
    let trial = |trial: &SweepTrial| TrialView {
        job: trial.job,
        values: display_values(&trial.values),
        results: results(trial),
        excluded: trial.excluded.as_ref().map(|it| it.message.clone()),
    };
    SweepView {
        user: sweep.spec.user.clone(),
        note: sweep.note.clone(),
        submitted_ms: sweep.submitted_ms,
        ended_ms: sweep.ended_ms,
        strategy: search.as_ref().map_or(SweepStrategy::Grid, |search| search.strategy),
        metric,
        goal,
        trials_max: search
            .as_ref()
            .map_or(sweep.trials_added, |search| search.trials_wanted(sweep.trials_added)),
        rungs: search.as_ref().map_or_else(Vec::new, |search| search.rungs.clone()),
        gpu_ms: state.gpu_ms(sweep, now_ms),
        trials: sweep.trials.iter().map(trial).collect(),
        ..SweepView::new(sweep.spec.name.clone(), sweep.phase)
    }
}

/// Returns how much each key separates the best tenth of the trials from all of them, as parts of the
/// sum, largest first. Compares the values at the first rung, which most trials reach.
fn importance(sweep: &Sweep, search: &Search) -> Vec<(String, f64)> {
    let (mut space, mut trials): (_, Vec<(Point, f64)>) = (Vec::new(), Vec::new());
    let ranks = Ranks::new(sweep, search);
    for trial in sweep.trials.iter().filter(|trial| trial.excluded.is_none()) {
        let first = trial.results.iter().find(|result| result.rung == 0);
        let Some(first) = first else { continue };
        let (domains, point) = search.point(&trial.values);
        space = domains;
        trials.push((point, ranks.of(first)));
    }
    if trials.len() < RESULTS_MIN {
        return Vec::new();
    }
    let found = importances(&space, &trials);
    let sum: f64 = found.iter().sum();
    let parts = search.keys().cloned().zip(found.into_iter().map(|value| value / sum));
    let mut parts: Vec<_> = parts.filter(|(_, part)| part.is_finite()).collect();
    parts.sort_by(|a, b| b.1.total_cmp(&a.1));
    parts
}
