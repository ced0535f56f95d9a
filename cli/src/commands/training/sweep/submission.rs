//! Start of a sweep: its checks, its first trials, and the upload of its files.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use fleetune_proto::Client;
use fleetune_scheduler::sweep::{
    SweepError, Trial, Values, expand, prepare, warnings, with_values,
};
use fleetune_shared::recipe::RecipeFile;
use fleetune_shared::{BlobHash, ByteSize, Recipe, RequestId, SweepInputs, SweepSpec};
use serde_json::{Value, json};

use crate::Failure;
use crate::fleet::{note_empty_fleet, own_user, with_uploads};
use crate::output::Output;
use crate::recipe::{Changes, RecipeOnDisk, ResolvedRecipe, upload};

/// Takes the keys that `--set` gives one value out of the search.
pub(crate) fn fix_changed_keys(file: &mut RecipeFile, changes: &Changes, output: &Output) {
    let Some(sweep) = &mut file.sweep else { return };
    let (fixed, swept): (BTreeMap<_, _>, _) = std::mem::take(&mut sweep.parameters)
        .into_iter()
        .partition(|(key, _)| changes.touches(key));
    sweep.parameters = swept;
    for key in fixed.keys() {
        output.note(&format!("`{key}` is not swept, because --set gives it one value"));
    }
}

/// Checks a sweep, holds out rows for it if necessary, and prints its likely mistakes.
pub(crate) fn prepare_recipe(file: &mut RecipeFile, output: &Output) -> Result<(), SweepError> {
    if prepare(file)? {
        output.note(
            "5 % of the rows are held out to compare the trials; `test_split_size` or \
             `eval_dataset` chooses others",
        );
    }
    warnings(file).iter().for_each(|warning| output.note(&format!("warning: {warning}")));
    Ok(())
}

pub(super) fn refused(error: SweepError) -> Failure {
    Failure::new("recipe", error.to_string())
}

/// Returns the trials that do not depend on results, each with its own estimate.
pub(crate) fn plan(disk: &RecipeOnDisk) -> Result<Vec<(Trial, ResolvedRecipe)>, Failure> {
    let trials = expand(&disk.file).map_err(refused)?;
    let plan = |trial: Trial| {
        let recipe: Recipe = trial.recipe.clone();
        Ok((trial, ResolvedRecipe::new(disk, recipe)?))
    };
    trials.into_iter().map(plan).collect()
}

/// Keys whose values decide which files a trial reads.
const FILE_KEYS: [&str; 10] = [
    "chat_template_path",
    "dataset_config",
    "dataset_name",
    "dataset_split",
    "eval_dataset",
    "eval_dataset_split",
    "eval_tasks",
    "init_adapter",
    "model_name_or_path",
    "rewards",
];

/// Uploads the files of a sweep and submits it. Returns its name.
pub(crate) async fn start(
    client: &Client,
    disk: &RecipeOnDisk,
    user: Option<String>,
    output: &Output,
) -> Result<String, Failure> {
    let user = match user {
        Some(user) => user,
        None if client.is_identified() => String::new(),
        None => own_user(),
    };
    let request = RequestId(uuid::Uuid::new_v4().to_string());
    if !disk.file.names_dtype() {
        note_empty_fleet(client, output).await;
    }
    with_uploads(client, async |client| {
        let spec = specify(client, disk, &mut HashMap::new(), output).await?;
        Ok(client.start_sweep(&request, SweepSpec { user: user.clone(), ..spec }).await?)
    })
    .await
}

/// Uploads the files of a sweep and returns its specification, without a user.
pub(crate) async fn specify(
    client: &Client,
    disk: &RecipeOnDisk,
    sent: &mut HashMap<PathBuf, (BlobHash, ByteSize)>,
    output: &Output,
) -> Result<SweepSpec, Failure> {
    let mut inputs = Vec::new();
    let written = json!(disk.file);
    for values in file_values(&disk.file)? {
        // A key whose condition does not hold has the value of the recipe.
        let mut all = Values::from(FILE_KEYS.map(|key| (key.to_owned(), written[key].clone())));
        all.extend(values.clone());
        let recipe = with_values(&disk.file, &all).map_err(refused)?;
        let planned = ResolvedRecipe::new(disk, recipe)?;
        let files = upload(client, &planned.inputs()?, sent, output).await?;
        inputs.push(SweepInputs { values, files, model: planned.spec.clone() });
    }
    // The template is uploaded with the model.
    let recipe = RecipeFile { chat_template_path: None, ..disk.file.clone() };
    let name = disk.file.name.clone().unwrap_or_else(|| "sweep".into());
    Ok(SweepSpec { name, user: String::new(), recipe, inputs, dtype_for: None })
}

/// Returns every combination of the swept keys that name files. One that lacks a conditional key
/// follows those that have it, because a trial takes the first that fits.
fn file_values(file: &RecipeFile) -> Result<Vec<Values>, Failure> {
    let parameters = file.sweep.iter().flat_map(|sweep| &sweep.parameters);
    let mut combinations = vec![Values::new()];
    for (key, values) in parameters.filter(|(key, _)| FILE_KEYS.contains(&key.as_str())) {
        let choices = values.choices().ok_or_else(|| {
            Failure::new("recipe", format!("recipe: sweep key `{key}` is a range, expected a list"))
        })?;
        let with = |before: &Values, value: &Value| {
            let mut values = before.clone();
            values.insert(key.clone(), value.clone());
            values
        };
        let is_optional = match key.as_str() {
            "model_name_or_path" => file.model_name_or_path.is_some(),
            "dataset_name" => file.dataset_name.is_some(),
            "rewards" => file.rewards.is_some(),
            _ => true,
        };
        let without =
            |before: &Values| values.when().filter(|_| is_optional).map(|_| before.clone());
        combinations = combinations
            .iter()
            .flat_map(|before| {
                choices.iter().map(|value| with(before, value)).chain(without(before))
            })
            .collect();
    }
    Ok(combinations)
}
