//! An adapter's layers in the vision tower and its projector.

use std::sync::{Arc, OnceLock};

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::Device;
use fleetune_spec::AdapterConfig;
use fleetune_spec::peft::tower::TowerTraining;
use fleetune_spec::vision::TowerParts;

use super::parameters::{Parameters, Weights};
use super::{AdapterLayer, AdapterSet};
use crate::adapter::Towers;
use crate::adapter::init::tower_layers;
use crate::adapter::keys::layer_tensor;
use crate::adapter::lora::Lora;
use crate::adapter::tower_layers::TowerLayer;
use crate::base::ModuleId;
use crate::frozen_tower::Tower;
use crate::trainable::Trainable;
use crate::{EngineError, Result};

/// All that an adapter has beside the text model. Its tensors stay on the host until an image arrives,
/// and only then are they checked.
#[derive(Debug, Default)]
pub(crate) struct TowerAdapter {
    /// Tensors that do not train, with those for audio.
    stored: Towers,
    config: Arc<AdapterConfig>,
    /// The tower with the layers of `stored`, on its device. Snapshots share it.
    applied: Arc<OnceLock<Parameters>>,
    /// Takes the place of `applied` once layers train.
    training: Option<Box<Training>>,
}

#[derive(Debug)]
struct Training {
    /// The tower with all layers, also those of frozen parts.
    parameters: Parameters,
    parts: TowerParts,
    /// Whether the layer of each module trains, by [`ModuleId`].
    trains: Vec<bool>,
}

impl TowerAdapter {
    pub(super) fn new(stored: Towers, config: AdapterConfig) -> Self {
        Self { stored, config: Arc::new(config), ..Self::default() }
    }

    /// Adds the new pairs of `plan`, drawn from `seed`, and makes the layers of its parts trainable.
    /// `ops` has the device of `tower`, which the adapter cannot leave any more.
    pub(crate) fn train(
        &mut self,
        ops: &dyn Backend,
        tower: &Tower,
        plan: &TowerTraining,
        seed: u64,
    ) -> Result<()> {
        let mut layers = TowerLayer::all_of(&self.stored, &self.config, &tower.graph)?;
        layers.extend(tower_layers(&self.config, &plan.new_pairs, seed)?);
        let mut trains = vec![false; tower.base.modules.len()];
        for TowerLayer { id, name, .. } in &layers {
            if plan.parts.has(tower.graph.part_of(*id)) {
                trains[id.0] = true;
                let is_own = |key: &str| layer_tensor(key).is_some_and(|it| it.0 == name.as_str());
                self.stored.0.retain(|key, _| !is_own(key));
            }
        }
        let parameters = tower.with_layers(ops, &self.config, layers)?;
        self.applied = Arc::default();
        self.training = Some(Box::new(Training { parameters, parts: plan.parts, trains }));
        Ok(())
    }

    pub(crate) fn trained_parts(&self) -> TowerParts {
        self.training.as_ref().map(|training| training.parts).unwrap_or_default()
    }

    /// Returns the tower with all layers, if some train.
    pub(crate) fn trained(&self) -> Option<&Parameters> {
        self.training.as_ref().map(|training| &training.parameters)
    }

    pub(crate) fn trained_mut(&mut self) -> Option<&mut Parameters> {
        self.training.as_mut().map(|training| &mut training.parameters)
    }

    /// Iterates over the tensors of the parts that train, in the order of their modules.
    pub(crate) fn trainables(&self) -> impl Iterator<Item = &Trainable> {
        let modules = self
            .training
            .iter()
            .flat_map(|it| it.parameters.adapter.modules.iter().zip(&it.trains));
        let layers = modules.filter(|(_, trains)| **trains).flat_map(|(module, _)| &module.layer);
        layers.flat_map(AdapterLayer::trainables)
    }

    /// Iterates mutably over [`Self::trainables`].
    pub(crate) fn trainables_mut(&mut self) -> impl Iterator<Item = &mut Trainable> {
        self.tensors_mut(true)
    }

    /// Frees the gradients that the layers of a frozen part got on the way to a trained one.
    pub(crate) fn end_backward(&mut self) {
        self.tensors_mut(false).for_each(Trainable::clear);
    }

    fn tensors_mut(&mut self, are_trained: bool) -> impl Iterator<Item = &mut Trainable> {
        let modules = self.training.as_deref_mut().into_iter().flat_map(|training| {
            training.parameters.adapter.modules.iter_mut().zip(&training.trains)
        });
        let chosen = modules.filter(move |(_, trains)| **trains == are_trained);
        chosen.flat_map(|(module, _)| &mut module.layer).flat_map(AdapterLayer::trainables_mut)
    }

    /// Returns all tensors by their keys in a file. Those that train share their memory.
    pub(crate) fn tensors(&self) -> Towers {
        let mut all = self.stored.clone();
        all.0.extend(self.trainables().map(|it| (it.name.clone(), it.value.clone())));
        all
    }

    /// Returns an adapter with the present values, which training does not change.
    pub(crate) fn snapshot(&self) -> Result<Self> {
        let mut stored = self.stored.clone();
        for Trainable { name, value, .. } in self.trainables() {
            stored.0.insert(name.clone(), value.to_device(&Device::Cpu)?.copy()?);
        }
        let applied = if self.training.is_some() { Arc::default() } else { self.applied.clone() };
        Ok(Self { stored, config: self.config.clone(), applied, training: None })
    }

    /// Returns the memory that its frozen layers take on the device once an image has arrived.
    pub(crate) fn bytes(&self) -> u64 {
        TowerLayer::bytes_of(&self.stored)
    }

    /// Frees what it has on the device, before its model moves to another.
    pub(super) fn leave_device(&mut self) -> Result<()> {
        if self.training.is_some() {
            return Err(EngineError::internal("a tower that trains cannot change its device"));
        }
        self.applied = Arc::default();
        Ok(())
    }
}

impl Tower {
    /// Returns the tower with the layers of `adapter`. `ops` has the tower's device.
    ///
    /// # Errors
    /// [`EngineError::input`] naming a tensor of the adapter that cannot be applied.
    pub(crate) fn weights<'a>(
        &'a self,
        ops: &dyn Backend,
        adapter: Option<&'a TowerAdapter>,
    ) -> Result<Weights<'a>> {
        let alone = Weights { base: &self.base, adapter: None };
        let Some(adapter) = adapter else { return Ok(alone) };
        if let Some(parameters) = adapter.trained().or(adapter.applied.get()) {
            return Ok(parameters.weights());
        }
        let layers = TowerLayer::all_of(&adapter.stored, &adapter.config, &self.graph)?;
        if layers.is_empty() {
            return Ok(alone);
        }
        let parameters = self.with_layers(ops, &adapter.config, layers)?;
        Ok(adapter.applied.get_or_init(|| parameters).weights())
    }

    fn with_layers(
        &self,
        ops: &dyn Backend,
        config: &AdapterConfig,
        layers: Vec<TowerLayer>,
    ) -> Result<Parameters> {
        let mut adapter = AdapterSet::empty(ModuleId(self.base.modules.len() - 1));
        for TowerLayer { id, name, pair } in layers {
            fleetune_compute::memory::check()?;
            let lora = Lora::new(ops, self.base.get(id), &name, pair, config, id.0 as u64)?;
            adapter.modules[id.0].layer = Some(AdapterLayer::Lora(Box::new(lora)));
        }
        adapter.move_to_device(ops)?;
        Ok(Parameters { base: self.base.shared(), adapter })
    }
}
