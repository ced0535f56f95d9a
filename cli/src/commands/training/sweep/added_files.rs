//! Input files of a stored sweep that has gained values.
//!
//! A new value that names files, such as another model, is read on this machine. All other files of its
//! trials are those that the coordinator stores.

use fleetune_scheduler::sweep::Values;
use fleetune_shared::inputs::written_recipe;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::{RecipeKeys, SweepOptions, SweepValues};
use fleetune_shared::vision::Vision;
use fleetune_shared::{SweepInputs, SweepSpec};
use serde_json::Value;

use super::submission::{file_values, with_files};
use crate::Failure;
use crate::commands::submission::Submitter;
use crate::context::Context;
use crate::hub::ModelFiles;
use crate::recipe::{RecipeOnDisk, ResolvedRecipe, StoredFiles};

/// Returns the values that a sweep lists for a key; `None` for a range.
pub(super) fn choices_mut<'a>(recipe: &'a mut RecipeKeys, key: &str) -> Option<&'a mut Vec<Value>> {
    match recipe.sweep.as_mut()?.parameters.get_mut(key)? {
        SweepValues::Choice(values) | SweepValues::Options(SweepOptions { values, .. }) => {
            Some(values)
        }
        SweepValues::Range(_) => None,
    }
}

/// Files of the trials with one combination of [`file_values`].
#[derive(Clone)]
struct TrialFiles {
    inputs: SweepInputs,
    vision: Option<Vision>,
}

/// Returns the `stored` sweep with the `wider` recipe, and with files for each of its trials. `name` means it
/// in a command.
pub(super) async fn with_inputs(
    context: &Context,
    submitter: &mut Submitter,
    name: &str,
    stored: &SweepSpec,
    mut wider: RecipeKeys,
) -> Result<SweepSpec, Failure> {
    let earlier = &stored.recipe;
    let combinations = file_values(&wider)?;
    if combinations == file_values(earlier)? {
        return Ok(SweepSpec { recipe: wider, ..stored.clone() });
    }
    let known = Vec::from_iter(stored.inputs.iter().enumerate().map(|(index, inputs)| {
        TrialFiles { inputs: inputs.clone(), vision: earlier.vision_of_inputs(index).cloned() }
    }));
    let mut all = Vec::new();
    for values in &combinations {
        let nearest = nearest(&known, values)?;
        if nearest.inputs.values == *values {
            all.push(nearest.clone());
            continue;
        }
        let files = Box::pin(read(context, submitter, &wider, nearest, values)).await;
        all.push(files.map_err(|failure| {
            failure.hint(format!(
                "new files are read from the current folder; `fleetune sweep extend {name} RECIPE` \
                 reads all files from the recipe's folder"
            ))
        })?);
    }
    for (written, files) in combinations.iter().zip(&all) {
        replace_values(&mut wider, written, &files.inputs.values);
    }
    let (inputs, visions) = all.into_iter().map(|it| (it.inputs, it.vision)).unzip();
    let recipe = wider.with_visions(visions);
    Ok(SweepSpec { recipe, inputs, ..stored.clone() })
}

/// Returns the known files whose values differ from `values` in the fewest keys.
fn nearest<'a>(known: &'a [TrialFiles], values: &Values) -> Result<&'a TrialFiles, Failure> {
    let distance = |files: &&TrialFiles| {
        let own = &files.inputs.values;
        own.keys().chain(values.keys()).filter(|key| own.get(*key) != values.get(*key)).count()
    };
    known
        .iter()
        .min_by_key(distance)
        .ok_or_else(|| Failure::new("internal", "a sweep has no inputs"))
}

/// Returns the files of the trials with `values`: those of `nearest`, but for the keys that differ.
async fn read(
    context: &Context,
    submitter: &mut Submitter,
    sweep: &RecipeKeys,
    nearest: &TrialFiles,
    values: &Values,
) -> Result<TrialFiles, Failure> {
    let SweepInputs { values: known, files, model } = &nearest.inputs;
    let written = written_recipe(sweep, files);
    let earlier = with_files(&written, known)?;
    let mut disk = RecipeOnDisk::in_memory(with_files(&written, values)?.keys().clone());
    let stored = StoredFiles { inputs: files, model, vision: nearest.vision.as_ref() };
    let is_new = |key: &str| known.get(key) != values.get(key);
    disk.keep_files(&stored, earlier.keys(), is_new, &context.output)?;
    let unfetched = disk.file.clone();
    Box::pin(disk.fetch(context, ModelFiles::ListedWeights)).await?;
    let run = ResolvedRecipe::new(&disk, disk.recipe()?)?;
    let job = submitter.training(&run)?;
    // Fetching gives a name such as `model:NAME@prod` the number of its version.
    let is_pinned = |key: &&Key| is_new(key.name()) && unfetched.differs_in(&disk.file, key);
    let mut values = values.clone();
    for (name, value) in &mut values {
        if let Some(key) = Key::named(name).filter(is_pinned) {
            *value = disk.file.written(key).unwrap_or_default();
        }
    }
    let inputs = SweepInputs { values, files: job.inputs, model: job.model };
    Ok(TrialFiles { inputs, vision: run.recipe.keys().vision.as_deref().cloned() })
}

/// Lists the `pinned` values in the sweep in place of the `written` ones.
fn replace_values(recipe: &mut RecipeKeys, written: &Values, pinned: &Values) {
    for (key, old) in written.iter().filter(|(key, old)| pinned.get(*key) != Some(old)) {
        let (Some(listed), Some(new)) = (choices_mut(recipe, key), pinned.get(key)) else {
            continue;
        };
        listed.retain(|value: &Value| value != old);
        if !listed.contains(new) {
            listed.push(new.clone());
        }
    }
}
