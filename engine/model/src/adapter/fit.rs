//! Checks of an adapter against a base. They need shapes only.

use fleetune_compute::tensor::Tensor;
use fleetune_spec::ModelSpec;
use fleetune_spec::recipe::Quantization;

use super::copies::copies;
use super::file_layout::is_experts;
use super::placeholder::placeholder;
use super::{Adapter, Layer, LoraLayer};
use crate::base::InitialLora;
use crate::weights::quantize::loaded_storage;
use crate::weights::slabs::Storage;
use crate::weights::source::table_shape;
use crate::{EngineError, Result, WeightFiles};

impl Adapter {
    /// Runs [`Self::expand_token_rows`] for an adapter without values.
    ///
    /// # Errors
    /// As that function.
    pub fn expand_token_shapes(&mut self, base: &ModelSpec) -> Result<()> {
        self.expand_token_rows(base, |name| placeholder(&table_shape(base, name)))
    }

    /// Runs [`Self::resize`], and checks that all tensors have their place in the result.
    ///
    /// # Errors
    /// [`EngineError::input`] naming the module or tensor.
    pub fn fit(&mut self, base: &ModelSpec) -> Result<ModelSpec> {
        let spec = self.resize(base)?;
        if resizes_head_bias(base, &spec) || base.features.head_rows.is_some() {
            check_resizable(base, &spec)?;
        }
        self.check_compatible(&spec)?;
        self.check_copies(&spec).map_err(|why| EngineError::input(why).at("adapter"))?;
        Ok(spec)
    }

    /// Runs [`Self::resize`] for a merge, and also returns the score of a reward model.
    ///
    /// # Errors
    /// [`EngineError::input`] if the weights of `base` cannot hold the adapter.
    pub fn fit_for_merge(&mut self, base: &ModelSpec) -> Result<(ModelSpec, Option<Tensor>)> {
        let score = self.take_score();
        let spec = self.resize(base)?;
        check_resizable(base, &spec)?;
        check_mergeable(self, score.as_ref(), &spec)?;
        Ok((spec, score))
    }

    /// Checks that a base in the format `how` is precise enough for PiSSA or OLoRA: f32 if the
    /// adapter `is_trained`, and else not quantised.
    ///
    /// # Errors
    /// [`EngineError::input`] naming the weight.
    pub fn check_precision(
        &self,
        (spec, files): (&ModelSpec, Option<&WeightFiles>),
        how: Quantization,
        is_trained: bool,
    ) -> Result<()> {
        if !self.config().init_lora_weights.changes_base() {
            return Ok(());
        }
        for module in spec.modules().iter().filter(|it| self.layer(&it.name).is_some()) {
            match loaded_storage(files, module, how)? {
                Some(Storage::F32) => {}
                _ if is_trained => return Err(InitialLora::needs_f32(&module.weight_name())),
                // A GGUF file can store bf16.
                Some(Storage::Bf16) | None => {}
                Some(_) => return Err(InitialLora::needs_exact_weight(&module.name)),
            }
        }
        Ok(())
    }

    fn check_copies(&self, spec: &ModelSpec) -> Result<(), String> {
        const OTHER_BASE: &str = "was it trained on another base?";
        let mut adapted = self.layers().map(|(module, _)| module).filter(|it| !is_experts(it));
        if let Some(module) = adapted.find(|module| self.config().saves_module(module)) {
            return Err(format!("`{module}` is in both target_modules and modules_to_save"));
        }
        let Some(mut left) = self.saved_modules.clone() else { return Ok(()) };
        for (name, expected, key) in copies(self.config(), spec, |it| self.layer(it).is_some()) {
            match left.remove(&name).as_ref().map(Tensor::dims) {
                None => return Err(format!("{key} asks for `{name}`, which has no tensor")),
                Some(found) if found != expected => {
                    return Err(format!(
                        "`{name}` is {found:?}, the model's is {expected:?}; {OTHER_BASE}"
                    ));
                }
                Some(_) => {}
            }
        }
        left.keys().next().map_or(Ok(()), |name| {
            Err(format!("the model has no tensor `{}` for it; {OTHER_BASE}", name.escape_debug()))
        })
    }
}

/// Returns whether the vocabularies differ and the head has a bias, which then fits only `old`.
fn resizes_head_bias(old: &ModelSpec, new: &ModelSpec) -> bool {
    old.vocab_size != new.vocab_size && old.modules().last().is_some_and(|head| head.bias)
}

/// Refuses to give the model `old` the vocabulary of `new` if more than its embedding and its head
/// depend on the size.
///
/// # Errors
/// [`EngineError::input`] with the cause.
pub fn check_resizable(old: &ModelSpec, new: &ModelSpec) -> Result<()> {
    let why = match (&old.features.per_layer_width, &old.features.ngrams) {
        (Some(_), _) => "its per-layer embeddings have no rows for further tokens",
        (_, Some(_)) => "the hash of its n-grams depends on that size",
        _ if resizes_head_bias(old, new) => "the bias of its head has one entry for each token",
        _ if old.features.head_rows.is_some() => "its head has rows for only some of its tokens",
        (None, None) => return Ok(()),
    };
    if old.vocab_size == new.vocab_size {
        return Ok(());
    }
    Err(EngineError::input(format!(
        "the vocabulary of this {} model cannot change from {} to {} tokens, because {why}; use tokens that its \
         tokenizer has, such as reserved ones",
        old.model_type, old.vocab_size, new.vocab_size
    )))
}

/// Refuses an adapter that cannot be merged into the weights of a model with this architecture.
fn check_mergeable(adapter: &Adapter, score: Option<&Tensor>, spec: &ModelSpec) -> Result<()> {
    let refuse = |why: String| Err(EngineError::input(format!("adapter: {why}")));
    let config = adapter.config();
    if config.init_lora_weights.changes_base() {
        let init = serde_json::Value::from(config.init_lora_weights);
        return refuse(format!(
            "`init_lora_weights` is {init}, which changed the base before training, so no saved base matches it; \
             convert it to a plain LoRA adapter when saving"
        ));
    }
    let layout = adapter.check_compatible(spec)?;
    let expected = [1, spec.hidden_size];
    if let Some(found) = score.map(Tensor::dims).filter(|found| *found != expected) {
        return refuse(format!(
            "its `score` is {found:?}, expected {expected:?}; merge a classifier of several labels with PEFT"
        ));
    }
    let modules = spec.modules();
    for name in layout.modules.iter().map(|module| &module.name) {
        let bias =
            matches!(adapter.layer(name), Some(Layer::Lora(LoraLayer { bias: Some(_), .. })));
        if bias && !modules.iter().any(|module| module.name == *name && module.bias) {
            return refuse(format!(
                "`{name}` has a lora_B.bias, but the base's layer has no bias to merge it into"
            ));
        }
    }
    Ok(())
}
