//! Adapters that apply to a loaded base without changing it, so that many can share it.

use std::sync::atomic::{AtomicU64, Ordering};

use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::{DType, Device, Tensor};
use fleetune_spec::ModelSpec;

use crate::adapter::set::AdapterSet;
use crate::adapter::tower::TowerAdapter;
use crate::adapter::tower_layers::TowerLayer;
use crate::adapter::{Adapter, AdapterParts, Layer};
use crate::base::{InitialLora, ModuleId};
use crate::parameters::Weights;
use crate::score::check_score;
use crate::terms::{Terms, bytes};
use crate::weights::source::HEAD;
use crate::weights::stored::Stored;
use crate::{EngineError, Model, Result};

/// An adapter that is ready for decoding, on the device of its base. Passes only read it.
#[derive(Debug)]
pub struct ResidentAdapter {
    /// Unique in the process, so that cached keys are found only by the adapter that computed them.
    pub(crate) id: u64,
    pub(crate) terms: Terms,
    pub(crate) tower: TowerAdapter,
    /// Weight of a reward model's score, on the host.
    pub(crate) score: Option<Vec<f32>>,
    vocab_size: usize,
    head_rows: usize,
}

impl ResidentAdapter {
    /// Prepares `adapter` for `model`. It may run on any thread while the model decodes.
    ///
    /// # Errors
    /// [`EngineError::input`] if the adapter does not fit the model or is a reward model; also if the
    /// device fails or is out of memory.
    pub fn new(model: &Model, adapter: Adapter) -> Result<Self> {
        Self::of(model, &model.detached(adapter)?)
    }

    /// Prepares `adapter` as [`Self::new`] does, and also takes that of a reward model.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn with_any_head(model: &Model, mut adapter: Adapter) -> Result<Self> {
        let Some(score) = adapter.take_score() else { return Self::new(model, adapter) };
        check_score(&score, model.spec())?;
        Ok(Self { score: Some(on_host(&score)?), ..Self::new(model, adapter)? })
    }

    /// Returns whether it scores texts, with its own head or that of its base.
    #[must_use]
    pub fn has_score_head(&self) -> bool {
        self.score.is_some()
    }

    /// Prepares the present values of `set`.
    pub(crate) fn of(model: &Model, set: &AdapterSet) -> Result<Self> {
        static CREATED: AtomicU64 = AtomicU64::new(0);
        let base = &model.parameters.base;
        let reduced = base.modules.iter().any(|module| module.removed.is_some());
        if reduced && !std::ptr::eq(set, &model.parameters.adapter) {
            return Err(EngineError::internal("the base was changed for its attached adapter"));
        }
        let vocab_size = Weights { base, adapter: Some(set) }.vocab_size();
        Ok(Self {
            id: CREATED.fetch_add(1, Ordering::Relaxed),
            terms: Terms::of(model.ops.as_ref(), base, set)?,
            tower: set.tower.snapshot()?,
            score: model
                .parameters
                .adapter
                .score
                .as_ref()
                .map(|it| on_host(&it.value))
                .transpose()?,
            vocab_size,
            head_rows: ModelSpec { vocab_size, ..model.spec().clone() }.head_rows(),
        })
    }

    /// Returns an upper bound of [`Self::bytes`] before `adapter` is prepared.
    #[must_use]
    pub fn bytes_of(model: &Model, adapter: &Adapter) -> u64 {
        let storage = model.ops.decoding().storage();
        let pairs = if adapter.config().init_lora_weights.changes_base() { 2 } else { 1 };
        let (spec, modules) = (model.spec(), &model.graph.modules);
        let layer = |(module, layer): (&str, &Layer)| {
            let has_bias = modules.iter().any(|it| it.bias && it.name == module);
            match layer {
                Layer::Scale(layer) => {
                    let outputs = if layer.feedforward { spec.hidden_size } else { 0 };
                    let bias = layer.scale.elem_count().max(outputs) * usize::from(has_bias);
                    bytes(&layer.scale, DType::F32) + 4 * bias as u64
                }
                Layer::Lora(lora) => {
                    let is_stacked = module.contains(".experts.");
                    // Stacking the pairs of single experts pads B with as many zeros.
                    let is_single = is_stacked && lora.a.dims()[0] == lora.b.dims()[1];
                    let pairs = if is_single { 2 } else { pairs };
                    let dtype = if lora.embedding || is_stacked { DType::F32 } else { storage };
                    let vectors = u64::from(adapter.config().use_dora)
                        + u64::from(has_bias && !is_stacked || lora.bias.is_some());
                    pairs * (bytes(&lora.a, dtype) + bytes(&lora.b, dtype))
                        + 4 * vectors * lora.b.dims()[0] as u64
                }
            }
        };
        let saved = adapter.saved_modules().map(|(_, tensor)| bytes(tensor, DType::F32));
        // One table serves as the embedding and as the head of a tied model.
        let uses = if adapter.tables().contains_key(HEAD) { 1 } else { 2 };
        let tables = adapter.tables().values().filter(|table| table.dims()[0] != spec.vocab_size);
        let tables = tables.map(|table| uses * bytes(table, DType::F32));
        // Trained rows become an embedding and a head at most.
        let rows = adapter.saved_modules().filter_map(|(_, it)| it.dims().first().copied());
        let table = 4 * (rows.fold(spec.vocab_size, usize::max) * spec.hidden_size) as u64;
        let expanded = adapter.has_token_rows().then_some(2 * table);
        let text = adapter.layers().map(layer).chain(saved).chain(tables).chain(expanded);
        text.sum::<u64>() + TowerLayer::bytes_of(adapter.towers())
    }

    /// Returns the memory that it takes on the device. That includes its layers for a vision tower, which
    /// arrive there with the first image.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.terms.bytes() + self.tower.bytes()
    }

    /// Returns the size of its vocabulary, which is the base's unless tokens were added.
    #[must_use]
    pub fn vocab_size(&self) -> usize {
        self.vocab_size
    }

    /// Returns [`ModelSpec::head_rows`] with this adapter.
    #[must_use]
    pub fn head_rows(&self) -> usize {
        self.head_rows
    }
}

fn on_host(weight: &Tensor) -> Result<Vec<f32>> {
    weight.to_device(&Device::Cpu)?.to_dtype(DType::F32)?.flatten_all()?.to_vec1()
}

impl Model {
    /// Prepares the adapter that is attached, which may be empty or switched off.
    pub(crate) fn attached(&self) -> Result<ResidentAdapter> {
        ResidentAdapter::of(self, self.active().adapter.unwrap_or(&AdapterSet::empty(self.head.0)))
    }

    /// Returns the tensors of `adapter` by module, on the CPU, and leaves the model as it is.
    pub(crate) fn detached(&self, mut adapter: Adapter) -> Result<AdapterSet> {
        let base = &self.parameters.base;
        self.expand_token_rows(&mut adapter)?;
        adapter.fit(&self.spec)?;
        let mut parts = adapter.into_parts();
        if parts.config.init_lora_weights.changes_base() {
            self.add_initial_pairs(&mut parts)?;
        }
        AdapterSet::new(self.ops.as_ref(), (base, self.head.0), parts)
    }

    /// Turns the layers of PiSSA or OLoRA, which expect a reduced base, into LoRA of twice the rank.
    fn add_initial_pairs(&self, parts: &mut AdapterParts) -> Result<()> {
        for id in (1..=self.head.0.0).map(ModuleId) {
            let module = self.parameters.base.get(id);
            let name = if id == self.head.0 { "lm_head" } else { module.name() };
            let Some(Layer::Lora(layer)) = parts.layers.get_mut(name) else { continue };
            module.fetch()?;
            let weight = match &*module.weight.weight() {
                Weight::Quantized(matrix) if Stored::matrix(matrix).is_none() => {
                    return Err(InitialLora::needs_exact_weight(name));
                }
                weight => {
                    let rows: Vec<u32> = (0..weight.dims()[0] as u32).collect();
                    self.ops.embedding(weight, &rows)?.to_device(&Device::Cpu)?
                }
            };
            let initial = InitialLora::of(parts.config.init_lora_weights, &weight, layer)?;
            [layer.a, layer.b] = initial.joined_with(&layer.a, &layer.b)?;
        }
        Ok(())
    }
}
