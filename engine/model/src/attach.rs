//! Attaching an adapter to a model, and choice of the trainable parameters.

use std::collections::BTreeMap;

use fleetune_compute::tensor::{DType, Device, Tensor};
use fleetune_spec::model_spec::ModuleRole;
use fleetune_spec::peft::text_name::TextName;
use fleetune_spec::peft::{Expression, Spelling, TargetError, UnmatchedName};
use fleetune_spec::recipe::Freeze;
use fleetune_spec::{AdapterConfig, ModelSpec};

use crate::Model;
use crate::adapter::set::{AdapterLayer, AdapterSet, TABLES};
use crate::adapter::{Adapter, Layer};
use crate::base::{InitialLora, Module, ModuleId};
use crate::weights::source::{EMBEDDING, HEAD, expected_tensors};
use crate::{EngineError, Result};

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
    for (name, shape) in spec.trainable_tensors() {
        let mut is_trainable =
            ModelSpec::block_of(&name).is_some_and(|index| learning.contains(&index));
        for pattern in &patterns {
            is_trainable = is_trainable || is_found(pattern, spec, &name)?;
        }
        if is_trainable {
            selected.push((name, shape));
        }
    }
    Ok(selected)
}

/// Returns [`selected_tensors`], of which there must be some.
///
/// # Errors
/// [`EngineError::input`] if no tensor is selected or a pattern is invalid.
pub fn unfrozen_tensors(spec: &ModelSpec, freeze: &Freeze) -> Result<Vec<(String, Vec<usize>)>> {
    let selected = selected_tensors(spec, freeze)?;
    if !selected.is_empty() {
        return Ok(selected);
    }
    let patterns = freeze.patterns.join("`, `");
    Err(EngineError::input(format!(
        "unfrozen_parameters: `{}` is found in no tensor's name, expected some such as \
         model.layers.0.mlp.up_proj.weight",
        patterns.escape_debug()
    )))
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
            matches = matches || is_found(&pattern, spec, name)?;
        }
        if !matches {
            let (name, example) = (written.clone(), EMBEDDING.to_owned());
            unmatched.push(UnmatchedName { key: UNFROZEN, name, among: "tensor", example });
        }
    }
    Ok(unmatched)
}

/// Returns whether `pattern` is found in the name of a tensor, or in the name that transformers has for it.
fn is_found(pattern: &Expression, spec: &ModelSpec, name: &str) -> Result<bool> {
    let is_in = |name: &str| pattern.is_match(name).map_err(refused);
    let spelled = Spelling::of(spec).spell(name);
    Ok(is_in(name)? || is_in(&spelled)? || is_in(&TextName::of(spec).written(&spelled))?)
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
        self.expand_token_rows(&mut adapter)?;
        let spec = adapter.fit(&self.spec)?;
        let mut parts = adapter.into_parts();
        let touches =
            |module: &str| parts.layers.contains_key(module) || parts.config.saves_module(module);
        let base = &mut self.parameters.base;
        let unties_head = base.is_tied(self.head.0) && TABLES.into_iter().any(touches);
        if unties_head {
            let weight = base.get(ModuleId::EMBEDDING).weight.frozen_as(HEAD);
            base.modules.push(Module::new(ModuleRole::Head, weight, None));
        }
        // Training owns its base, so it changes these weights in place and keeps no second copy.
        let (init, fresh) = (parts.config.init_lora_weights, parts.saved_modules.is_none());
        for module in &mut base.modules {
            fleetune_compute::memory::check()?;
            if let Some(table) = parts.tables.remove(module.weight.name()) {
                module.replace(table);
            }
            if let Some(Layer::Lora(layer)) = parts.layers.get_mut(module.name())
                && init.changes_base()
                && !layer.embedding
            {
                InitialLora::extract(init, module, layer, fresh)?;
            }
        }
        self.parameters.adapter = AdapterSet::new(self.ops.as_ref(), (base, self.head.0), parts)?;
        self.spec.vocab_size = spec.vocab_size;
        Ok(Attached { unties_head })
    }

    /// Runs [`Adapter::expand_token_rows`] with the tables of this model's base.
    ///
    /// # Errors
    /// As that function; also if the device fails.
    pub fn expand_token_rows(&self, adapter: &mut Adapter) -> Result<()> {
        adapter.expand_token_rows(&self.spec, |name| {
            let id = if name == HEAD { self.head.0 } else { ModuleId::EMBEDDING };
            let weight = self.parameters.base.get(id).weight.weight();
            let rows: Vec<u32> = (0..weight.dims()[0] as u32).collect();
            self.ops.embedding(&weight, &rows)?.to_dtype(DType::F32)?.to_device(&Device::Cpu)
        })
    }

    /// Makes tensors of the base trainable: those of the last `layers` blocks (of the first blocks
    /// if it is negative) and those with a name that matches a pattern. A matrix stored in bf16
    /// stays in bf16, and the optimizer updates it with stochastic rounding.
    ///
    /// # Errors
    /// [`EngineError::input`] if no tensor is selected or a pattern is invalid.
    pub fn unfreeze_selected(&mut self, freeze: &Freeze) -> Result<()> {
        let selected: BTreeMap<_, _> = unfrozen_tensors(&self.spec, freeze)?.into_iter().collect();
        self.read_tables(&|name| selected.contains_key(name))?;
        for parameter in self.parameters.base.parameters_mut() {
            if selected.contains_key(parameter.name()) {
                parameter.unfreeze_as_stored()?;
            }
        }
        Ok(())
    }

    /// Switches the adapter on or off. Without it the model computes the base, which is the
    /// reference of preference tuning. Passes that compute gradients always use the adapter.
    pub fn set_adapters(&mut self, on: bool) {
        self.adapters = on;
    }

    /// Returns [`Self::adapter_tensors`] in a form that applies to the base as it was loaded. LoRA
    /// pairs that were initialised from the base weight get twice the rank.
    pub(crate) fn plain_adapter_tensors(&self) -> Result<BTreeMap<String, Tensor>> {
        let mut tensors = self.adapter_tensors();
        for module in self.parameters.all().map(|id| self.parameters.weights().get(ModuleId(id))) {
            let (Some(AdapterLayer::Lora(lora)), Some(initial)) = (module.layer, module.removed)
            else {
                continue;
            };
            let pair = lora.for_original_base(initial)?;
            tensors.extend(pair.map(|(key, value)| (key.to_owned(), value)));
        }
        Ok(tensors)
    }

    /// Returns the attached adapter's tensors for the text model by their keys.
    pub(crate) fn adapter_tensors(&self) -> BTreeMap<String, Tensor> {
        self.parameters.text_trainables().map(|it| (it.name.clone(), it.value.clone())).collect()
    }
}
