//! The steps of a translation, and its result.

use std::path::Path;

use fleetune_shared::recipe::rename_recipe_keys;
use fleetune_shared::recipe::{RecipeKeys, read_recipe_values};
use fleetune_shared::{ModelSpec, Recipe};
use serde_json::Value;

use crate::{
    Cause, Expected, ImportError, Tool, Translation, axolotl, borrowed, defaults, detect,
    llamafactory, offloading, settle, torchtune, trl,
};

/// Translated config with all keys of its recipe.
pub type Imported = ImportedAs<RecipeKeys>;

/// Translated config.
#[derive(Debug)]
pub struct ImportedAs<R> {
    pub tool: Tool,
    pub recipe: R,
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
    let mut recipe = RecipeKeys::from_value(Value::Object(recipe))?;
    if tool != Tool::Fleetune {
        defaults::write_out(&mut recipe, folder);
    }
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
        let length = if self.tool == Tool::Fleetune { None } else { self.recipe.max_length };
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
        let tool = self.tool.name();
        let keys = self.refused.join("; ");
        let message = format!("this config of {tool} has keys without a counterpart: {keys}");
        Err(ImportError::config(message).hint(
            "the result would differ; `fleetune import FILE --allow-differences` leaves them out",
        ))
    }
}
