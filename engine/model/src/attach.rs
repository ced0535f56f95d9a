//! Attaching an adapter to a model, and choice of the trainable parameters.

use std::collections::BTreeMap;

use fleetune_compute::tensor::Tensor;
use fleetune_shared::peft::{Expression, TargetError, UnmatchedName};
use fleetune_shared::recipe::{Freeze, LoraBias};
use fleetune_shared::{AdapterConfig, ModelSpec};

use crate::Model;
use crate::adapter::ia3::Scale;
use crate::adapter::lora::Lora;
use crate::adapter::{Adapter, AdapterParts, Layer, ScaleLayer, TensorKind, key, saved_module_key};
use crate::layers::block::Block;
use crate::layers::embedding::EmbeddingLora;
use crate::layers::linear::{AdapterLayer, Linear};
use crate::trainable::{Role, Trainable};
use crate::weights::source::{EMBEDDING, HEAD, expected_tensors};
use crate::{EngineError, Result};

/// Modules whose weight has one row per token of the vocabulary.
const TABLES: [&str; 2] = ["model.embed_tokens", "lm_head"];

const UNFROZEN: &str = "unfrozen_parameters";

/// Side effects of attaching an adapter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attached {
    /// `true` if the head shared the embedding's weight and now has its own copy.
    pub unties_head: bool,
}

/// Returns whether [`Model::attach`] may read the values of the base's tensor `name`, which must
/// then be on the CPU.
#[must_use]
pub fn attach_reads(config: &AdapterConfig, name: &str) -> bool {
    let (module, kind) = name.rsplit_once('.').unwrap_or((name, ""));
    config.use_dora
        || config.init_lora_weights.changes_base()
        || kind == "bias"
        || TABLES.contains(&module)
        || config.saves_module(module)
}

/// Returns the names and shapes of the tensors that partial fine-tuning trains.
///
/// # Errors
/// If a pattern is invalid.
pub fn selected_tensors(spec: &ModelSpec, freeze: &Freeze) -> Result<Vec<(String, Vec<usize>)>> {
    let blocks = spec.num_hidden_layers;
    let count = (freeze.layers.unsigned_abs() as usize).min(blocks);
    let learning = if freeze.layers < 0 { 0..count } else { blocks - count..blocks };
    let patterns = patterns(freeze)?;
    let mut selected = Vec::new();
    for (name, shape) in expected_tensors(spec) {
        let mut is_trainable =
            ModelSpec::block_of(&name).is_some_and(|index| learning.contains(&index));
        for pattern in &patterns {
            is_trainable = is_trainable || pattern.is_match(&name).map_err(refused)?;
        }
        if is_trainable {
            selected.push((name, shape));
        }
    }
    Ok(selected)
}

/// Returns the patterns of partial fine-tuning that match no tensor.
///
/// # Errors
/// If a pattern is invalid.
pub fn unmatched_patterns(spec: &ModelSpec, freeze: &Freeze) -> Result<Vec<UnmatchedName>> {
    let tensors = expected_tensors(spec);
    let mut unmatched = Vec::new();
    for (written, pattern) in freeze.patterns.iter().zip(patterns(freeze)?) {
        let mut matches = false;
        for (name, _) in &tensors {
            matches = matches || pattern.is_match(name).map_err(refused)?;
        }
        if !matches {
            let (name, example) = (written.clone(), EMBEDDING.to_owned());
            unmatched.push(UnmatchedName { key: UNFROZEN, name, among: "tensor", example });
        }
    }
    Ok(unmatched)
}

fn patterns(freeze: &Freeze) -> Result<Vec<Expression>> {
    let compile = |pattern: &String| Expression::new(UNFROZEN, pattern).map_err(refused);
    freeze.patterns.iter().map(compile).collect()
}

fn refused(error: TargetError) -> EngineError {
    EngineError::input(format!("recipe: {error}"))
}

impl Model {
    /// Attaches an adapter to the modules it names. Only its tensors are trainable. If the head is
    /// tied to the embedding and the adapter changes one of the two, the head is untied as in PEFT:
    /// the other module keeps the base weight. An adapter trained with another vocabulary includes
    /// its embedding and head, and the model takes over that vocabulary.
    ///
    /// # Errors
    /// If the model lacks a module, a shape does not match, or an adapter is attached already.
    pub fn attach(&mut self, mut adapter: Adapter) -> Result<Attached> {
        if self.trainables().next().is_some() {
            return Err(EngineError::internal("the model already has an adapter"));
        }
        let spec = adapter.resize(&self.spec)?;
        adapter.check_compatible(&spec)?;
        let AdapterParts { config, mut layers, saved_modules, mut tables } = adapter.into_parts();
        let touches = |module: &str| layers.contains_key(module) || config.saves_module(module);
        let unties_head = self.head.is_none() && TABLES.into_iter().any(touches);
        if unties_head {
            self.head = Some(Linear::new(self.embed.table.untied_copy(HEAD), None));
        }
        self.spec.vocab_size = spec.vocab_size;
        for parameter in self.parameters_mut() {
            if let Some(table) = tables.remove(parameter.name()) {
                parameter.replace(table);
            }
        }
        let fresh = saved_modules.is_none();
        self.copy_saved_modules(&config, &layers, saved_modules)?;
        let [embedding, _] = TABLES;
        if let Some(Layer::Lora(layer)) = layers.remove(embedding) {
            self.embed.lora = Some(EmbeddingLora::new(embedding, layer));
        }
        let ops = self.ops.clone();
        let linears = self.blocks.iter_mut().flat_map(Block::linears_mut);
        for (stream, linear) in (0..).zip(linears.chain(&mut self.head)) {
            fleetune_compute::memory::check()?;
            let module = linear.module().to_owned();
            linear.adapter = match layers.remove(&module) {
                None => None,
                Some(Layer::Scale(ScaleLayer { scale, feedforward })) => {
                    let scale = Trainable::of(Role::Scale, key(&module, TensorKind::Scale), scale);
                    Some(AdapterLayer::Scale(Scale { scale, feedforward }))
                }
                Some(Layer::Lora(layer)) => {
                    let (ops, weight, place) = (ops.as_ref(), &mut linear.weight, (stream, fresh));
                    let lora = Lora::new(ops, weight, &module, layer, &config, place)?;
                    Some(AdapterLayer::Lora(Box::new(lora)))
                }
            };
        }
        Ok(Attached { unties_head })
    }

    /// Makes tensors of the base trainable: those of the last `layers` blocks (of the first blocks
    /// if it is negative) and those with a name that matches a pattern. A matrix stored in bf16
    /// stays in bf16, and the optimizer updates it with stochastic rounding.
    ///
    /// # Errors
    /// [`EngineError::input`] if no tensor is selected or a pattern is invalid.
    pub fn unfreeze_selected(&mut self, freeze: &Freeze) -> Result<()> {
        let selected: BTreeMap<_, _> = selected_tensors(&self.spec, freeze)?.into_iter().collect();
        for parameter in self.parameters_mut() {
            if selected.contains_key(parameter.name()) {
                parameter.unfreeze_as_stored()?;
            }
        }
        if self.trainables().next().is_some() {
            return Ok(());
        }
        let patterns = freeze.patterns.join("`, `");
        Err(EngineError::input(format!(
            "unfrozen_parameters: `{}` is found in no tensor's name, expected some such as \
             model.layers.0.mlp.up_proj.weight",
            patterns.escape_debug()
        )))
    }

    /// Replaces modules of `modules_to_save`, and biases if configured, by trainable copies.
    fn copy_saved_modules(
        &mut self,
        config: &AdapterConfig,
        layers: &BTreeMap<String, Layer>,
        mut whole: Option<BTreeMap<String, Tensor>>,
    ) -> Result<()> {
        let wrong = |why: String| Err(EngineError::input(format!("adapter: {why}")));
        let (vocab_size, hidden_size) = (self.spec.vocab_size, self.spec.hidden_size);
        for parameter in self.parameters_mut() {
            let name = parameter.name().to_owned();
            let Some((module, tensor)) = name.rsplit_once('.') else { continue };
            let adapted = layers.contains_key(module);
            let saved = config.saves_module(module);
            if saved && adapted {
                return wrong(format!("`{module}` is in both target_modules and modules_to_save"));
            }
            let biased = tensor == "bias"
                && (config.bias == LoraBias::All || config.bias == LoraBias::LoraOnly && adapted);
            if !saved && !biased {
                continue;
            }
            let value = whole.as_mut().map(|whole| whole.remove(&name));
            if let Some(None) = value {
                let key = if saved { "modules_to_save" } else { "bias" };
                return wrong(format!("{key} asks for `{name}`, which has no tensor"));
            }
            let value = value.flatten();
            if let Some(value) = &value {
                // An embedding or head with another vocabulary replaces that of the base.
                let table = [vocab_size, hidden_size];
                let expected = if TABLES.contains(&module) { &table[..] } else { parameter.dims() };
                let found = value.dims();
                if found != expected {
                    return wrong(format!(
                        "`{name}` is {found:?}, the model's is {expected:?}; was it trained on another base?"
                    ));
                }
            }
            parameter.copy(saved_module_key(&name, adapted), value)?;
        }
        match whole.iter().flatten().next() {
            None => Ok(()),
            Some((name, _)) => wrong(format!(
                "the model has no tensor `{}` for it; was it trained on another base?",
                name.escape_debug()
            )),
        }
    }

    /// Switches the adapter on or off. Without it the model computes the base, which is the
    /// reference of preference tuning. Gradients require the adapter to be on.
    pub fn set_adapters(&mut self, on: bool) {
        self.adapters = on;
        self.parameters_mut().for_each(|parameter| parameter.select_copy(on));
    }

    /// Returns [`Self::adapter_tensors`] in a form that applies to the base as it was loaded. LoRA
    /// pairs that were initialised from the base weight get twice the rank.
    pub(crate) fn plain_adapter_tensors(&self) -> Result<Vec<(String, Tensor)>> {
        let mut tensors: BTreeMap<String, Tensor> =
            self.adapter_tensors().map(|(key, value)| (key.to_owned(), value.clone())).collect();
        for linear in self.blocks.iter().flat_map(Block::linears).chain(&self.head) {
            let Some(AdapterLayer::Lora(lora)) = &linear.adapter else { continue };
            let pair = lora.for_original_base()?.into_iter().flatten();
            tensors.extend(pair.map(|(key, value)| (key.to_owned(), value)));
        }
        Ok(tensors.into_iter().collect())
    }

    /// Iterates over the tensors of the attached adapter as `(key, value)`, with PEFT's keys.
    pub(crate) fn adapter_tensors(&self) -> impl Iterator<Item = (&str, &Tensor)> {
        self.trainables().map(|trainable| (trainable.name.as_str(), &trainable.value))
    }
}
