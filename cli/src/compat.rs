//! What the coordinators of earlier releases lack, and what those releases printed.

use fleetune_proto::{Client, ClientError};
use fleetune_shared::compat::LISTED_SWEEP_METRIC;
use fleetune_shared::open_view::{JobDetails, JobLine};
use fleetune_shared::recipe::{HeldOut, RecipeKeys};
use fleetune_shared::release::release_of;
use fleetune_shared::result_check::{ResultCheck, RunRecords};
use fleetune_shared::sweep_ranking::single_trials;
use fleetune_shared::{Recipe, SweepView};

use crate::failure::Failure;

/// Returns the `keys` that `init` has written, for its JSON. Releases wrote `per_device_eval_batch_size` for
/// every micro-batch below that key's default, so the JSON has the default where the file leaves it open.
pub(crate) fn with_eval_batch_size(mut keys: RecipeKeys, recipe: &Recipe) -> RecipeKeys {
    let rows = recipe.evaluation.micro_batch;
    if recipe.data.held_out != HeldOut::None && recipe.batching.micro_batch < rows {
        keys.per_device_eval_batch_size = Some(rows as u64);
    }
    keys
}

/// Returns the check of a job's result. A coordinator before 0.7.0 makes none, so one is made of its metrics.
pub(crate) async fn check_of(
    client: &Client,
    job: &JobDetails,
) -> Result<Option<Box<ResultCheck>>, ClientError> {
    // A viewer gets no recipe.
    let (None, Some(result), Ok(recipe)) =
        (&job.extras.check, job.result_scores(), Recipe::read(&job.recipe_json))
    else {
        return Ok(job.extras.check.clone());
    };
    let steps = client.metrics(job.id).await?;
    let run = RunRecords {
        recipe: &recipe,
        result: &result,
        steps: &steps,
        answers: &[],
        base_answers: &[],
        training_answers: &[],
        validation_rows: &[],
    };
    Ok(Some(Box::new(ResultCheck::of(run))))
}

/// Refuses `what`, which `version` added, if a coordinator is older.
pub(crate) async fn require_version(
    client: &Client,
    version: [u32; 3],
    what: &str,
) -> Result<(), Failure> {
    let members = client.health().await?.view.members;
    let Some(old) = members.iter().find(|it| release_of(&it.version) < Some(version)) else {
        return Ok(());
    };
    let version = version.map(|part| part.to_string()).join(".");
    let message = format!("{what} needs version {version}, but coordinator {} is older", old.id);
    Err(Failure::new("refused", message)
        .hint("upgrade it; see `fleetune docs upgrade#upgrade-a-fleet`"))
}

/// Sorts the jobs of a sweep that release 7ebb097 submitted as it printed them: best first.
pub(crate) fn sort_listed_jobs(sweep: &SweepView, jobs: &mut [&JobLine]) {
    if sweep.metric == LISTED_SWEEP_METRIC {
        let ranked: Vec<_> =
            single_trials(sweep).into_iter().map(|at| sweep.trials[at].job).collect();
        jobs.sort_by_cached_key(|job| ranked.iter().position(|id| *id == Some(job.id)));
    }
}
