//! Output that stays as earlier releases printed it.

use fleetune_shared::compat::LISTED_SWEEP_METRIC;
use fleetune_shared::open_view::JobLine;
use fleetune_shared::recipe::{HeldOut, RecipeKeys};
use fleetune_shared::sweep_ranking::single_trials;
use fleetune_shared::{Recipe, SweepView};

/// Returns the `keys` that `init` has written, for its JSON. Releases wrote `per_device_eval_batch_size` for
/// every micro-batch below that key's default, so the JSON has the default where the file leaves it open.
pub(crate) fn with_eval_batch_size(mut keys: RecipeKeys, recipe: &Recipe) -> RecipeKeys {
    let rows = recipe.evaluation.micro_batch;
    if recipe.data.held_out != HeldOut::None && recipe.batching.micro_batch < rows {
        keys.per_device_eval_batch_size = Some(rows as u64);
    }
    keys
}

/// Sorts the jobs of a sweep that release 7ebb097 submitted as it printed them: best first.
pub(crate) fn sort_listed_jobs(sweep: &SweepView, jobs: &mut [&JobLine]) {
    if sweep.metric == LISTED_SWEEP_METRIC {
        let ranked: Vec<_> =
            single_trials(sweep).into_iter().map(|at| sweep.trials[at].job).collect();
        jobs.sort_by_cached_key(|job| ranked.iter().position(|id| *id == Some(job.id)));
    }
}
