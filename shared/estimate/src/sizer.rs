//! Memory estimates for different runtimes.

use fleetune_shared::recipe::settings::images::first_image_key;
use fleetune_shared::recipe::{Method, RecipeError, Targets};
use fleetune_shared::{ByteSize, Device, MemoryPlan, ModelSpec, Recipe};

use super::torch::TorchRun;
use super::{EstimateInterval, HostMemory, TorchSetting};
use crate::base_size::Base;
use crate::model_shape::SizingSpec;
use crate::run::{Rollout, Run};
use crate::run_plan::{finest_division, least_host};

/// Model and runtime for which recipes are estimated.
#[derive(Clone, Debug)]
pub enum Sizer {
    /// Fleetune's engine.
    Fleetune {
        /// Configuration of the model.
        model: Box<ModelSpec>,
        /// Device that computes.
        device: Device,
    },
    /// transformers or TRL with PEFT and bitsandbytes.
    Torch {
        /// Sizes of the model.
        shape: Box<SizingSpec>,
        /// Configuration of the run.
        setting: TorchSetting,
    },
}

impl Sizer {
    /// Checks a recipe against the model and limits the default `max_length` to that of the model.
    ///
    /// # Errors
    /// [`RecipeError::Value`] if the recipe does not fit the model, or if its micro-batch is too
    /// large for any machine. Under PyTorch also for a task that generates answers, and for images.
    pub fn prepare(&self, recipe: Recipe) -> Result<Recipe, RecipeError> {
        match self {
            Self::Fleetune { model, .. } => recipe.fit_model(model),
            Self::Torch { shape, .. } => fit_shape(recipe, shape),
        }
    }

    /// Estimates a prepared recipe.
    #[must_use]
    pub fn size(&self, recipe: &Recipe) -> EstimateInterval {
        match self {
            Self::Fleetune { model, device } => EstimateInterval::for_fleetune(
                crate::estimate_training(model, recipe, *device),
                *device,
            ),
            Self::Torch { shape, setting } => TorchRun::new(shape, recipe, setting).interval(),
        }
    }

    /// Returns the largest amount of memory that a prepared recipe can use. It exceeds the estimate
    /// if `gradient_checkpointing` is `auto`, and by what `int8_matmul` adds.
    #[must_use]
    pub fn useful(&self, recipe: &Recipe) -> ByteSize {
        match self {
            Self::Fleetune { model, device } => crate::useful_for_training(model, recipe, *device),
            Self::Torch { .. } => self.size(recipe).total(),
        }
    }

    /// Returns the host memory that a prepared recipe must lock. It is not estimated under PyTorch.
    #[must_use]
    pub fn host(&self, recipe: &Recipe) -> HostMemory {
        let Self::Fleetune { model, device } = self else { return HostMemory::default() };
        least_host(model, recipe, *device)
    }

    /// Returns [`Recipe::offloaded_by_auto`] for this runtime.
    #[must_use]
    pub fn offloaded_by_auto(&self, recipe: &Recipe) -> Option<Recipe> {
        let Self::Fleetune { device, .. } = self else { return None };
        recipe.offloaded_by_auto(*device)
    }

    /// Returns the rollout of a prepared recipe, and the peak of all its other phases. The estimate is the
    /// larger of the two. Returns `None` for a task that generates no answers.
    #[must_use]
    pub fn phases(&self, recipe: &Recipe) -> Option<(Rollout, ByteSize)> {
        let Self::Fleetune { model, device } = self else { return None };
        let base = Base::of(model);
        let run = Run::divided(&base, recipe, *device, finest_division(model, recipe, *device));
        let plan = MemoryPlan::uniform(recipe.gradient_checkpointing);
        Some((run.rollout()?, run.without_rollout(&plan).total()))
    }

    /// Returns the maximum sequence length of the model, if known.
    #[must_use]
    pub fn length_max(&self) -> Option<u64> {
        match self {
            Self::Fleetune { model, .. } => Some(model.max_position_embeddings as u64),
            Self::Torch { shape, .. } => shape.max_position_embeddings,
        }
    }
}

/// Checks a recipe as [`Recipe::fit_model`] does, as far as the sizes allow. Rows may be longer
/// than the model's maximum: the runtime decides about them.
fn fit_shape(mut recipe: Recipe, shape: &SizingSpec) -> Result<Recipe, RecipeError> {
    if recipe.samples_answers() {
        let task = serde_json::to_value(recipe.keys().task).unwrap_or_default();
        return Err(RecipeError::Value {
            key: "task".into(),
            found: format!("`{}`", task.as_str().unwrap_or_default()),
            expected: "one that generates no answers: rollouts are estimated only for Fleetune's own runtime".into(),
        });
    }
    if let Some(key) = first_image_key(recipe.keys()) {
        return Err(RecipeError::Value {
            key: key.into(),
            found: "set".into(),
            expected: "it to be left out: images are estimated only for Fleetune's own runtime"
                .into(),
        });
    }
    let targets = match &recipe.method {
        Method::Lora(lora) => Some(&lora.target_modules),
        Method::Ia3(ia3) => ia3.target_modules.as_ref(),
        Method::Full | Method::Freeze(_) => None,
    };
    if let Some(Targets::Names(names)) = targets
        && let Some(name) = names.iter().find(|name| shape.named(name).is_empty())
    {
        return Err(RecipeError::Value {
            key: "target_modules".into(),
            found: format!("`{}`", name.escape_debug()),
            expected: "names of linear layers, such as q_proj, or all-linear".into(),
        });
    }
    if recipe.keys().max_length.is_none()
        && let Some(limit) = shape.max_position_embeddings
    {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        recipe.data.max_length = recipe.data.max_length.min(limit);
    }
    let width = shape.hidden_size + shape.query_width() + shape.intermediate_size;
    recipe.check_activation_size(shape.num_hidden_layers, width)?;
    Ok(recipe)
}
