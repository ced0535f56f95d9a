//! Translation of training configs of Axolotl, LLaMA-Factory, TRL and torchtune to recipes.
//!
//! ```text
//!   config ─▶ tool, by its keys ─▶ keys with rules of their own (one module for each tool)
//!                                ─▶ all other keys by the tool's table (*.tsv)
//!                                ─▶ without idle keys (settle) ─▶ recipe, notes
//!          └▶ a recipe ─▶ keys of other tools (borrowed) ─▶ recipe, notes
//! ```
//!
//! A table has one line for each key: `translate` with the recipe's key, `ignore` if the key cannot
//! change the result, `warn` if it changes the result a little, `refuse` if the result would be
//! another one.

mod axolotl;
mod borrowed;
mod data;
mod detect;
mod error;
mod llamafactory;
mod offloading;
mod online;
mod online_keys;
mod sampler;
mod sets;
mod settle;
mod torchtune;
mod translation;
mod trl;
mod wandb;

use std::collections::HashMap;
use std::path::Path;
use std::sync::LazyLock;

use fleetune_shared::compat::rename_recipe_keys;
use fleetune_shared::recipe::{RecipeFile, read_recipe_values};
use fleetune_shared::{ModelSpec, Recipe};
use serde_json::{Value, json};

use translation::Translation;

pub use borrowed::Borrowed;
pub use detect::Expected;
pub use error::{Cause, ImportError};
pub use trl::TASKS as TRL_TASKS;
pub use wandb::read_sweep;

/// Training program whose configs can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Tool {
    Axolotl,
    LlamaFactory,
    Trl,
    Torchtune,
    /// A recipe with some keys of the others.
    Fleetune,
}

impl Tool {
    /// Tools with a table of keys.
    const OTHERS: [Self; 3] = [Self::Trl, Self::Axolotl, Self::LlamaFactory];

    pub fn name(self) -> &'static str {
        match self {
            Self::Axolotl => "Axolotl",
            Self::LlamaFactory => "LLaMA-Factory",
            Self::Trl => "TRL",
            Self::Torchtune => "torchtune",
            Self::Fleetune => "Fleetune",
        }
    }

    /// Iterates over the keys of the tool's table, each with the rest of its line.
    fn table(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let table = match self {
            Self::Axolotl => include_str!("axolotl.tsv"),
            Self::LlamaFactory => include_str!("llamafactory.tsv"),
            Self::Trl => include_str!("trl.tsv"),
            Self::Torchtune | Self::Fleetune => "",
        };
        table.lines().filter_map(|line| line.split_once('\t'))
    }

    /// Returns how a key is treated, with the recipe's key if it is translated.
    fn rule(self, key: &str) -> Option<(&'static str, &'static str)> {
        static RULES: LazyLock<HashMap<(Tool, &str), &str>> = LazyLock::new(|| {
            let rules = |tool: Tool| tool.table().map(move |(key, rule)| ((tool, key), rule));
            Tool::OTHERS.into_iter().flat_map(rules).collect()
        });
        let rule = *RULES.get(&(self, key))?;
        Some(rule.split_once('\t').unwrap_or((rule, "")))
    }
}

/// Translated config.
#[derive(Debug)]
#[non_exhaustive]
pub struct Imported {
    pub tool: Tool,
    pub recipe: RecipeFile,
    /// Keys without an effect on the result.
    pub ignored: Vec<String>,
    /// Differences that change the result a little.
    pub warnings: Vec<String>,
    /// Keys without a counterpart that would change the result.
    pub refused: Vec<String>,
}

/// Translates the text of a config in `folder`. Returns `None` for a recipe without keys of other
/// tools.
pub fn import(
    text: &str,
    folder: &Path,
    expected: Expected,
) -> Result<Option<Imported>, ImportError> {
    let Ok(Value::Object(mut config)) = read_recipe_values(text) else { return Ok(None) };
    rename_recipe_keys(&mut config);
    if config.keys().all(|key| detect::is_recipe_key(&config, key)) {
        return Ok(None);
    }
    let tool = detect::tool_of(&config, expected)?;
    if expected.task().is_some() && tool != Tool::Trl {
        let message = format!("--task is for configs of TRL, but this is one of {}", tool.name());
        return Err(ImportError::new(Cause::Usage(message)));
    }
    let mut translation = Translation::new(tool, folder, config);
    if tool != Tool::Fleetune {
        translation.warn_of_several_gpus();
        offloading::translate(&mut translation);
    }
    match tool {
        Tool::Axolotl => axolotl::translate(&mut translation),
        Tool::LlamaFactory => llamafactory::translate(&mut translation)?,
        Tool::Trl => trl::translate(&mut translation, expected.task()),
        Tool::Torchtune => torchtune::translate(&mut translation, text)?,
        Tool::Fleetune => borrowed::translate(&mut translation)?,
    }
    translation.keep_fleet_keys();
    translation.translate_rest();
    if tool != Tool::Fleetune {
        offloading::settle(&mut translation);
        settle::settle(&mut translation);
    }
    let Translation { recipe, ignored, warnings, refused, .. } = translation;
    let recipe = RecipeFile::from_value(Value::Object(recipe))?;
    let model = recipe.model_name_or_path.as_ref().map(|name| folder.join(name));
    let mut imported = Imported { tool, recipe, ignored, warnings, refused };
    // Each command reports a model that cannot be read, once it has fetched it.
    if let Some(Ok(model)) = model.map(|path| fleetune_model::spec_of(&path)) {
        imported.limit_length(&model);
    }
    Ok(Some(imported))
}

impl Imported {
    /// Lowers `max_length` to the positions that the model has, which other tools do not check.
    pub fn limit_length(&mut self, model: &ModelSpec) {
        let limit = model.max_position_embeddings as u64;
        let length = self.recipe.max_length.filter(|_| self.tool != Tool::Fleetune);
        if let Some(length) = length.filter(|length| *length > limit) {
            self.recipe.max_length = Some(limit);
            self.warnings.push(format!(
                "`max_length` is {limit} instead of {length}, because the model has no more positions"
            ));
        }
    }

    /// Validates the recipe as the commands that train do.
    pub fn validate(&self, model: Option<&ModelSpec>) -> Result<(), ImportError> {
        let mut recipe = Recipe::try_from(self.recipe.for_trials())?;
        if let Some(model) = model {
            recipe = recipe.fit_model(model)?;
        }
        Ok(fleetune_train::unsupported::refuse(&recipe)?)
    }

    /// Returns lines for the user: the warnings and the number of ignored keys.
    pub fn notes(&self) -> Vec<String> {
        if self.tool == Tool::Fleetune {
            return borrowed::notes(&self.ignored, &self.warnings);
        }
        let tool = self.tool.name();
        let ignored = match self.ignored.len() {
            0 => String::new(),
            1 => "; 1 key without an effect on the result is left out".into(),
            count => format!("; {count} keys without an effect on the result are left out"),
        };
        let is_full = self.recipe.use_peft == Some(false);
        let method = if is_full { ", which train the model itself and no adapter" } else { "" };
        let mut notes = vec![format!(
            "reading a config of {tool}, with its defaults{method}{ignored}{}",
            borrowed::reporting_hint(&self.ignored)
        )];
        notes.extend(borrowed::notes(&[], &self.warnings));
        notes
    }

    /// Returns an error that names all keys without a counterpart.
    pub fn require_all(&self) -> Result<(), ImportError> {
        if self.refused.is_empty() {
            return Ok(());
        }
        let (tool, keys) = (self.tool.name(), self.refused.join("; "));
        let message = format!("this config of {tool} has keys without a counterpart: {keys}");
        Err(ImportError::config(message).hint(
            "the result would differ; `fleetune import FILE --allow-differences` leaves them out",
        ))
    }
}

/// Converts a text that contains a number, such as `"2e-4"`, and whole floats.
pub fn normalize_number(value: Value) -> Value {
    match &value {
        Value::String(text) if text.starts_with(|c: char| c.is_ascii_digit()) => {
            text.parse::<f64>().map_or(value, |number| normalize_number(json!(number)))
        }
        Value::Number(number) => match number.as_f64() {
            Some(float) if float.fract() == 0.0 && float.abs() < 1e15 => json!(float as i64),
            _ => value,
        },
        _ => value,
    }
}

/// Returns whether a value turns something off, and so has no effect in any tool.
fn is_off(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(on) => !on,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(items) => items.is_empty(),
    }
}

fn number(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| value.as_str()?.parse().ok())
}

#[cfg(test)]
mod tests;
