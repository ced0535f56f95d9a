//! Options and JSON keys of earlier releases. They work, and the help does not list them.
//! Also what their coordinators lack.

use clap::{Args, ValueEnum};
use fleetune_estimate::compat::{Meter, Precision, Runtime, TorchVariant};
use fleetune_proto::{Client, ClientError};
use fleetune_shared::compat::{LISTED_SWEEP_METRIC, ROOT, SWEEP, add_old_keys};
use fleetune_shared::open_view::{JobDetails, JobLine};
use fleetune_shared::recipe::{HeldOut, RecipeKeys};
use fleetune_shared::release::release_of;
use fleetune_shared::result_check::{ResultCheck, RunRecords};
use fleetune_shared::sweep_ranking::single_trials;
use fleetune_shared::{Recipe, SweepView};
use serde_json::Value;

use crate::failure::Failure;

/// Returns a command's JSON with the old name of each renamed key beside the new one.
pub(crate) fn with_old_keys(mut value: Value) -> Value {
    let name = if value.get("trials").is_some() { SWEEP } else { ROOT };
    add_old_keys(name, &mut value);
    value
}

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

/// Options of `estimate`.
#[derive(Debug, Args)]
pub(crate) struct EstimateOptions {
    #[arg(long, value_enum, hide = true)]
    precision: Option<PrecisionArg>,
    #[arg(long, value_enum, hide = true, default_value = "process", alias = "metric")]
    meter: MeterArg,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum PrecisionArg {
    Mixed,
    #[value(alias = "bf16-true")]
    Half,
    #[value(alias = "deepspeed")]
    Partitioned,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum MeterArg {
    #[value(alias = "max_memory_allocated")]
    Allocated,
    #[value(alias = "max_memory_reserved")]
    Reserved,
    #[value(alias = "nvidia-smi")]
    Process,
}

impl EstimateOptions {
    pub(crate) fn variant(&self, runtime: Option<&OldRuntime>) -> TorchVariant {
        TorchVariant {
            runtime: runtime.map(|old| old.runtime).unwrap_or_default(),
            precision: self.precision.map(|precision| match precision {
                PrecisionArg::Mixed => Precision::Mixed,
                PrecisionArg::Half => Precision::Half,
                PrecisionArg::Partitioned => Precision::Partitioned,
            }),
            meter: match self.meter {
                MeterArg::Allocated => Meter::Allocated,
                MeterArg::Reserved => Meter::Reserved,
                MeterArg::Process => Meter::Process,
            },
        }
    }
}

/// Value of `estimate --runtime`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OldRuntime {
    pub(crate) value: &'static str,
    pub(crate) title: &'static str,
    runtime: Runtime,
}

pub(crate) const OLD_RUNTIMES: [OldRuntime; 3] = [
    OldRuntime { value: "axolotl", title: "Axolotl", runtime: Runtime::Axolotl },
    OldRuntime { value: "litgpt", title: "LitGPT", runtime: Runtime::Litgpt },
    OldRuntime { value: "torchtune", title: "torchtune", runtime: Runtime::Torchtune },
];

/// Warning for each of [`OLD_RUNTIMES`].
pub(crate) const RUNTIME_WARNING: &str = "estimates for Axolotl, LitGPT and torchtune were 20 % off at \
    the median and are not maintained; those of `--runtime hf` are 6 % off";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn corrections_and_sweeps_get_their_old_keys() {
        let history = with_old_keys(json!({"corrections": [{"gpu": "A", "ratio_max": 2}]}));
        let both = json!({"gpu": "A", "card": "A", "ratio_max": 2, "ratio_most": 2});
        assert_eq!(history["corrections"][0], both);
        assert_eq!(with_old_keys(json!({"name": "n", "trials": []}))["sweep"], "n");
        assert_eq!(with_old_keys(json!({"name": "n"})), json!({"name": "n"}));
    }
}
