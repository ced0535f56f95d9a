//! The job of a run.
//!
//! If it starts from a registered version, its readers may not be those of the version's job. So it gets only the
//! hashes of its own rows that the version has learned.

use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;

use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_shared::job::training_job;
use fleetune_shared::recipe::defaults::EvalDefaults;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::{HeldOut, RecipeKeys};
use fleetune_shared::registry::ModelRef;
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::{Device, InputRole, InputSlot, JobSpec, Recipe};
use fleetune_train::preflight::prompts::prompts_of_run;
use fleetune_train::trained_prompts::TrainedPrompts;

use super::folders::{cache_folder, create_whole};
use super::{InputFile, ResolvedRecipe, Uploads};
use crate::Failure;

impl ResolvedRecipe {
    /// Builds the job to submit, and adds its files to `uploads`.
    pub(crate) fn job(&self, uploads: &mut Uploads) -> Result<JobSpec, Failure> {
        self.job_for_trials(&[], uploads)
    }

    /// Does the same for a sweep. The files serve those of its `trials` that have the same weights and data.
    pub(crate) fn job_for_trials(
        &self,
        trials: &[Self],
        uploads: &mut Uploads,
    ) -> Result<JobSpec, Failure> {
        let mut runs = Vec::from_iter(trials.iter().filter(|it| {
            it.model.path == self.model.path
                && it.init_adapter == self.init_adapter
                && it.data == self.data
        }));
        if runs.is_empty() {
            runs.push(self);
        }
        let mut files = self.inputs()?;
        add_learned_rows(&mut files, &runs)?;
        let inputs = self.commits.recorded_in(uploads.add(files));
        Ok(training_job(self.recipe.keys().clone(), inputs, self.spec.clone())?)
    }

    /// Returns whether its job needs all its prompts at submission, to find those that a version has learned.
    pub(crate) fn needs_all_prompts(&self) -> Result<bool, Failure> {
        Ok(leaves_out_rows(&self.recipe) && has_version(&self.files(None)?))
    }
}

/// Gives each version among the `files` of a job the hashes of the rows that it has learned. `runs` read these files.
fn add_learned_rows(files: &mut [InputFile], runs: &[&ResolvedRecipe]) -> Result<(), Failure> {
    if !has_version(files) || !runs.iter().any(|run| leaves_out_rows(&run.recipe)) {
        return Ok(());
    }
    if runs.iter().any(|run| run.kept.iter().any(|it| it.role != InputRole::Reward)) {
        return Err(cannot_compare());
    }
    let prompts = prompts_of(runs)?;
    for file in files {
        let Some(private) = file.folder_of_private_prompts() else { continue };
        let Some(bytes) = TrainedPrompts::read([private])?.file_for_training(&prompts) else {
            continue;
        };
        let folder = cache_folder("prompts")?.join(&blake3::hash(&bytes).to_hex()[..32]);
        create_whole(&folder, |new| {
            fs::write(new.join(TRAINED_PROMPTS_FILE), &bytes)
                .map_err(|error| Failure::io(new, &error))
        })?;
        *file = InputFile::new(file.role, folder.join(TRAINED_PROMPTS_FILE), None)?;
    }
    Ok(())
}

/// Refuses a recipe that keeps the version of the job with the recipe `earlier`, but validates on other rows. That
/// job knows only which of its own rows the version has learned. The `missing` slots are read anew.
pub(super) fn require_compared_rows(
    earlier: &RecipeKeys,
    recipe: &Recipe,
    missing: &[InputSlot],
) -> Result<(), Failure> {
    let keys = recipe.keys();
    let weights =
        [(InputSlot::Adapter, &keys.init_adapter), (InputSlot::Model, &keys.model_name_or_path)];
    let keeps_version = weights.iter().any(|(slot, name)| {
        !missing.contains(slot) && name.as_deref().and_then(ModelRef::prefixed).is_some()
    });
    let has_rows = |slot: &InputSlot| {
        matches!(slot, InputSlot::Training(_) | InputSlot::HeldOut | InputSlot::Tasks)
    };
    let has_other_rows = missing.iter().any(has_rows)
        || !(earlier.holds_out_rows() || earlier.eval_tasks.is_some())
        || !EvalDefaults::of(earlier.edition()).leaves_out_trained_rows
        || Key::all().any(|key| changes_prompts(key, recipe) && earlier.differs_in(keys, key));
    if keeps_version && has_other_rows && leaves_out_rows(recipe) {
        return Err(cannot_compare());
    }
    Ok(())
}

/// Returns whether a key can change the prompts that are compared. These include both sides of a split.
fn changes_prompts(key: &Key, recipe: &Recipe) -> bool {
    match key.name() {
        "test_split_size" | "split_seed" => false,
        "seed" => recipe.data.mixing.is_some(),
        _ => key.shapes_rows(),
    }
}

fn cannot_compare() -> Failure {
    let message = "the validation must leave out the rows that the registered version has learned, but \
                   the model or the rows to compare are only on the coordinator";
    Failure::new("refused", message).hint(
        "submit a recipe, which `fleetune job clone JOB --print` prints, or name the version's job as `job:ID`",
    )
}

fn has_version(files: &[InputFile]) -> bool {
    files.iter().any(|it| it.folder_of_private_prompts().is_some())
}

/// Returns whether a run has validation rows or tasks, and measures only the new ones.
fn leaves_out_rows(recipe: &Recipe) -> bool {
    recipe.kind().trains()
        && (recipe.data.held_out != HeldOut::None || recipe.evaluation.tasks.is_some())
        && EvalDefaults::of(recipe.keys().edition()).leaves_out_trained_rows
}

/// Returns the prompts of all `runs`. Those that read their rows alike are read once.
fn prompts_of(runs: &[&ResolvedRecipe]) -> Result<Vec<PromptId>, Failure> {
    let (mut seen, mut prompts) = (HashSet::new(), HashSet::new());
    for run in runs {
        let counts = |key: &Key| changes_prompts(key, &run.recipe);
        if seen.insert(format!("{:?}", run.recipe.keys().values_of(counts))) {
            let order = run.order(PathBuf::new(), Device::Cpu)?;
            let within = "in the search for rows that the registered version has learned";
            prompts.extend(prompts_of_run(&order).map_err(|it| Failure::from(it).within(within))?);
        }
    }
    Ok(Vec::from_iter(prompts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_of_a_job_from_a_version_validates_only_on_compared_rows() {
        let is_taken = |adapter: &str, before: &str, after: &str, missing: &[InputSlot]| {
            let read = |keys: &str| {
                let names = "model_name_or_path: base\ndataset_name: rows.jsonl";
                Recipe::read(&format!("{names}\ninit_adapter: '{adapter}'\n{keys}")).unwrap()
            };
            require_compared_rows(read(before).keys(), &read(after), missing).is_ok()
        };
        let (split, new_rows) = ("test_split_size: 4", [InputSlot::Training(0)]);
        assert!(is_taken("model:tone@1", split, "test_split_size: 8", &[]));
        assert!(is_taken("model:tone@1", split, "", &new_rows));
        assert!(is_taken("job:1", split, split, &new_rows));
        assert!(!is_taken("model:tone@1", split, split, &new_rows));
        assert!(!is_taken("model:tone@1", "", split, &[]));
        let with = |key: &str| format!("{split}\n{key}");
        assert!(is_taken("model:tone@1", split, &with("seed: 7\nlearning_rate: 0.001"), &[]));
        for key in ["max_samples: 100", "system_prompt: Be brief.", "defaults_edition: 1"] {
            assert!(!is_taken("model:tone@1", &with(key), split, &[]), "{key}");
        }
    }
}
