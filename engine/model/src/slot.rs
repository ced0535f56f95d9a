//! Further adapters on the base of a model, which take the place of its own for a pass.

use fleetune_compute::tensor::Tensor;

use crate::adapter::Adapter;
use crate::adapter::set::{AdapterLayer, AdapterSet};
use crate::trainable::{Parameter, Trainable};
use crate::{Model, Result};

/// Adapter on the device of a model, such as a reference, a reward model or a value model.
#[derive(Debug)]
pub struct AdapterSlot(AdapterSet);

impl AdapterSlot {
    /// Creates a slot with which `model` computes its base.
    #[must_use]
    pub fn empty(model: &Model) -> Self {
        Self(AdapterSet::empty(model.head.0))
    }

    /// Prepares `adapter` for `model`, whose base must be as it was loaded.
    ///
    /// # Errors
    /// [`crate::EngineError::input`] if the adapter does not fit the model; also if the device fails or
    /// is out of memory.
    pub fn new(model: &Model, adapter: Adapter) -> Result<Self> {
        let mut set = model.detached(adapter)?;
        set.move_to_device(&*model.ops)?;
        Ok(Self(set))
    }

    /// Adds a score as [`Model::add_score_head`] does.
    ///
    /// # Errors
    /// If `weight` has another shape than `[1, H]`, or the device fails.
    pub fn with_score(mut self, model: &Model, weight: Option<Tensor>, seed: u64) -> Result<Self> {
        let mut score = Trainable::new("score.weight", model.score_weight(weight, seed)?);
        score.move_to_device(&*model.ops)?;
        self.0.score = Some(score);
        Ok(self)
    }

    /// Iterates over its tensors in a fixed order.
    pub fn trainables_mut(&mut self) -> impl Iterator<Item = &mut Trainable> {
        let each = self.0.modules.iter_mut().flat_map(|module| {
            let whole = module.weight.iter_mut().chain(&mut module.bias);
            let layer = module.layer.iter_mut().flat_map(AdapterLayer::trainables_mut);
            whole.filter_map(Parameter::trained_mut).chain(layer)
        });
        each.chain(&mut self.0.score)
    }
}

impl Model {
    /// Calls `work` with the adapter of `slot` in place of the model's own. Gradients go to `slot`.
    pub fn with_slot<T>(&mut self, slot: &mut AdapterSlot, work: impl FnOnce(&mut Self) -> T) -> T {
        std::mem::swap(&mut self.parameters.adapter, &mut slot.0);
        let result = work(self);
        std::mem::swap(&mut self.parameters.adapter, &mut slot.0);
        result
    }
}
