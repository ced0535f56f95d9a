//! `fleetune sweep best`.

use fleetune_proto::Client;
use fleetune_scheduler::sweep::job_name;
use fleetune_shared::recipe::{RecipeFile, SweepStrategy, read_values};
use fleetune_shared::view::JobView;
use fleetune_shared::{Input, InputRole, Recipe, SweepView};
use serde_json::{Map, Value};

use crate::Failure;
use crate::fleet::{best_job, inputs_removed, submit, training_job};
use crate::output::{JobRecipe, Output};

/// Keys of the evaluation, without meaning for a run on all rows.
const EVALUATION_KEYS: [&str; 12] = [
    "early_stopping_patience",
    "early_stopping_threshold",
    "eval_max_new_tokens",
    "eval_on_start",
    "eval_steps",
    "eval_strategy",
    "eval_tasks",
    "greater_is_better",
    "load_best_model_at_end",
    "metric_for_best_model",
    "num_generations_eval",
    "per_device_eval_batch_size",
];

/// Shows the recipe of the best trial, or submits it.
pub(super) async fn best(
    client: &Client,
    sweep: &SweepView,
    send: bool,
    output: &Output,
) -> Result<(), Failure> {
    let mut job = best_job(client, sweep).await?;
    if !sweep.phase.is_final() {
        output.note(&format!("the sweep has not ended; job {} is the best so far", job.id));
    }
    if sweep.strategy == SweepStrategy::Pbt {
        output.note("these are the trial's last values; earlier generations may have had others");
    }
    let mut recipe = read_values(&job.recipe_json)?;
    if let Some(keys) = recipe.as_object_mut() {
        keys.insert("name".into(), job_name(&sweep.name, "best").into());
        keys.shift_remove("sweep");
        let joins = send && keys.contains_key("eval_dataset");
        if joins {
            output.note(match join_eval_dataset(keys, &mut job.inputs)? {
                true => {
                    "the job also trains on the rows of `eval_dataset`; test its result on others"
                }
                false => {
                    "`eval_dataset` is part of the training data, so the job repeats the trial"
                }
            });
        }
        if keys.shift_remove("test_split_size").is_some() || joins {
            EVALUATION_KEYS.iter().for_each(|key| _ = keys.shift_remove(*key));
        }
    }
    match send {
        true => train_again(client, job, recipe, output).await,
        false => output.show(&JobRecipe { job: job.id, recipe }),
    }
}

/// Makes `eval_dataset` the last training set. Returns whether that adds any file.
fn join_eval_dataset(
    keys: &mut Map<String, Value>,
    inputs: &mut Vec<Input>,
) -> Result<bool, Failure> {
    let list = |names: Option<Value>| match names {
        Some(Value::Array(names)) => names,
        name => Vec::from_iter(name),
    };
    let added = list(keys.shift_remove("eval_dataset"));
    keys.shift_remove("eval_dataset_split");
    let is_held_out = |input: &mut Input| {
        input.role == InputRole::Data && input.file.name.as_str().starts_with("eval/")
    };
    let mut held_out: Vec<Input> = inputs.extract_if(.., is_held_out).collect();
    held_out.retain(|held| inputs.iter().all(|input| input.file.blob != held.file.blob));
    if held_out.is_empty() {
        return Ok(false);
    }
    if let Some(key) =
        ["dataset_probabilities", "max_samples"].iter().find(|it| keys.contains_key(**it))
    {
        let message = format!("`eval_dataset` cannot be added to data that `{key}` selects from");
        return Err(Failure::new("refused", message).hint(BY_HAND));
    }
    let sets = list(keys.get("dataset_name").cloned());
    for mut input in held_out {
        let name = input.file.name.as_str().replacen("eval", &sets.len().to_string(), 1);
        input.file.name = name.try_into().map_err(|why| Failure::new("input", format!("{why}")))?;
        inputs.push(input);
    }
    keys.insert("dataset_name".into(), [sets, added].concat().into());
    Ok(true)
}

const BY_HAND: &str = "without --submit, the command prints the recipe for `fleetune submit`";

/// Submits a recipe with the inputs of a trial.
async fn train_again(
    client: &Client,
    job: JobView,
    recipe: Value,
    output: &Output,
) -> Result<(), Failure> {
    let recipe = RecipeFile::from_value(recipe).and_then(Recipe::try_from)?;
    let recipe = recipe.fit_model(&job.model)?;
    let spec = training_job(recipe, job.inputs, &job.model);
    let submitted = submit(client, &[spec]).await;
    let submitted = submitted.map_err(|failure| inputs_removed(failure, &[job.id]))?;
    submitted.refusal(output.style_notes())?;
    output.show(&submitted)
}
