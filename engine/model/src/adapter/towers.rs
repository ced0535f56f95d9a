//! The part of an adapter that text does not reach: tensors for vision and audio towers, their
//! projectors, and Qwen4's indexer. Passes with images apply those for vision. Training keeps the others
//! as they are, and merges add all to the base.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::{tensor, view};
use fleetune_spec::AdapterConfig;
use fleetune_spec::peft::tower::exact_expression;
use fleetune_spec::peft::{AdapterTargets, ModuleKind, Spelling, TargetError};
use fleetune_spec::recipe::{PeftType, TargetModules};

use super::file_layout::{Tensors, weight_of};
use super::keys::{PREFIX, TensorKind, key, layer_tensor};
use super::parts::{Parts, check};
use super::{Layer, LoraLayer};
use crate::{EngineError, Result};

/// Parts of a model that neither text nor images reach.
const IDLE_PARTS: [&str; 4] = ["audio_tower", "embed_audio", "indexer", "mtp"];

/// Tensors of an adapter for modules beside the text model, with the names and shapes of its file.
#[derive(Clone, Debug, Default)]
pub struct Towers(pub(super) Tensors);

impl Towers {
    /// Returns whether the adapter has only the text model.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the tensors for the vision tower and its projector.
    pub(super) fn for_images(&self) -> Self {
        let seeing = self.0.iter().filter(|(key, _)| !is_idle(key));
        Self(seeing.map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    /// Returns whether it has other tensors than [`Self::for_images`].
    pub(crate) fn has_idle_tensors(&self) -> bool {
        self.0.keys().any(|key| is_idle(key))
    }

    /// Returns the layers by module, for an adapter with this configuration. A convolution counts as a
    /// linear layer over its whole kernel.
    ///
    /// # Errors
    /// [`EngineError::input`] naming a module whose tensors are incomplete or of another rank.
    pub fn layers(&self, config: &AdapterConfig) -> Result<BTreeMap<String, Layer>> {
        let mut all =
            AdapterConfig { spelling: Spelling::Text, modules_to_save: None, ..config.clone() };
        let modules = adapted(&self.0);
        if modules.is_empty() {
            return Ok(BTreeMap::new());
        }
        all.select_only(modules.into_iter().map(str::to_owned).collect());
        let targets = AdapterTargets::of(&all).map_err(refused)?;
        let wrong = |name: &str, why: String| {
            EngineError::input(format!("adapter: `{}` {why}", name.escape_debug()))
        };
        let mut parts = BTreeMap::new();
        for (key, value) in &self.0 {
            let Some((module, half)) = layer_tensor(key) else { continue };
            let shape = targets.shape(module, ModuleKind::Linear).map_err(refused)?;
            let shape =
                shape.ok_or_else(|| EngineError::internal("a named module is no target"))?;
            let value = match (half, value.dims()) {
                (TensorKind::Magnitude, _) => reshaped(value, &[value.elem_count()])?,
                (TensorKind::A | TensorKind::B, [rows, rest @ ..]) if rest.len() > 1 => {
                    reshaped(value, &[*rows, rest.iter().product()])?
                }
                _ => value.clone(),
            };
            check(half, &value, shape, false).map_err(|why| wrong(key, why))?;
            parts.entry(module).or_insert_with(|| Parts::of(shape)).tensors.push((half, value));
        }
        let layer = |(module, parts): (&str, Parts)| {
            Ok((module.to_owned(), parts.layer(config).map_err(|why| wrong(module, why))?))
        };
        parts.into_iter().map(layer).collect()
    }

    /// Iterates over the tensors that replace those of the base: fully trained modules and biases.
    pub fn replacements(&self) -> impl Iterator<Item = (String, &Tensor)> {
        let whole = self.0.iter().filter(|(key, _)| layer_tensor(key).is_none());
        whole.map(|(key, value)| {
            (key.strip_prefix(PREFIX).unwrap_or(key).replace(".base_layer.", "."), value)
        })
    }

    /// Adds A and B of `layer` for `module`. They get the kernel that `module` has in `like`, if any.
    ///
    /// # Errors
    /// If their sizes do not fit that kernel.
    pub fn insert_pair(&mut self, module: &str, layer: &LoraLayer, like: &Self) -> Result<()> {
        let [a, b] = match layer.embedding {
            true => [TensorKind::EmbeddingA, TensorKind::EmbeddingB],
            false => [TensorKind::A, TensorKind::B],
        };
        for (key, value, own) in [(key(module, a), &layer.a, 1), (key(module, b), &layer.b, 2)] {
            let model = like.0.get(&key).unwrap_or(value).dims();
            let dims = value.dims().iter().take(own).chain(model.iter().skip(own));
            self.0.insert(key, reshaped(value, &dims.copied().collect::<Vec<_>>())?);
        }
        Ok(())
    }

    /// Makes PEFT create these tensors and those of `text`, which `config` selects, and no others.
    pub(super) fn include(&self, config: &mut AdapterConfig, text: &Tensors) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        let (targets, towers) = (AdapterTargets::of(config).map_err(refused)?, adapted(&self.0));
        let mut modules = Vec::new();
        for module in adapted(text) {
            if targets.parameter_shape(&weight_of(module)).map_err(refused)?.is_none() {
                modules.push(config.spelling.spell(module));
            }
        }
        modules.extend(towers.iter().map(|module| (*module).to_owned()));
        let expression = exact_expression(&modules);
        config.select_only(modules);
        if config.peft_type == PeftType::Lora && !adapted(&self.for_images().0).is_empty() {
            config.target_modules = TargetModules::Word(expression);
        }
        // A bias alone is trained because of `bias`.
        let names: Vec<_> = self.replacements().map(|(name, _)| name).collect();
        let owners = names.iter().filter_map(|name| name.rsplit_once('.'));
        let saved = owners.filter(|(module, own)| *own != "bias" && !towers.contains(module));
        let saved: BTreeSet<_> = saved.map(|(module, _)| module).collect();
        for module in &saved {
            if !module.match_indices('.').any(|(end, _)| saved.contains(&module[..end])) {
                config.modules_to_save.get_or_insert_default().push((*module).to_owned());
            }
        }
        Ok(())
    }
}

fn is_idle(key: &str) -> bool {
    key.split('.').any(|part| IDLE_PARTS.contains(&part))
}

/// Returns the modules that have a layer among `tensors`.
fn adapted(tensors: &Tensors) -> BTreeSet<&str> {
    tensors.keys().filter_map(|key| Some(layer_tensor(key)?.0)).collect()
}

fn reshaped(value: &Tensor, dims: &[usize]) -> Result<Tensor> {
    tensor(view(&value.contiguous()?)?.to_vec(), dims)
}

pub(super) fn refused(error: TargetError) -> EngineError {
    EngineError::input(format!("adapter: {error}"))
}
