//! Reward models of a recipe: their download, and their comparison with the model to train. The
//! preflight checks their layers and shapes.

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use fleetune_data::{ModelFormat, format_files_in};
use fleetune_model::{EngineError, WholeRewardModel, adapter, has_weights};
use fleetune_shared::RewardModelName;
use fleetune_shared::recipe::{DataSettings, RecipeKeys, SweepValues};
use serde_json::Value;

use super::names::{is_hub_adapter, source_of};
use crate::Failure;
use crate::context::Context;
use crate::hub::ModelFiles;
use crate::output::{Output, sanitize_line};

/// Remedy for a reward model of another base.
pub(crate) const ON_SAME_BASE: &str = "train it with the recipe's `model_name_or_path`, or make \
     it a whole model with `merge`";
/// Remedy for an adapter that gives no scores.
pub(crate) const WITH_TASK_REWARD: &str = "name the result of a recipe with `task: reward`";

/// Model that a recipe trains.
pub(super) struct Policy<'a> {
    /// Its `model_name_or_path`.
    pub(super) name: &'a str,
    pub(super) path: &'a Path,
    /// Whether an earlier stage will provide its weights.
    pub(super) is_provided: bool,
    /// Folder of its `init_adapter`.
    pub(super) adapter: Option<&'a Path>,
    /// Settings of its rows, with the resolved path of their chat template.
    pub(super) data: DataSettings,
}

/// Checker of reward models. It reads each once for a model, however many trials a sweep has.
#[derive(Debug)]
pub(crate) struct RewardModels {
    pub(super) output: Output,
    /// Folders of reward models, each with the model that it fits.
    checked: Mutex<HashSet<(PathBuf, PathBuf)>>,
}

impl RewardModels {
    pub(super) fn new(output: Output) -> Self {
        Self { output, checked: Mutex::default() }
    }

    /// Returns the names of the reward models of a recipe and of its sweep.
    pub(crate) fn names(file: &RecipeKeys) -> BTreeSet<String> {
        let swept = file.swept("rewards").and_then(|values| values.choices()).into_iter().flatten();
        let lists = swept.filter_map(Value::as_array).chain(&file.rewards);
        lists.flat_map(|list| RewardModelName::all_in(list)).map(|name| name.0.to_owned()).collect()
    }

    /// Returns the folder of a reward model, after downloading one of the hub or a job's result.
    pub(crate) async fn fetch(
        context: &Context,
        folder: &Path,
        name: &str,
    ) -> Result<PathBuf, Failure> {
        Ok(source_of(context, folder, name, ModelFiles::Either).await?.path)
    }

    /// As [`Self::fetch`], but without the weights of a whole model if a command's `files` have none.
    pub(super) async fn fetch_needed(
        context: &Context,
        folder: &Path,
        name: &str,
        files: ModelFiles,
    ) -> Result<PathBuf, Failure> {
        if matches!(files, ModelFiles::Configuration | ModelFiles::Tokenizer)
            && !is_hub_adapter(&context.output, folder, name)?
        {
            return Ok(source_of(context, folder, name, files).await?.path);
        }
        Self::fetch(context, folder, name).await
    }

    /// Writes the configuration of a whole model beside its `name` in a recipe, for estimates.
    pub(super) fn describe(
        file: &mut RecipeKeys,
        name: &str,
        folder: &Path,
    ) -> Result<(), Failure> {
        let whole = WholeRewardModel::read(folder).map_err(|it| refused(name, &it.to_string()))?;
        let swept = match file.sweep.as_mut().and_then(|it| it.parameters.get_mut("rewards")) {
            Some(SweepValues::Choice(lists)) => &mut lists[..],
            Some(SweepValues::Options(options)) => &mut options.values[..],
            _ => &mut [],
        };
        let entries =
            swept.iter_mut().filter_map(Value::as_array_mut).chain(&mut file.rewards).flatten();
        for entry in entries.filter(|it| it["model"] == name).filter_map(Value::as_object_mut) {
            entry.shift_remove("config");
            entry.extend(whole.iter().map(|it| ("config".into(), serde_json::json!(it.spec))));
        }
        Ok(())
    }

    /// Returns an error unless `folder` has a whole reward model or an adapter of the policy's base.
    pub(super) fn check(&self, name: &str, folder: &Path, policy: &Policy) -> Result<(), Failure> {
        let mut checked = self.checked.lock().unwrap_or_else(PoisonError::into_inner);
        let pair = (folder.to_owned(), policy.path.to_owned());
        if checked.contains(&pair) || WholeRewardModel::read(folder)?.is_some() {
            return Ok(());
        }
        let adapter = adapter_in(name, folder)?;
        // This is the trainer's comparison. That of the preflight passes every quantised base.
        if !policy.is_provided && has_weights(policy.path)? {
            if let Some(why) = adapter.base_mismatch(policy.path)? {
                return Err(refused(name, &why).hint(ON_SAME_BASE));
            }
        } else if let Some(base) = &adapter.config().base_model_name_or_path
            && base != policy.name
        {
            self.output.warn(&sanitize_line(&format!(
                "reward model `{name}` was trained on `{base}`; this machine cannot check that \
                 against the recipe's model, and the job fails if the weights differ"
            )));
        }
        if let Some(part) = other_format(folder, policy)? {
            self.output.warn(&sanitize_line(&format!(
                "reward model `{name}` was trained with another {part} than this run, but gets \
                 this run's format, so its scores may be off; train both with the same {part}"
            )));
        }
        checked.insert(pair);
        Ok(())
    }
}

/// Names the part in which the format of the reward model in `folder` is not the policy's.
fn other_format(folder: &Path, policy: &Policy) -> Result<Option<&'static str>, EngineError> {
    if format_files_in(folder)?.is_empty() {
        return Ok(None);
    }
    let own = ModelFormat::resolve_if_any(policy.path, Some(folder), None)?;
    let of_run = ModelFormat::resolve_if_any(policy.path, policy.adapter, Some(&policy.data))?;
    Ok(own.zip(of_run).and_then(|(own, of_run)| own.difference(&of_run)))
}

fn refused(name: &str, why: &str) -> Failure {
    Failure::new("input", sanitize_line(&format!("reward model `{name}`: {why}")))
}

/// Reads the adapter in `folder` without its values, or says what is there instead.
fn adapter_in(name: &str, folder: &Path) -> Result<adapter::Adapter, Failure> {
    let is_file = std::fs::metadata(folder).map(|meta| meta.is_file()).map_err(|error| {
        refused(name, &format!("{}: {error}", folder.display()))
            .hint("`model` is a folder relative to the recipe's, or `job:N`")
    })?;
    let has = |file: &str| {
        let path = folder.join(file);
        path.try_exists().map_err(|error| Failure::io(&path, &error))
    };
    if is_file {
        return Err(refused(name, "is a file, expected a folder"));
    }
    if !has(RewardModelName::FILES[0])? && has("config.json")? {
        return Err(refused(name, "is a whole model that writes text and gives no score")
            .hint(WITH_TASK_REWARD));
    }
    adapter::load_shapes(folder).map_err(|it| refused(name, &it.to_string()).hint(WITH_TASK_REWARD))
}
