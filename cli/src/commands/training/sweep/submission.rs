//! Specification of a sweep: its checks, and the files of its trials.

use std::collections::{BTreeMap, HashSet};

use fleetune_scheduler::sweep::check::{scaling_hint, warnings};
use fleetune_scheduler::sweep::growth::growth_hint;
use fleetune_scheduler::sweep::to_check::trials_to_check;
use fleetune_scheduler::sweep::trials::{prepare, with_values};
use fleetune_scheduler::sweep::{SweepError, Trial, Values};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::{Recipe, SweepInputs, SweepSpec};
use fleetune_train::preflight::Checked;
use serde_json::{Value, json};

use super::common_rows::require_common_rows;
use crate::Failure;
use crate::commands::submission::Submitter;
use crate::output::{Output, sanitize_line};
use crate::recipe::{
    Changes, RecipeOnDisk, ResolvedRecipe, WholeText, confine_rpo_alpha, with_keys_for_data,
};

/// Takes the keys that `--set` gives one value out of the search, and unties those that it gives a list.
pub(crate) fn fix_changed_keys(file: &mut RecipeKeys, changes: &Changes, output: &Output) {
    let Some(sweep) = &mut file.sweep else { return };
    let (fixed, swept): (BTreeMap<_, _>, _) = std::mem::take(&mut sweep.parameters)
        .into_iter()
        .partition(|(key, _)| changes.touches(key));
    sweep.parameters = swept;
    let mut fixed = Vec::from_iter(fixed.into_keys());
    if fixed.iter().any(|key| key == "seed") {
        file.sweep_mean_over_seeds = None;
    }
    if let Some(tied) = &mut file.sweep_tied_keys {
        fixed.extend(tied.keys().filter(|key| changes.touches(key)).cloned());
        for key in tied.keys().filter(|key| changes.searches(key)) {
            output.note(&format!("`{key}` follows no other key, because --set lists its values"));
        }
        tied.retain(|key, _| !changes.touches(key) && !changes.searches(key));
    }
    for key in fixed {
        output.note(&format!("`{key}` is not swept, because --set gives it one value"));
    }
}

/// Checks a sweep, holds out rows for it if necessary, and prints its likely mistakes.
pub(crate) fn prepare_recipe(file: &mut RecipeKeys, output: &Output) -> Result<(), SweepError> {
    if let Some(warning) = confine_rpo_alpha(file) {
        output.notice(&warning);
    }
    if prepare(file)? {
        output.note(
            "5 % of the rows are held out to compare the trials; `test_split_size` or \
             `eval_dataset` chooses others",
        );
    }
    if let Some(hint) = scaling_hint(file) {
        output.note(hint);
    }
    if let Some(hint) = growth_hint(file) {
        output.note(&hint);
    }
    warnings(file).iter().for_each(|warning| output.warn(warning));
    Ok(())
}

pub(super) fn refused(error: SweepError) -> Failure {
    let failure = Failure::new("recipe", error.to_string());
    match error {
        SweepError::Missing => failure.hint("`--set 'learning_rate=[1e-4, 3e-4]'` searches a key"),
        _ => failure,
    }
}

/// Checks the trials of a sweep, and returns its specification. `visit` gets the values, the run and
/// the verdict of each trial that can have another one than those before it.
pub(crate) fn specify(
    submitter: &mut Submitter,
    disk: &RecipeOnDisk,
    mut visit: impl FnMut(
        &Values,
        ResolvedRecipe,
        Result<Option<Checked>, Failure>,
    ) -> Result<(), Failure>,
) -> Result<SweepSpec, Failure> {
    let (mut seen, mut texts, mut spares_test_split) = (HashSet::new(), Vec::new(), false);
    let (mut validated, mut trials) = (Vec::new(), Vec::new());
    for Trial { recipe, mut keys, values } in trials_to_check(&disk.file).map_err(refused)? {
        let values = checked_values(values);
        if !seen.insert(json!(values).to_string()) {
            continue;
        }
        keys.retain(|key, _| values.contains_key(key));
        let of_trial = |failure: Failure| match keys.is_empty() {
            true => failure,
            false => failure.within(&format!("trial with {}", listed(&keys))),
        };
        let run = ResolvedRecipe::new(disk, recipe).map_err(of_trial)?;
        texts.push(run.whole_text);
        spares_test_split |= run.spares_test_split;
        let checked = submitter.check(&run).map_err(of_trial);
        if let Ok(Some(checked)) = &checked {
            validated.extend(checked.validation_rows().map(<[u64]>::to_vec));
        }
        trials.push(run.clone());
        visit(&values, run, checked)?;
    }
    require_common_rows(&disk.file, &validated)?;
    let mut inputs = Vec::new();
    let mut visions = Vec::new();
    for values in file_values(&disk.file)? {
        let run = ResolvedRecipe::new(disk, with_files(&disk.file, &values)?)?;
        let job = run.job_for_trials(&trials, &mut submitter.uploads)?;
        visions.push(run.recipe.keys().vision.as_deref().cloned());
        inputs.push(SweepInputs { values, files: job.inputs, model: job.model });
    }
    let name = disk.file.name.clone().unwrap_or_else(|| "sweep".into());
    let recipe = disk.file.clone().with_visions(visions).into_stored();
    let recipe = with_keys_for_data(recipe, WholeText::of_trials(&texts)?, spares_test_split);
    Ok(SweepSpec { name, user: String::new(), recipe, inputs, dtype_for: None })
}

/// Returns the recipe of a trial with one combination of [`file_values`].
pub(super) fn with_files(file: &RecipeKeys, values: &Values) -> Result<Recipe, Failure> {
    // A key whose condition does not hold has the value of the recipe.
    let written = |key: &Key| (key.name().to_owned(), file.written(key).into());
    let all = Key::all().filter(|key| names_files(key)).map(written).chain(values.clone());
    with_values(file, &all.collect()).map_err(refused)
}

/// Returns those values of a trial on which the verdict of its check depends.
fn checked_values(mut values: Values) -> Values {
    values.retain(|key, _| Key::named(key).is_none_or(Key::affects_check));
    values
}

/// Returns the values of a trial in one line.
pub(super) fn listed(keys: &BTreeMap<String, String>) -> String {
    let pairs: Vec<_> = keys.iter().map(|(key, value)| format!("{key}={value}")).collect();
    sanitize_line(&pairs.join(" "))
}

fn names_files(key: &Key) -> bool {
    !key.slots().is_empty()
}

/// Returns every combination of the swept keys that name files. One that lacks a conditional key
/// follows those that have it, because a trial takes the first that fits.
pub(super) fn file_values(file: &RecipeKeys) -> Result<Vec<Values>, Failure> {
    let parameters = file.sweep.iter().flat_map(|sweep| &sweep.parameters);
    let mut combinations = vec![Values::new()];
    for (key, values) in parameters.filter(|(key, _)| Key::named(key).is_some_and(names_files)) {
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
            "rewards" => file.rewards.is_some() || file.environment_factory.is_some(),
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
