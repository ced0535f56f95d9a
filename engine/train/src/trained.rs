//! Trained part of a model, from configurations alone.

use std::path::Path;

use fleetune_model::adapter::adapter::SCORE_MODULES;
use fleetune_model::{adapter, expected_tensors, selected_tensors, unmatched_patterns};
use fleetune_shared::model_spec::HEAD_MODULE;
use fleetune_shared::peft::UnmatchedName;
use fleetune_shared::peft::copies::{copying_key, with_task_type};
use fleetune_shared::peft::tower::{TowerTraining, text_method};
use fleetune_shared::recipe::{Method, Objective};
use fleetune_shared::vision::TowerParts;
use fleetune_shared::{AdapterConfig, ModelSpec, Recipe};

use crate::{EngineError, Result};

/// Keys that together choose the layers of an adapter.
pub(crate) const LAYER_KEYS: [&str; 4] =
    ["target_modules", "exclude_modules", "layers_to_transform", "target_parameters"];

/// Trained part of a model.
#[derive(Clone, Debug)]
pub struct TrainedPart {
    /// Configuration of the adapter; `None` if the model itself is trained.
    pub adapter: Option<AdapterConfig>,
    /// Number of trained parameters, as the run's summary will report it. With an `init_adapter`,
    /// those in a vision tower are left out, since only its weights tell them.
    pub parameters: u64,
}

impl TrainedPart {
    /// Returns the part that `recipe` trains. Reads no weights.
    ///
    /// # Errors
    /// If the configuration of `init_adapter` is unreadable, or if a pattern or an adapter does not
    /// fit the model.
    pub fn of(recipe: &Recipe, spec: &ModelSpec, init_adapter: Option<&Path>) -> Result<Self> {
        let adapter = match init_adapter {
            Some(folder) => Some(adapter::config_of(folder)?),
            None => AdapterConfig::of(&text_method(recipe, spec), spec, &recipe.model),
        };
        // A reward model has a score layer in place of its head.
        let rewards = matches!(recipe.objective, Objective::Reward(_));
        let score = if rewards { spec.hidden_size as u64 } else { 0 };
        let in_place = |tensors: Vec<(String, Vec<usize>)>| {
            elements(
                tensors.into_iter().filter(|(name, _)| !(rewards && name.starts_with(HEAD_MODULE))),
            )
        };
        let parameters = match (&adapter, &recipe.method) {
            (Some(config), _) => {
                adapter_parameters(&with_task_type(config.clone(), &recipe.objective), spec)?
            }
            (None, Method::Freeze(freeze)) => in_place(selected_tensors(spec, freeze)?),
            (None, _) => in_place(spec.trainable_tensors()),
        };
        let mut in_tower = 0;
        if let (Some(config), Some(vision), None) = (&adapter, recipe.vision(), init_adapter) {
            let tower =
                TowerTraining::of(recipe, config, &vision.tower.graph(), TowerParts::default());
            in_tower = tower.map_err(|error| EngineError::input(error.to_string()))?.new_parameters;
        }
        Ok(Self { adapter, parameters: parameters + score + in_tower })
    }

    /// Returns the names of modules and tensors in the part's settings that match nothing.
    ///
    /// # Errors
    /// As [`Self::of`].
    pub fn unmatched_names(&self, recipe: &Recipe, spec: &ModelSpec) -> Result<Vec<UnmatchedName>> {
        match (&self.adapter, &recipe.method) {
            (Some(config), _) => {
                config.unmatched_names(spec).map_err(|error| EngineError::input(error.to_string()))
            }
            (None, Method::Freeze(freeze)) => unmatched_patterns(spec, freeze),
            (None, _) => Ok(Vec::new()),
        }
    }
}

/// Removes the score layer of a reward model, which is no module of its base.
pub(crate) fn without_score(mut config: AdapterConfig) -> AdapterConfig {
    if let Some(modules) = &mut config.modules_to_save {
        modules.retain(|name| !SCORE_MODULES.contains(&name.as_str()));
    }
    config
}

/// Counts the parameters of an adapter's layers and of the tensors that it copies from the base.
pub(crate) fn adapter_parameters(config: &AdapterConfig, spec: &ModelSpec) -> Result<u64> {
    let config = config.resolved(spec).map_err(|error| EngineError::input(error.to_string()))?;
    let config = without_score(config);
    let layout = config.layout(spec).map_err(|error| EngineError::input(error.to_string()))?;
    let is_adapted = |module: &str| layout.modules.iter().any(|adapted| adapted.name == module);
    let untied = ModelSpec { tie_word_embeddings: false, ..spec.clone() };
    let tensors = expected_tensors(&untied).into_iter();
    let copies = tensors.filter(|(name, _)| copying_key(&config, name, is_adapted).is_some());
    Ok(layout.parameters - layout.copied + elements(copies))
}

fn elements(tensors: impl Iterator<Item = (String, Vec<usize>)>) -> u64 {
    tensors.map(|(_, shape)| shape.iter().product::<usize>() as u64).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reward_adapter_counts_its_score_and_no_bias_of_the_head() {
        let spec = ModelSpec::from_hf_config(r#"{"model_type": "phi"}"#).unwrap();
        let [sft, reward] = ["sft", "reward"].map(|task| {
            let keys = format!("model_name_or_path: m\ndataset_name: d\nbias: all\ntask: {task}");
            TrainedPart::of(&Recipe::read(&keys).unwrap(), &spec, None).unwrap().parameters
        });
        assert_eq!(reward, sft - 51_200 + 2048);
    }
}
