//! Adapter that is not attached to a model.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::{EMBEDDING_MODULE, HEAD_MODULE, KeyValues, Mixer};
use fleetune_spec::peft::text_name::TextName;
use fleetune_spec::peft::{AdapterLayout, AdapterShape, AdapterTargets, ModuleKind};
use fleetune_spec::{AdapterConfig, ModelSpec};

use super::file_layout::weight_of;
use super::token_rows::TokenRows;
use super::towers::{Towers, refused};
use super::{InputDivisors, Layer, LoraLayer, ScaleLayer, separate_experts};
use crate::{EMBEDDING, HEAD, ModelFingerprint, SCORE};
use crate::{EngineError, Result};

/// Modules that PEFT lists in `modules_to_save` of a sequence classifier. A base has none of them.
pub const SCORE_MODULES: [&str; 3] = ["pre_classifier", "classifier", "score"];

/// Configuration of an adapter and the tensors of each adapted module.
#[derive(Clone, Debug)]
pub struct Adapter {
    config: AdapterConfig,
    /// Layers by module name, such as `model.layers.0.self_attn.q_proj`.
    layers: BTreeMap<String, Layer>,
    /// Fully trained tensors by the base's names, such as `lm_head.weight`; `None` in a new
    /// adapter, which starts with those of the base.
    pub(super) saved_modules: Option<BTreeMap<String, Tensor>>,
    /// Frozen embedding and head of the base, by the base's names. PEFT saves them if the
    /// vocabulary of the base was resized, because the base's own files lack the new rows.
    tables: BTreeMap<String, Tensor>,
    /// Identity of the model it was trained on, if known.
    base: Option<ModelFingerprint>,
    /// Folder that it was read from, if any.
    pub(super) folder: Option<PathBuf>,
    /// Class of transformers that its file names for the base, if any.
    pub(super) base_class: Option<String>,
    /// Name that its file has for the text part of the base.
    pub(super) text_name: TextName,
    /// Trained rows by the module of their table, until [`Self::expand_token_rows`].
    pub(super) token_rows: BTreeMap<&'static str, TokenRows>,
    /// Divisors of the inputs of its layers on its base.
    pub(super) input_divisors: InputDivisors,
    towers: Towers,
}

/// Parts of an [`Adapter`].
pub(crate) struct AdapterParts {
    pub(crate) config: AdapterConfig,
    pub(crate) layers: BTreeMap<String, Layer>,
    pub(crate) saved_modules: Option<BTreeMap<String, Tensor>>,
    pub(crate) tables: BTreeMap<String, Tensor>,
    pub(crate) towers: Towers,
}

impl Layer {
    /// Returns the number of outputs and inputs of the module, as far as the tensors determine
    /// them. The outputs are those of all experts.
    ///
    /// # Errors
    /// If a tensor is no matrix.
    pub fn features(&self) -> Result<(Option<usize>, Option<usize>)> {
        Ok(match self {
            Self::Lora(LoraLayer { a, b, .. }) => (Some(b.dim(0)?), Some(a.dim(1)?)),
            Self::Scale(ScaleLayer { scale, feedforward: false }) => (Some(scale.dim(0)?), None),
            Self::Scale(ScaleLayer { scale, feedforward: true }) => (None, Some(scale.dim(1)?)),
        })
    }
}

impl Adapter {
    /// Creates an adapter from parts that the caller has checked.
    pub fn of(
        config: AdapterConfig,
        layers: BTreeMap<String, Layer>,
        saved_modules: Option<BTreeMap<String, Tensor>>,
    ) -> Self {
        Self {
            config,
            layers,
            saved_modules,
            tables: BTreeMap::new(),
            base: None,
            folder: None,
            base_class: None,
            text_name: TextName::Usual,
            token_rows: BTreeMap::new(),
            input_divisors: InputDivisors::default(),
            towers: Towers::default(),
        }
    }

    /// Sets the tensors for modules beside the text model.
    #[must_use]
    pub fn with_towers(mut self, towers: Towers) -> Self {
        self.towers = towers;
        self
    }

    /// Returns the tensors for modules beside the text model.
    #[must_use]
    pub fn towers(&self) -> &Towers {
        &self.towers
    }

    /// Makes PEFT load the base with the class that it uses for `other`.
    #[must_use]
    pub fn with_base_class_of(mut self, other: &Self) -> Self {
        self.base_class.clone_from(&other.base_class);
        self.text_name = other.text_name;
        self
    }

    /// Takes over what the files of `parts`, which it combines, say of the inputs of their layers.
    #[must_use]
    pub fn with_input_divisors_of(mut self, parts: &[Self]) -> Self {
        self.input_divisors.0.extend(parts.iter().flat_map(|it| it.input_divisors.0.clone()));
        self
    }

    /// Returns the name of the weight of `module` if `target_parameters` selects it.
    ///
    /// # Errors
    /// If a pattern of the configuration is invalid.
    pub fn parameter_of(&self, module: &str) -> Result<Option<String>> {
        if self.config.target_parameters.is_none() {
            return Ok(None);
        }
        let (weight, targets) = (weight_of(module), AdapterTargets::of(&self.config));
        Ok(targets.and_then(|it| it.parameter_shape(&weight)).map_err(refused)?.map(|_| weight))
    }

    /// Returns whether it has rows of PEFT's `trainable_token_indices` that are not expanded yet.
    #[must_use]
    pub fn has_token_rows(&self) -> bool {
        !self.token_rows.is_empty()
    }

    /// Expands trained rows of tokens into whole tables of `modules_to_save`. `read` returns the embedding
    /// or the head of `base` by the name of its weight, in f32.
    ///
    /// # Errors
    /// [`EngineError::input`] if the rows do not fit their table; errors of `read`.
    pub fn expand_token_rows(
        &mut self,
        base: &ModelSpec,
        read: impl Fn(&str) -> Result<Tensor>,
    ) -> Result<()> {
        let all = std::mem::take(&mut self.token_rows);
        for (module, name) in [(EMBEDDING_MODULE, EMBEDDING), (HEAD_MODULE, HEAD)] {
            let shared = all.get(EMBEDDING_MODULE).filter(|_| base.tie_word_embeddings);
            let Some(rows) = all.get(module).or(shared) else { continue };
            let saved = self.saved_modules.get_or_insert_default();
            let own = saved.remove(name).or_else(|| self.tables.remove(name));
            let table = match (own, saved.get(EMBEDDING).filter(|_| !all.contains_key(module))) {
                (Some(own), _) => own,
                (None, Some(embedding)) => embedding.clone(),
                (None, None) => read(name)?,
            };
            saved.insert(name.to_owned(), rows.written_into(name, &table)?);
            if !self.config.saves_module(module) {
                let spelled = self.config.spelling.spell(module);
                self.config.modules_to_save.get_or_insert_default().push(spelled);
            }
            self.config.ensure_weight_tying = false;
        }
        Ok(())
    }

    /// Sets the frozen embedding and head of the base.
    #[must_use]
    pub fn with_tables(mut self, tables: BTreeMap<String, Tensor>) -> Self {
        self.tables = tables;
        self
    }

    /// Sets the identity of the base.
    #[must_use]
    pub fn with_base(mut self, base: Option<ModelFingerprint>) -> Self {
        self.base = base;
        self
    }

    /// Returns the identity of the model it was trained on; `None` for adapters not made by
    /// Fleetune.
    #[must_use]
    pub fn base(&self) -> Option<&ModelFingerprint> {
        self.base.as_ref()
    }

    /// Returns the configuration.
    #[must_use]
    pub fn config(&self) -> &AdapterConfig {
        &self.config
    }

    /// Sets the dropout probability of inputs during training.
    #[must_use]
    pub fn with_dropout(mut self, p: f64) -> Self {
        self.config.lora_dropout = p;
        self
    }

    /// Returns the layer of `module`, such as `model.layers.0.self_attn.q_proj`.
    #[must_use]
    pub fn layer(&self, module: &str) -> Option<&Layer> {
        self.layers.get(module)
    }

    /// Iterates over adapted modules and their layers.
    pub fn layers(&self) -> impl Iterator<Item = (&str, &Layer)> {
        self.layers.iter().map(|(module, layer)| (module.as_str(), layer))
    }

    /// Iterates over tensors that replace those of the base, by its names: fully trained modules
    /// and biases.
    pub fn saved_modules(&self) -> impl Iterator<Item = (&str, &Tensor)> {
        self.saved_modules.iter().flatten().map(|(name, tensor)| (name.as_str(), tensor))
    }

    /// Returns the frozen embedding and head of the base, by its names.
    pub fn tables(&self) -> &BTreeMap<String, Tensor> {
        &self.tables
    }

    /// Returns the rows that embedding and head had in the training of this adapter, each if it has
    /// tensors of that table.
    ///
    /// # Errors
    /// [`EngineError::input`] if the sizes of one table differ, or the head is the longer one.
    pub fn table_rows(&self) -> Result<[Option<usize>; 2]> {
        let rows_of = |table: &str| {
            let whole = self.saved_modules.iter().flatten().chain(&self.tables);
            let whole = whole.filter(|(name, _)| *name == table).map(|(_, it)| it.dims().first());
            let adapted = self.layers.iter().map(|(module, layer)| match layer {
                Layer::Lora(LoraLayer { a, embedding: true, .. }) if table == EMBEDDING => {
                    a.dims().get(1)
                }
                Layer::Lora(LoraLayer { b, .. }) if table == HEAD && is_head(module) => {
                    b.dims().first()
                }
                _ => None,
            });
            only_size(whole.chain(adapted).flatten().copied())
        };
        match [rows_of(EMBEDDING)?, rows_of(HEAD)?] {
            [Some(embedding), Some(head)] if head > embedding => {
                Err(several_vocabularies(&[embedding, head]))
            }
            rows => Ok(rows),
        }
    }

    /// Returns the size of the vocabulary that the adapter was trained with on `base`.
    ///
    /// # Errors
    /// [`EngineError::input`] if its embedding and its head give different sizes.
    pub fn vocabulary_on(&self, base: &ModelSpec) -> Result<usize> {
        let [embedding, head] = self.table_rows()?;
        // A base's own head that is shorter than its embedding does not tell the size.
        let head = head.filter(|rows| Some(*rows) != base.features.head_rows);
        Ok(only_size(embedding.into_iter().chain(head))?.unwrap_or(base.vocab_size))
    }

    /// Returns the configuration `base` with the vocabulary that the adapter was trained with. If
    /// the base has the same vocabulary, drops the adapter's copies of embedding and head. Also resolves the
    /// adapter's configuration and layers for `base`.
    ///
    /// # Errors
    /// [`EngineError::input`] if the vocabulary differs and the adapter lacks an embedding or head
    /// of that size.
    pub fn resize(&mut self, base: &ModelSpec) -> Result<ModelSpec> {
        self.resolve(base)?;
        let vocab_size = self.vocabulary_on(base)?;
        if vocab_size == base.vocab_size {
            self.tables.clear();
            return Ok(base.clone());
        }
        let tied = base.tie_word_embeddings && !self.changes_tables();
        let needed = if tied { &[EMBEDDING][..] } else { &[EMBEDDING, HEAD] };
        let has = |name: &str| {
            self.tables.contains_key(name) || self.saved_modules().any(|(whole, _)| whole == name)
        };
        match needed.iter().find(|name| !has(name)) {
            None => Ok(ModelSpec { vocab_size, ..base.clone() }),
            Some(name) => Err(EngineError::input(format!(
                "adapter: it was trained with a vocabulary of {vocab_size} tokens, the model's has {}, and it holds no \
                 `{name}` of that size; was it trained on another base? If the vocabulary was resized, resize the base \
                 the same way, save it, and use that",
                base.vocab_size
            ))),
        }
    }

    /// Resolves the configuration, and converts layers of modules that older versions of transformers had.
    fn resolve(&mut self, base: &ModelSpec) -> Result<()> {
        self.config = self.config.resolved(base).map_err(refused)?;
        if let Some(saved) = &self.saved_modules {
            self.config.spell_out_saved_modules(base, |it| saved.contains_key(&weight_of(it)));
        }
        if let (Some(experts), Some(_)) = (&base.features.experts, &self.config.target_parameters) {
            separate_experts::stack(&mut self.layers, experts.count)?;
        }
        // Gemma 4 had unused projections in the blocks that reuse keys and values.
        for block in 0..base.num_hidden_layers {
            if let Some(Mixer::Attention(layer)) = base.block(block).mixer
                && matches!(layer.keys, KeyValues::Reused(_))
            {
                for name in ["k_proj", "v_proj"] {
                    self.layers.remove(&format!("model.layers.{block}.self_attn.{name}"));
                }
            }
        }
        Ok(())
    }

    /// Returns whether the adapter changes the embedding or the head.
    pub fn changes_tables(&self) -> bool {
        let module =
            |name: &str| name.strip_suffix(".weight").is_some_and(|m| self.layer(m).is_some());
        [EMBEDDING, HEAD]
            .into_iter()
            .any(|name| module(name) || self.saved_modules().any(|(whole, _)| whole == name))
    }

    /// Removes and returns the tensor `name` of a module that the base lacks, and removes the
    /// module from the configuration.
    pub fn take_saved_module(&mut self, name: &str, module: &str) -> Option<Tensor> {
        if let Some(modules) = &mut self.config.modules_to_save {
            modules.retain(|other| other != module);
        }
        self.saved_modules.as_mut()?.remove(name)
    }

    /// Removes and returns the weight of a reward model's score, `[1, H]`.
    pub fn take_score(&mut self) -> Option<Tensor> {
        let [_, classifier, score] =
            SCORE_MODULES.map(|module| self.take_saved_module(&weight_of(module), module));
        classifier.or(score)
    }

    pub(crate) fn into_parts(self) -> AdapterParts {
        let Self { config, layers, saved_modules, tables, towers, .. } = self;
        AdapterParts { config, layers, saved_modules, tables, towers }
    }

    /// Checks that a model with this configuration has all adapted modules in the sizes of this
    /// adapter, and that all modules selected by the adapter's configuration have tensors.
    ///
    /// # Errors
    /// [`EngineError::input`] naming the module.
    pub fn check_compatible(&self, spec: &ModelSpec) -> Result<AdapterLayout> {
        let wrong = |why: String| Err(EngineError::input(format!("adapter: {why}")));
        if self.saved_modules().any(|(name, _)| name == SCORE) {
            let why =
                "it is a reward model, which scores texts and writes none; name another adapter";
            return wrong(why.into());
        }
        if self.config.ensure_weight_tying && spec.tie_word_embeddings && self.changes_tables() {
            return wrong(
                "`ensure_weight_tying` is true, but embedding and head do not both have tensors; save it again with PEFT"
                    .into(),
            );
        }
        let layout = match self.config.layout(spec) {
            Ok(layout) => layout,
            Err(error) => return wrong(format!("{error}; was it trained on another base?")),
        };
        for module in &layout.modules {
            let name = &module.name;
            let Some(layer) = self.layer(name) else {
                return wrong(format!(
                    "target_modules asks for `{name}`, which has no tensors; was it trained on another base?"
                ));
            };
            let (out, inp) = layer.features()?;
            let outputs = module.experts * module.out_features;
            let (out, inp) = (out.unwrap_or(outputs), inp.unwrap_or(module.in_features));
            let embedding = matches!(layer, Layer::Lora(LoraLayer { embedding: true, .. }));
            if (out, inp) != (outputs, module.in_features)
                || embedding != (module.kind == ModuleKind::Embedding)
            {
                return wrong(format!(
                    "`{name}` is {inp} → {out}, the model's is {} → {}; was it trained on another base?",
                    module.in_features, outputs
                ));
            }
            if let (Layer::Lora(LoraLayer { a, .. }), AdapterShape::Lora { r, .. }) =
                (layer, module.shape)
                && a.dim(0)? != module.experts * r
            {
                return wrong(format!(
                    "`{name}` is of rank {}, its configuration says {r}",
                    a.dim(0)? / module.experts
                ));
            }
        }
        let known = |name: &str| layout.modules.iter().any(|module| module.name == name);
        match self.layers.keys().find(|name| !known(name)) {
            None => Ok(layout),
            Some(module) => wrong(format!(
                "the model has no module `{}` for it; was it trained on another base?",
                module.escape_debug()
            )),
        }
    }
}

fn is_head(module: &str) -> bool {
    HEAD.strip_suffix(".weight") == Some(module)
}

/// Returns the one size of a vocabulary that `sizes` have, if they have any.
fn only_size(sizes: impl Iterator<Item = usize>) -> Result<Option<usize>> {
    match Vec::from_iter(sizes.collect::<BTreeSet<_>>())[..] {
        [] => Ok(None),
        [rows] => Ok(Some(rows)),
        ref several => Err(several_vocabularies(several)),
    }
}

fn several_vocabularies(sizes: &[usize]) -> EngineError {
    EngineError::input(format!(
        "adapter: its tensors of embedding and head are of vocabularies of {} tokens, expected one",
        Vec::from_iter(sizes.iter().map(usize::to_string)).join(" and ")
    ))
}
