//! The options of an evaluation as the files of a job: their writer, and the trainer's reader.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_data::ModelFormat;
use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_shared::Recipe;
use fleetune_shared::eval_files::eval_setting_files;
use fleetune_shared::input_names::EvalFile;
use fleetune_shared::job_folder::encoder_beside;
use fleetune_shared::recipe::defaults::Edition;
use fleetune_shared::recipe::settings::scorer::{HasScorers, encoder_names};
use fleetune_shared::recipe::settings::tools::ToolSettings;
use fleetune_shared::recipe::validate::scorers::ScorerList;
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::options::EvalOptions;
use super::read::TaskSet;
use crate::trained_prompts::TrainedPrompts;
use crate::{EngineError, Result};

/// Writes the data files of `options` into `folder`, and returns each path with its name among the
/// inputs.
///
/// # Errors
/// If a file cannot be written.
pub fn write_option_files(
    options: &EvalOptions,
    folder: &Path,
) -> Result<Vec<(PathBuf, &'static str)>> {
    let own = Some(json!(options)).filter(|it| *it != json!(EvalOptions::default()));
    let mut files = Vec::new();
    for (name, content) in eval_setting_files(own, options.scorers.entries()) {
        files.push((write(folder, name, &content)?, name));
    }
    files.extend(options.template.clone().map(|path| (path, EvalFile::Template.name())));
    Ok(files)
}

/// Writes into `folder` those hashes of prompts beside `weights` that belong to the rows of `tasks`, and returns
/// the file. It tells the readers of the evaluation only what its result does.
///
/// # Errors
/// If the hashes cannot be read or written.
pub fn write_learned_among(weights: &Path, tasks: &TaskSet, folder: &Path) -> Result<PathBuf> {
    let trained = TrainedPrompts::read([weights])?;
    let as_written = tasks.prompts_as_written()?.into_iter().map(|it| it.1);
    let learned =
        Vec::from_iter(tasks.row_ids.all().chain(as_written).filter(|id| trained.has(*id)));
    // The evaluator knows a text with held-out blocks by its having both hashes.
    trained.among(learned.into_iter().flat_map(|id| [id, id.held_out()])).write(folder)?;
    Ok(folder.join(TRAINED_PROMPTS_FILE))
}

/// Returns the prompts and images of a recipe's `eval_tasks` at `path`.
pub(crate) fn prompts_of_tasks(
    path: &Path,
    recipe: &Recipe,
    format: &ModelFormat,
) -> Result<Vec<PromptId>> {
    let tasks = TaskSet::read(path, format, &EvalOptions::of_training(recipe, path, None)?)?;
    Ok(tasks.row_ids.all().collect())
}

impl EvalOptions {
    /// Name of the options among a job's data files.
    pub const FILE: &str = EvalFile::Options.name();
    /// Name of [`Self::template`] among them.
    pub const TEMPLATE_FILE: &str = EvalFile::Template.name();

    /// Returns whether a data file of a job belongs to its options.
    #[must_use]
    pub fn owns(path: &Path) -> bool {
        path.file_name().and_then(|name| EvalFile::of_data(name.to_str()?)).is_some()
    }

    /// Reads the options of a job with the defaults of `edition`, and the file of its scorers beside them.
    /// A job that has only that file names it instead, and one with neither names no file.
    ///
    /// # Errors
    /// If the file is damaged, and as [`Self::check_for_fleet`].
    pub fn read(path: Option<&Path>, edition: Edition) -> Result<Self> {
        let unset = Self { edition, ..Self::default() };
        let Some(path) = path else { return Ok(unset) };
        let name = EvalFile::Scorers.name();
        let scorers = path.with_file_name(name);
        let mut options = if *path == *scorers { unset } else { read_options(path, edition)? };
        if exists(&scorers)? {
            options.scorers = ScorerList::read(read_json(&scorers, name)?)
                .map_err(|error| EngineError::input(format!("{name}: {error}")))?;
        }
        options.check_for_fleet()?;
        let names = encoder_names(options.all_scorers()).into_iter();
        options.encoders = names.map(|it| (it.to_owned(), encoder_beside(path, it))).collect();
        let named = options.recipe.as_ref().and_then(|it| it.data.chat_template_path.as_ref());
        options.template = named.map(|_| path.with_file_name(Self::TEMPLATE_FILE));
        Ok(options)
    }
}

/// Reads the file of options. Its recipe gets the job's `edition`, whichever edition it names itself.
fn read_options(path: &Path, edition: Edition) -> Result<EvalOptions> {
    let mut content: Value = read_json(path, EvalOptions::FILE)?;
    if let Some(Value::Object(keys)) = content.get_mut("recipe") {
        keys.insert("defaults_edition".into(), json!(edition.key_value()));
    }
    let options: EvalOptions = serde_json::from_value(content)
        .map_err(|error| EngineError::input(format!("{}: {error}", EvalOptions::FILE)))?;
    let has_python_types = edition.has_python_types();
    let tools = options.tools.map(|it| ToolSettings { has_python_types, ..it });
    Ok(EvalOptions { edition, tools, ..options })
}

fn write(folder: &Path, name: &str, content: &Value) -> Result<PathBuf> {
    let path = folder.join(name);
    fs::write(&path, content.to_string()).map_err(|error| EngineError::io(&path, error))?;
    Ok(path)
}

fn exists(path: &Path) -> Result<bool> {
    path.try_exists().map_err(|error| EngineError::io(path, error))
}

fn read_json<T: DeserializeOwned>(path: &Path, name: &str) -> Result<T> {
    let bytes = fs::read(path).map_err(|error| EngineError::io(path, error))?;
    serde_json::from_slice(&bytes).map_err(|error| EngineError::input(format!("{name}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::options::file_options;

    #[test]
    fn the_edition_of_the_job_decides_the_defaults_of_its_options() {
        let folder = tempfile::tempdir().unwrap();
        let plain = json!({"model_name_or_path": "m", "dataset_name": "d"});
        let mut old = plain.clone();
        old["defaults_edition"] = json!(1);
        for (edition, guesses) in [(Edition::FIRST, true), (Edition::NEWEST, false)] {
            let guesses_encoding = |options: &EvalOptions| file_options(options).guesses_encoding;
            assert_eq!(guesses_encoding(&EvalOptions::read(None, edition).unwrap()), guesses);
            for recipe in [&plain, &old] {
                let path = write(folder.path(), EvalOptions::FILE, &json!({"recipe": recipe}));
                let options = EvalOptions::read(Some(&path.unwrap()), edition).unwrap();
                assert_eq!(guesses_encoding(&options), guesses);
                assert_eq!(options.recipe.unwrap().keys().edition(), edition);
            }
        }
    }
}
