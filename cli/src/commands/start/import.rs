//! `fleetune import`.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::PossibleValuesParser;
use fleetune_import::imported::{Imported, import};
use fleetune_import::{Expected, TRL_TASKS, normalize_number};
use fleetune_shared::ModelSpec;
use fleetune_shared::recipe::{OneOrMany, RecipeKeys, read_values};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::commands::options::overwrite::OverwriteArgs;
use crate::context::Context;
use crate::hub::ModelFiles;
use crate::output::{Show, Style, to_json};
use crate::recipe::{RecipeText, named_path};

/// Translate a config of Axolotl, LLaMA-Factory, TRL or torchtune to a recipe.
///
/// It says what has no counterpart. `train`, `submit` and `sweep` also accept such files directly.
///
/// The command writes only a valid recipe. It leaves out keys that have no effect beside the
/// others, such as `eval_strategy` without a validation set. It reads the model's `config.json`,
/// from the hub if necessary, and refuses an unsupported architecture or layers that the model
/// lacks; if the model is out of reach, it only warns. It lowers `max_length` to the model's
/// context, which `train`, `submit` and `sweep` do only for a local model. Keys for images depend
/// on the model's family, which a local model's `config.json` tells, and else the model's name.
///
/// Paths are looked for beside the config, then in the current folder. Each dataset keeps its own
/// split and format, but datasets that differ in column names, prompts or configuration are
/// refused. A config may also have the fleet keys `name`, `priority`, `gpu`,
/// `min_compute_capability`, `labels`, `anti_affinity`, `notify` and `sweep`; the parameters of its
/// `sweep` are recipe keys.
///
/// A file is torchtune's if a section has `_component_`. Without `dataset_name`, it is Axolotl's if
/// it has `base_model`, and LLaMA-Factory's if it has `stage`, `finetuning_type`, `cutoff_len`,
/// `template` or `dataset_dir`. It is TRL's if it names `reward_funcs` or a reward model but
/// neither `task` nor `rewards`, or if it has a common key of TRL, such as `output_dir` or
/// `report_to`, and no key of Fleetune's own, such as `r`, `task` or `eval_dataset`.
///
/// `train`, `submit` and `sweep` need a further sign of TRL, such as `datasets`, two keys of its
/// scripts like `torch_dtype` and `attn_implementation`, or `use_peft` without a fleet key. If the
/// method stays unclear, they ask for `use_peft: false` or `peft_type: LORA`.
///
/// In a config of torchtune, references such as `${output_dir}` and `${oc.env:DATA,rows}` are
/// resolved. The model is `checkpointer.checkpoint_dir` without a final `original`, or, if that has
/// no `config.json`, the model of `tune download` in the file's comments.
/// `stack_exchange_paired_dataset` needs a local copy as its `source`.
#[derive(Debug, Args)]
pub(crate) struct Import {
    /// The config
    config: PathBuf,
    /// File for the recipe; in another folder than the config's, it gets absolute paths [default: print it]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    /// Leave out keys without a counterpart, although the result will differ
    #[arg(long)]
    allow_differences: bool,
    /// Task of a config of TRL, which does not name it [default: by its keys and the data's columns]
    ///
    /// `reward_funcs`, `reward_model_name_or_path` or `num_generations` suggest grpo;
    /// `normalize_advantages` or `reward_clip_range` suggest rloo; `kl_coef`, `total_episodes` or
    /// `response_length` suggest ppo; and `reward_model_path` without keys of PPO suggests
    /// online_dpo.
    #[arg(long, value_parser = PossibleValuesParser::new(TRL_TASKS))]
    task: Option<String>,
}

impl Import {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let source = RecipeText::read(&self.config)?;
        let folder = source.folder.as_path();
        // A text that cannot be read is not one without keys of other tools.
        source.parse(read_values)?;
        let task = TRL_TASKS.into_iter().find(|task| Some(*task) == self.task.as_deref());
        let expected = task.map_or(Expected::Config, Expected::Trl);
        let mut imported =
            source.parse(|text| import(text, folder, expected))?.ok_or_else(|| {
                let tools = "Axolotl, LLaMA-Factory, TRL or torchtune";
                let message = format!("{}: has no key of {tools}", self.config.display());
                Failure::new("recipe", message).hint("is it a recipe of Fleetune already?")
            })?;
        let checked = self.check(context, folder, &mut imported);
        imported.notes().iter().for_each(|note| context.output.note(note));
        if self.allow_differences {
            for key in &imported.refused {
                context.output.warn(&format!("left out: {key}"));
            }
        }
        checked?;
        if let Some(out) = &self.out {
            let (from, to) = (folder_of(&self.config)?, folder_of(out)?);
            if from != to {
                make_paths_absolute(&mut imported.recipe, &from);
            }
        }
        let result = Translated(&imported);
        if let Some(out) = &self.out {
            let text = result.table(Style::PLAIN) + "\n";
            let write = || fs::write(out, text).map_err(|error| Failure::io(out, &error));
            let file = self.overwrite.file("--out", out, [&self.config])?;
            return file.write_in_place(&context.output, write);
        }
        context.output.show(&result)
    }

    /// Returns an error if the recipe would give another result, or would not start.
    fn check(
        &self,
        context: &Context,
        folder: &Path,
        imported: &mut Imported,
    ) -> Result<(), Failure> {
        if !self.allow_differences {
            imported.require_all()?;
        }
        let invalid = |error| {
            Failure::from(error).hint(
                "the error names a key of the converted recipe; change the matching key in your \
                 config",
            )
        };
        imported.validate(None).map_err(invalid)?;
        let Some(model) = model_of(context, folder, imported)? else { return Ok(()) };
        imported.limit_length(&model);
        imported.validate(Some(&model)).map_err(invalid)
    }
}

fn folder_of(file: &Path) -> Result<PathBuf, Failure> {
    let folder = Path::new(".").join(file.parent().unwrap_or(Path::new("")));
    folder.canonicalize().map_err(|error| Failure::io(&folder, &error))
}

/// Makes those names absolute that lead into `folder`, and so are no names of the hub.
fn make_paths_absolute(recipe: &mut RecipeKeys, folder: &Path) {
    let files = [
        &mut recipe.model_name_or_path,
        &mut recipe.init_adapter,
        &mut recipe.chat_template_path,
        &mut recipe.eval_tasks,
    ];
    let sets = [&mut recipe.dataset_name, &mut recipe.eval_dataset].into_iter().flatten();
    let sets = sets.flat_map(|names| match names {
        OneOrMany::One(name) => std::slice::from_mut(name),
        OneOrMany::Many(names) => names.as_mut_slice(),
    });
    let rewards = recipe.rewards.iter_mut().flatten().filter_map(file_of_reward);
    let tools = recipe
        .tools
        .iter_mut()
        .flatten()
        .chain(&mut recipe.environment_factory)
        .filter_map(text_of);
    for name in files.into_iter().flatten().chain(sets).chain(rewards).chain(tools) {
        let path = name.split('#').next().unwrap_or_default();
        let path = path.rfind(".py:").map_or(path, |at| &path[..at + ".py".len()]);
        let is_pattern = path.contains(['*', '?', '[']) && !path.starts_with("hf://");
        if is_pattern || folder.join(path).exists() {
            *name = folder.join(&*name).to_string_lossy().into_owned();
        }
    }
}

/// Returns the folder of a reward model, or the `FILE.py:FUNCTION` of a reward.
fn file_of_reward(reward: &mut Value) -> Option<&mut String> {
    let places = ["/model", "/python", "/command/2"];
    let place = places.into_iter().find(|place| reward.pointer(place).is_some())?;
    text_of(reward.pointer_mut(place)?)
}

fn text_of(value: &mut Value) -> Option<&mut String> {
    match value {
        Value::String(text) => Some(text),
        _ => None,
    }
}

/// Reads the configuration of the recipe's model. Only warns if the model is out of reach, because a
/// recipe may be meant for another machine.
fn model_of(
    context: &Context,
    folder: &Path,
    imported: &mut Imported,
) -> Result<Option<ModelSpec>, Failure> {
    let name = imported.recipe.model_name_or_path.clone().unwrap_or_default();
    let why = match named_path(context, folder, name.as_ref(), ModelFiles::Configuration) {
        Ok(path) => match fs::metadata(&path) {
            Ok(_) => return Ok(Some(fleetune_model::spec_of(&path)?)),
            Err(error) => format!("{}: {error}", path.display()),
        },
        Err(Failure::Error(report)) => report.message,
        Err(other) => return Err(other),
    };
    imported.warnings.push(format!("cannot check whether the model is supported: {why}"));
    Ok(None)
}

struct Translated<'a>(&'a Imported);

/// `import` prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ImportedJson<'a> {
    /// `tool`, `recipe`: The tool that the config is for, and the translated recipe.
    tool: &'a str,
    #[schemars(with = "Value")]
    recipe: &'a RecipeKeys,
    /// `ignored`, `warnings`, `refused`: The keys without an effect, the differences that change
    /// the result a little, and the keys without a counterpart that would change it.
    ignored: &'a [String],
    warnings: &'a [String],
    refused: &'a [String],
}

impl Show for Translated<'_> {
    /// Returns the recipe as YAML. Values are written as JSON, which YAML contains.
    fn table(&self, _style: Style) -> String {
        let Ok(Value::Object(recipe)) = serde_json::to_value(&self.0.recipe) else {
            return String::new();
        };
        let lines =
            recipe.into_iter().map(|(key, value)| format!("{key}: {}", normalize_number(value)));
        lines.collect::<Vec<_>>().join("\n")
    }

    fn json(&self) -> Value {
        let Imported { tool, recipe, ignored, warnings, refused, .. } = self.0;
        to_json(&ImportedJson { tool: tool.name(), recipe, ignored, warnings, refused })
    }

    fn quiet(&self) -> String {
        self.table(Style::PLAIN)
    }
}
