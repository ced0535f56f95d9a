//! Storage of the base for work that continues an adapter in the fleet.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use fleetune_scheduler::sweep::to_check::trials_to_check;
use fleetune_shared::recipe::keys::{Key, Topic};
use fleetune_shared::view::Verdict;
use fleetune_shared::{
    ByteSize, Device, JobPlan, JobSpec, Prospect, Recipe, Requirements, Submission,
};
use serde_json::json;
use tokio::time::timeout;

use crate::Failure;
use crate::context::Context;
use crate::fleet::{FurtherStages, dry_run, own_user};
use crate::output::{Output, sanitize_line};
use crate::recipe::{QuantizedTraining, RecipeOnDisk, ResolvedRecipe};

/// Time to wait for a first answer of the coordinator. A dry run needs none.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Gives a fetched recipe the storage of its adapter's training, if the fleet would otherwise refuse it
/// as too large. With `is_sweep`, that must hold for all trials.
pub(crate) async fn fit_storage_to_fleet(
    context: &Context,
    disk: &mut RecipeOnDisk,
    is_sweep: bool,
) -> Result<(), Failure> {
    if let Some(storage) = Box::pin(needed_storage(context, disk, is_sweep)).await? {
        storage.apply(disk, &context.output);
    }
    Ok(())
}

/// Storage of an adapter's training, without which a recipe fits no GPU of the fleet.
pub(crate) struct NeededStorage(QuantizedTraining);

impl NeededStorage {
    /// Changes the recipe, and says so.
    pub(crate) fn apply(self, disk: &mut RecipeOnDisk, output: &Output) {
        let reason = "with its base as stored, the run fits no GPU of the fleet";
        self.0.apply(&mut disk.file, reason, output);
    }
}

/// Returns the storage that [`fit_storage_to_fleet`] would give a recipe.
pub(crate) async fn needed_storage(
    context: &Context,
    disk: &RecipeOnDisk,
    is_sweep: bool,
) -> Result<Option<NeededStorage>, Failure> {
    let Some(trained) = Box::pin(disk.fallback_storage(context)).await? else { return Ok(None) };
    let recipes = if is_sweep { distinct_trials(disk) } else { Vec::from_iter(disk.recipe().ok()) };
    let runs = smallest_runs(disk, recipes);
    match Box::pin(are_too_large(context, &runs)).await {
        Ok(is_needed) => Ok(is_needed.then_some(NeededStorage(trained))),
        // The submission itself reports what it cannot do without.
        Err(Failure::Error(why)) => {
            context.output.note(&sanitize_line(&format!(
                "the base stays as stored, although the adapter's training quantised it; the fleet \
                 did not say whether that fits: {}",
                why.message
            )));
            Ok(None)
        }
        Err(other) => Err(other),
    }
}

/// Returns the trials that may differ in memory or placement; none for an invalid sweep.
fn distinct_trials(disk: &RecipeOnDisk) -> Vec<Recipe> {
    let matters = |key: &Key| key.affects_check() || key.topic() == Topic::Placement;
    let (mut seen, mut recipes) = (HashSet::new(), Vec::new());
    for mut trial in trials_to_check(&disk.file).unwrap_or_default() {
        trial.values.retain(|key, _| Key::named(key).is_none_or(matters));
        if seen.insert(json!(trial.values).to_string()) {
            recipes.push(trial.recipe);
        }
    }
    recipes
}

/// Returns the run with the least estimate for each set of requirements. Leaves out invalid recipes,
/// which the checks that follow refuse with their trial or stage.
fn smallest_runs(disk: &RecipeOnDisk, recipes: Vec<Recipe>) -> Vec<ResolvedRecipe> {
    let mut smallest: BTreeMap<Requirements, (ByteSize, ResolvedRecipe)> = BTreeMap::new();
    for run in recipes.into_iter().filter_map(|recipe| ResolvedRecipe::new(disk, recipe).ok()) {
        let (need, requirements) = (run.estimate(Device::Cuda).total(), &run.recipe.requirements);
        if smallest.get(requirements).is_none_or(|(least, _)| need < *least) {
            smallest.insert(requirements.clone(), (need, run));
        }
    }
    smallest.into_values().map(|(_, run)| run).collect()
}

/// Asks the coordinator, which alone knows its corrections of estimates and the GPUs that autoscalers
/// can bring.
async fn are_too_large(context: &Context, runs: &[ResolvedRecipe]) -> Result<bool, Failure> {
    if runs.is_empty() {
        return Ok(false);
    }
    let client = context.client()?.without_preflight();
    let answer = timeout(ANSWER_WITHIN, client.agents()).await;
    answer.map_err(|_| Failure::new("unavailable", "no coordinator answers"))??;
    let user = if client.is_identified() { String::new() } else { own_user() };
    let mut jobs = Vec::new();
    for run in runs {
        jobs.push(JobSpec { user: user.clone(), ..run.job_for_dry_run()? });
    }
    let plans = dry_run(&client, (&Submission::Jobs(jobs), &FurtherStages::default()), Vec::new())
        .await?
        .jobs;
    let lacks_memory =
        |job: &JobPlan| job.plan.gpus.iter().any(|gpu| gpu.verdict == Verdict::TooSmall);
    Ok(plans.iter().all(|job| job.prospect == Prospect::FitsNoGpu)
        && plans.iter().any(lacks_memory))
}
