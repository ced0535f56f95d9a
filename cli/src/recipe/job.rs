//! The job of a run.
//!
//! If it starts from a registered version, its readers may not be those of the version's job. So it gets only the
//! hashes of its own rows that the version has learned.

use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;

use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_shared::job::training_job;
use fleetune_shared::recipe::HeldOut;
use fleetune_shared::recipe::defaults::EvalDefaults;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::{Device, InputRole, JobSpec};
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
        Ok(leaves_out_rows(self) && has_version(&self.files(None)?))
    }
}

/// Gives each version among the `files` of a job the hashes of the rows that it has learned. `runs` read these files.
fn add_learned_rows(files: &mut [InputFile], runs: &[&ResolvedRecipe]) -> Result<(), Failure> {
    if !has_version(files) || !runs.iter().any(|run| leaves_out_rows(run)) {
        return Ok(());
    }
    if runs.iter().any(|run| run.kept.iter().any(|it| it.role != InputRole::Reward)) {
        let message = "the validation must leave out the rows that the registered version has learned, but \
                       the model or the rows to compare are only on the coordinator";
        return Err(Failure::new("refused", message).hint(
            "submit a recipe, which `fleetune job clone JOB --print` prints, or name the version's job as `job:ID`",
        ));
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

fn has_version(files: &[InputFile]) -> bool {
    files.iter().any(|it| it.folder_of_private_prompts().is_some())
}

/// Returns whether a run has validation rows or tasks, and measures only the new ones.
fn leaves_out_rows(run: &ResolvedRecipe) -> bool {
    let recipe = &run.recipe;
    recipe.kind().trains()
        && (recipe.data.held_out != HeldOut::None || recipe.evaluation.tasks.is_some())
        && EvalDefaults::of(recipe.keys().edition()).leaves_out_trained_rows
}

/// Returns the prompts of all `runs`. Those that read their rows alike are read once.
fn prompts_of(runs: &[&ResolvedRecipe]) -> Result<Vec<PromptId>, Failure> {
    let (mut seen, mut prompts) = (HashSet::new(), HashSet::new());
    for run in runs {
        let is_mixed = run.recipe.data.mixing.is_some();
        let counts = |key: &Key| if key.name() == "seed" { is_mixed } else { key.shapes_rows() };
        if seen.insert(format!("{:?}", run.recipe.keys().values_of(counts))) {
            let order = run.order(PathBuf::new(), Device::Cpu)?;
            let within = "in the search for rows that the registered version has learned";
            prompts.extend(prompts_of_run(&order).map_err(|it| Failure::from(it).within(within))?);
        }
    }
    Ok(Vec::from_iter(prompts))
}
