//! The tools that weights were trained with, and the one rule by which work on these weights gets them.
//!
//! Work that names tools, if only by an empty list, has those. Any other work gets the weights' own, or
//! [`OwnTools::code_for`] refuses it. Servers run no tools, and take the schemas from the prompt format.

use std::path::Path;

use fleetune_data::ModelFormat;
use fleetune_data::chat::tokenizer::prompt_file::saved_tool_schemas;
use fleetune_proto::Client;
use fleetune_shared::inputs::TrainingTools;
use fleetune_shared::job_kind::JobKind;
use fleetune_shared::model_files::PROMPTING;
use fleetune_shared::recipe::validate::tools::ToolKeys;
use fleetune_shared::registry::VersionDetails;
use fleetune_shared::saved_prompting::SavedPrompting;
use fleetune_shared::view::JobView;
use fleetune_shared::{ArtifactFile, Recipe};
use serde_json::Value;

use super::adapter_origin::recipe_of_adapter;
use super::names::{result_in, version_in};
use super::tools::CodeSource;
use super::trained_base::merged_training;
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{JobWeights, read_stored};
use crate::output::sanitize_line;

const NAME_TOOLS: &str = "name them with --tools or --environment-factory, or add --no-tools; a recipe or a stage \
    sets `tools`, which may be `[]`";

/// Tools of the training behind some weights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnTools {
    /// Name of the weights for messages, such as "job 7".
    pub(crate) of: String,
    /// Keys of that training; none if only the schemas are known.
    pub(crate) keys: ToolKeys,
    /// Its limit of the tokens of a completion.
    pub(crate) max_new_tokens: Option<usize>,
    /// `None` if the code is gone, private or unknown.
    pub(crate) source: Option<CodeSource>,
    /// Whether they stand for trials with different tools, and so have no `source`.
    pub(crate) trials_differ: bool,
}

/// Work that names no tools.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Asker<'a> {
    /// It runs on this machine, which has no sandbox for stored code.
    ThisMachine,
    /// An evaluation job, which takes files from anywhere.
    Evaluation,
    /// A job whose recipe is in this folder.
    Recipe(&'a Path),
    /// A test that must be the same as that of other weights, which have no tools.
    Comparison,
}

impl OwnTools {
    /// Returns the place of the code for work that names no tools, or the refusal of that work.
    pub(crate) fn code_for(&self, asker: Asker<'_>) -> Result<&CodeSource, Failure> {
        let why = match (asker, &self.source) {
            (Asker::ThisMachine, _) => "this machine runs only the tools that you name",
            (Asker::Comparison, _) => "the model that it is compared with has none",
            (_, None) if self.trials_differ => "the trials differ in their tools",
            (_, None) => "their code is not stored, or not disclosed to you",
            (Asker::Recipe(folder), Some(source @ CodeSource::Folder(_)))
                if !source.is_same(&CodeSource::Folder(folder.into())) =>
            {
                "their paths are relative to a recipe in another folder"
            }
            (_, Some(source)) => return Ok(source),
        };
        let message = format!("{} was trained with tools, but {why}", self.of);
        if self.trials_differ {
            return Err(Failure::new("refused", sanitize_line(&message)).hint(
                "set `tools`, which may be `[]`; a stage with `trials: all` tests each trial of a \
                 sweep with its own",
            ));
        }
        let trained = self.flags().map(|it| format!("; its training had {it}")).unwrap_or_default();
        Err(Failure::new("refused", sanitize_line(&message))
            .hint(sanitize_line(&format!("{NAME_TOOLS}{trained}"))))
    }

    /// Returns the flags that name them, quoted for a shell, if their keys are known.
    fn flags(&self) -> Option<String> {
        let flag = |name: &str, entry: &Value| {
            let text = entry.as_str().map_or_else(|| entry.to_string(), str::to_owned);
            format!("--{name} {}", shell_words::quote(&text))
        };
        let ToolKeys { tools, environment_factory, max_tool_calling_iterations } = &self.keys;
        let mut flags = Vec::from_iter(tools.iter().flatten().map(|it| flag("tools", it)));
        flags.extend(environment_factory.iter().map(|it| flag("environment-factory", it)));
        flags.extend(
            max_tool_calling_iterations.map(|it| format!("--max-tool-calling-iterations {it}")),
        );
        (!flags.is_empty()).then(|| flags.join(" "))
    }

    /// Returns the tools of the weights with a `name` in `folder`. Weights that the fleet does not store are at `path`.
    pub(crate) async fn find(
        context: &Context,
        folder: &Path,
        name: &str,
        path: Option<&Path>,
    ) -> Result<Option<Self>, Failure> {
        if let Some(version) = version_in(context, folder, name).await? {
            return Box::pin(Self::of_version(context, folder, &version)).await;
        }
        if let Some(result) = result_in(folder, name)? {
            let client = context.client()?;
            let weights = Box::pin(result.weights(&client, None)).await?;
            return Box::pin(Self::of_job(&client, &weights)).await;
        }
        let Some(path) = path else { return Ok(None) };
        let has_schemas = has_schemas_at(path).map_err(|it| unknown_tools(name, it))?;
        let keys = Box::pin(recorded_keys(context, folder, name, path)).await?;
        Ok((has_schemas || keys.is_some()).then(|| Self::without_code(name.into(), keys)))
    }

    /// Returns the tools of a job's weights.
    pub(crate) async fn of_job(
        client: &Client,
        weights: &JobWeights,
    ) -> Result<Option<Self>, Failure> {
        if let Some(own) = Box::pin(Self::of_training(client, &weights.job)).await? {
            return Ok(Some(own));
        }
        let has_schemas = has_stored_schemas(client, &weights.artifact.files).await?;
        Ok(has_schemas.then(|| Self::without_code(format!("job {}", weights.job.id), None)))
    }

    /// Returns the tools in the recipe of a job, or of the training that it has merged.
    async fn of_training(client: &Client, job: &JobView) -> Result<Option<Self>, Failure> {
        let merged = match job.kind() {
            JobKind::Merge => merged_training(client, job).await?,
            _ => None,
        };
        let training = merged.as_ref().unwrap_or(job);
        // No other recipe is parsed.
        let keys = serde_json::from_str::<Value>(&training.recipe_json);
        if !keys.is_ok_and(|keys| ToolKeys::NAMES.iter().any(|name| !keys[name].is_null())) {
            return Ok(None);
        }
        let tools = TrainingTools::of(&Recipe::read(&training.recipe_json)?, &training.inputs);
        Ok(tools.map(|tools| {
            let mut own = Self::stored(format!("job {}", training.id), tools);
            own.source.take_if(|_| training.files_removed_ms.is_some());
            own
        }))
    }

    async fn of_version(
        context: &Context,
        folder: &Path,
        details: &VersionDetails,
    ) -> Result<Option<Self>, Failure> {
        let (name, version) = (details.id.to_string(), &details.version);
        if let Some(tools) = &version.tools {
            return Ok(Some(Self::stored(name, tools.code.clone())));
        }
        let client = context.client()?;
        let keys = Box::pin(recorded_keys(context, folder, &name, Path::new(&name))).await?;
        if keys.is_none() && !has_stored_schemas(&client, version.weights.own_files()).await? {
            return Ok(None);
        }
        // Those who may read its job have the code as long as that job does.
        if let Some(job) = client.readable_jobs(version.origin.job.as_slice()).await?.pop()
            && let Some(own) = Box::pin(Self::of_training(&client, &job)).await?
        {
            return Ok(Some(Self { of: name, ..own }));
        }
        Ok(Some(Self::without_code(name, keys)))
    }

    fn stored(of: String, TrainingTools { keys, max_new_tokens, files }: TrainingTools) -> Self {
        Self {
            of,
            keys,
            max_new_tokens,
            source: Some(CodeSource::Job(files)),
            trials_differ: false,
        }
    }

    fn without_code(of: String, keys: Option<ToolKeys>) -> Self {
        Self {
            of,
            keys: keys.unwrap_or_default(),
            max_new_tokens: None,
            source: None,
            trials_differ: false,
        }
    }
}

/// Applies the rule to a command on this machine, which `names_tools` or not. The weights `name` are at `path`,
/// unless the fleet stores them.
pub(crate) fn require_named_tools(
    context: &Context,
    names_tools: bool,
    name: &Path,
    path: Option<&Path>,
) -> Result<(), Failure> {
    if names_tools {
        return Ok(());
    }
    let name = name.to_string_lossy();
    let own = block_on_to_the_end(Box::pin(OwnTools::find(context, Path::new(""), &name, path)))?;
    own.map_or(Ok(()), |own| own.code_for(Asker::ThisMachine).map(drop))
}

/// Returns the keys of the tools in a model card or a checkpoint. Results up to version 0.8.0 have no other record.
async fn recorded_keys(
    context: &Context,
    folder: &Path,
    name: &str,
    path: &Path,
) -> Result<Option<ToolKeys>, Failure> {
    if path.is_file() {
        return Ok(None);
    }
    let recipe = recipe_of_adapter(context, folder, name, path).await;
    let recipe = recipe.map_err(|it| unknown_tools(name, it))?;
    Ok(recipe.map(|it| ToolKeys::of(&it)).filter(|it| matches!(it.settings(), Ok(Some(_)))))
}

/// Returns the refusal of weights whose record cannot be read, and may name tools.
fn unknown_tools(name: &str, unread: Failure) -> Failure {
    let doubt = |why: &str| format!("cannot tell whether {name} was trained with tools: {why}");
    unread.reworded(|why| sanitize_line(&doubt(why))).hint(NAME_TOOLS)
}

/// Returns whether a folder or a GGUF file has saved the schemas of tools.
fn has_schemas_at(path: &Path) -> Result<bool, Failure> {
    if path.is_file() {
        let format = ModelFormat::resolve_if_any(path, None, None)?;
        return Ok(format.is_some_and(|it| !it.tool_schemas().is_empty()));
    }
    Ok(path.is_dir() && !saved_tool_schemas(path)?.is_empty())
}

/// Does the same for the `files` of weights in the fleet.
async fn has_stored_schemas(client: &Client, files: &[ArtifactFile]) -> Result<bool, Failure> {
    let Some(file) = files.iter().find(|it| it.name.as_str() == PROMPTING) else {
        return Ok(false);
    };
    SavedPrompting::has_tool_schemas(&read_stored(client, file).await?)
        .map_err(|why| Failure::new("input", format!("{PROMPTING}: {why}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn work_gets_the_code_that_it_can_run_and_is_otherwise_refused() {
        let folder = Path::new("recipes");
        let askers = [
            Asker::ThisMachine,
            Asker::Evaluation,
            Asker::Recipe(folder),
            Asker::Recipe(Path::new("others")),
            Asker::Comparison,
        ];
        for (source, expected) in [
            (None, [false; 5]),
            (Some(CodeSource::Job(Vec::new())), [false, true, true, true, false]),
            (Some(CodeSource::Folder(folder.into())), [false, true, true, false, false]),
        ] {
            let own = OwnTools { source, ..OwnTools::without_code("job 7".into(), None) };
            assert_eq!(askers.map(|asker| own.code_for(asker).is_ok()), expected, "{own:?}");
        }
    }

    #[test]
    fn each_key_becomes_its_flag() {
        let keys = ToolKeys {
            tools: Some(vec![json!("it's.py:f"), json!({"python": "b.py:g"})]),
            environment_factory: Some(json!("a.py:E")),
            max_tool_calling_iterations: Some(3),
        };
        let flags = OwnTools::without_code(String::new(), Some(keys)).flags().unwrap();
        assert_eq!(
            shell_words::split(&flags).unwrap().join(" "),
            r#"--tools it's.py:f --tools {"python":"b.py:g"} --environment-factory a.py:E --max-tool-calling-iterations 3"#
        );
    }
}
