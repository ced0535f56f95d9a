//! Checks of a recipe that depend on its model.

use crate::model_spec::packed::blocks::has_packed_weights;
use crate::peft::tower::text_method;
use crate::peft::{AdapterConfig, TargetError};
use crate::recipe::settings::images::first_image_key;
use crate::recipe::{Method, Objective, Quantization, Recipe, RecipeError, RecipeKeys, refuse};
use crate::{ModelSpec, Recent};

/// Maximum number of activation elements of a micro-batch in all blocks.
const ELEMENTS_MAX: u128 = 1 << 52;

thread_local! {
    /// Outcomes of the latest checks of adapters. Jobs of one submission mostly have the same.
    static CHECKED: Recent<(Method, ModelSpec), Result<(), TargetError>, 4> = Recent::default();
}

/// Checks the adapter of `method`, if it has one, against all modules of `model`.
fn adapter_fits(method: &Method, model: &ModelSpec) -> Result<(), TargetError> {
    let check = || {
        // The name of the base has no part in the layout.
        let fits = AdapterConfig::of(method, model, "").map_or(Ok(()), |config| {
            config.names_fit(model).and_then(|()| config.layout(model)).map(drop)
        });
        ((method.clone(), model.clone()), fits)
    };
    CHECKED.with(|checked| checked.get(|key| (&key.0, &key.1) == (method, model), check))
}

fn declared_balancing_weight(model: &ModelSpec) -> Option<f64> {
    model.features.experts.as_ref()?.aux_loss_coef
}

/// Returns `keys` without those that quantise the base. `dtype` becomes `compute_dtype`.
fn as_stored(keys: RecipeKeys) -> RecipeKeys {
    RecipeKeys {
        load_in_4bit: None,
        load_in_8bit: None,
        bnb_4bit_quant_type: None,
        bnb_4bit_use_double_quant: None,
        compute_dtype: keys.dtype,
        dtype: None,
        ..keys
    }
}

/// Returns a note if `model` has 4-bit integers and `recipe` asks for another storage:
/// [`Recipe::fit_model`] drops a key that would quantise them, and `dtype` alone dequantises them.
#[must_use]
pub fn unused_quantization_note(recipe: &Recipe, model: &ModelSpec) -> Option<String> {
    let needs_floats = !recipe.method.makes_adapter()
        || matches!(&recipe.method, Method::Lora(lora) if lora.init.changes_base());
    let note = match recipe.quantization {
        Quantization::FourBit(_) => never_quantized_twice("load_in_4bit"),
        Quantization::EightBit { .. } => never_quantized_twice("load_in_8bit"),
        Quantization::Float32 | Quantization::Bfloat16 if !needs_floats => {
            "`dtype` dequantises the 4-bit base, whose linear layers then need at least three times \
             the memory; set `compute_dtype` instead to keep the 4 bits"
                .to_owned()
        }
        _ => return None,
    };
    has_packed_weights(model).then_some(note)
}

/// Returns the sentence that `setting` does not quantise a base of 4-bit integers.
#[must_use]
pub fn never_quantized_twice(setting: &str) -> String {
    format!(
        "`{setting}` has no effect: the base has 4-bit integers, which are never quantised a second \
         time"
    )
}

impl Recipe {
    /// Checks the recipe against its model, and limits the default `max_length` to that of the
    /// model. A base of 4-bit integers stays as stored, so the keys that would quantise it are dropped.
    ///
    /// # Errors
    /// [`RecipeError::Value`] for a rank above the model's width, an unknown target module, a
    /// `max_length` that the model does not support, or a key about images for a text model.
    pub fn fit_model(mut self, model: &ModelSpec) -> Result<Self, RecipeError> {
        if self.quantization.quantizes() && has_packed_weights(model) {
            self = Self::try_from(as_stored(self.keys().clone()))?;
        }
        if let Some(key) = first_image_key(self.keys())
            && model.features.wrapper.is_none()
        {
            return refuse(key, "set", "it to be left out for a model without a vision tower");
        }
        if self.vision().is_some_and(|vision| vision.tower.text_width != model.hidden_size) {
            return refuse(
                "vision",
                "that of another model",
                "it to be left out, since Fleetune sets it",
            );
        }
        if let Method::Lora(lora) = &self.method
            && self.keys().kind().trains()
            && lora.r > model.hidden_size
        {
            let expected = format!("at most the model's hidden_size, {}", model.hidden_size);
            return refuse("r", lora.r, expected);
        }
        let method = text_method(&self, model);
        if let Err(TargetError { key, found, expected }) = adapter_fits(&method, model) {
            return refuse(key, found, expected);
        }
        if let Some(weight) = self.router_aux_loss_coef.filter(|it| *it > 0.0)
            && declared_balancing_weight(model).is_none()
        {
            return refuse(
                "router_aux_loss_coef",
                weight,
                "it to be left out for a model without a load-balancing loss",
            );
        }
        if let Some(alpha) = self.neftune_noise_alpha.filter(|it| *it > 0.0)
            && model.features.normed_embedding
        {
            let expected = "it to be left out for a model that normalises its embeddings";
            return refuse("neftune_noise_alpha", alpha, expected);
        }
        let limit = model.max_position_embeddings;
        if self.data.max_length > limit {
            if self.keys().max_length.is_some() {
                let expected = format!("at most the model's max_position_embeddings, {limit}");
                return refuse("max_length", self.data.max_length, expected);
            }
            self.data.max_length = limit;
        }
        if self.keys().kind().makes_rows()
            && self.keys().max_completion_length.is_none()
            && let Objective::Online(online) = &mut self.objective
        {
            let tokens = &mut online.generation.max_completion_length;
            *tokens = (*tokens).min(limit.div_ceil(2));
        }
        if let Some(online) = self.objective.online()
            && online.generation.max_completion_length >= self.data.max_length
        {
            let expected = format!("less than the model's max_position_embeddings, {limit}");
            return refuse(
                "max_completion_length",
                online.generation.max_completion_length,
                expected,
            );
        }
        let whole =
            self.objective.online().into_iter().flat_map(|it| it.whole_reward_models.values());
        for model in whole.chain([model]) {
            let usual = model.hidden_size + model.query_width() + model.intermediate_size;
            let graph = model.live_graph();
            let width = graph.values.iter().map(|it| it.rows * it.width).fold(usual, usize::max);
            self.check_activation_size(model.num_hidden_layers as u64, width as u64)?;
        }
        Ok(self)
    }

    /// Returns an accepted recipe with all defaults that depend on its model, for comparisons of
    /// [effective values](Self::effective). Checks nothing.
    #[must_use]
    pub fn as_run_on(mut self, model: &ModelSpec) -> Self {
        if self.keys().max_length.is_none() {
            self.data.max_length = self.data.max_length.min(model.max_position_embeddings);
        }
        self.router_aux_loss_coef = Some(self.balancing_weight(model).unwrap_or(0.0));
        if let (Quantization::AsStored { bfloat16 }, None) = (self.quantization, &model.stored) {
            self.quantization =
                if bfloat16 { Quantization::Bfloat16 } else { Quantization::Float32 };
        }
        self
    }

    /// Returns the weight of the load-balancing loss in training on `model`, if that has one.
    #[must_use]
    pub fn balancing_weight(&self, model: &ModelSpec) -> Option<f64> {
        let weight = self.router_aux_loss_coef.or(declared_balancing_weight(model))?;
        let is_sft =
            matches!(self.objective, Objective::Sft(_)) && !self.keys().kind().is_scripted();
        (weight > 0.0 && is_sft).then_some(weight)
    }

    /// Refuses a micro-batch or a rollout whose activations, in `blocks` blocks of width `width`, exceed the
    /// memory of any machine. Estimates of accepted recipes cannot overflow.
    pub fn check_activation_size(&self, blocks: u64, width: u64) -> Result<(), RecipeError> {
        let rows = self.batching.micro_batch as u128 * self.objective.completions_per_row() as u128;
        let wave = self.max_num_seqs().unwrap_or(0) as u128;
        let key = if wave > rows { "max_num_seqs" } else { "per_device_train_batch_size" };
        let tokens = rows.max(wave) * self.data.max_length as u128;
        if tokens * u128::from(blocks) * u128::from(width) > ELEMENTS_MAX {
            let found = format!("{tokens} tokens at a time with `max_length`");
            return refuse(key, found, "one that fits into memory");
        }
        Ok(())
    }
}
