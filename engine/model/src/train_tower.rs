//! Preparing the vision tower of a model for training on images.

#[cfg(test)]
mod tests;

use fleetune_spec::peft::tower::TowerTraining;
use fleetune_spec::vision::{TowerGraph, TowerPart, TowerParts};

use crate::adapter::Adapter;
use crate::adapter::tower_layers::TowerLayer;
use crate::{Model, Result};

/// Returns the parts of a tower in which `adapter` has layers. It needs shapes only.
///
/// # Errors
/// [`crate::EngineError::input`] naming a tensor that cannot be applied to images.
pub fn adapted_parts(adapter: &Adapter, graph: &TowerGraph) -> Result<TowerParts> {
    let layers = TowerLayer::all_of(adapter.towers(), adapter.config(), graph)?;
    let has = |part: TowerPart| layers.iter().any(|layer| graph.part_of(layer.id) == part);
    Ok(TowerParts { tower: has(TowerPart::Tower), projector: has(TowerPart::Projector) })
}

/// Returns whether `adapter` has tensors that neither text nor images reach, as for audio.
#[must_use]
pub fn has_idle_tensors(adapter: &Adapter) -> bool {
    adapter.towers().has_idle_tensors()
}

/// Loads the tower of `model` with the layers of its attached adapter. Adds the new pairs of `plan`,
/// drawn from `seed`, and makes the layers of its parts the last of [`Model::trainables`]. The model
/// must be on the device that trains it.
///
/// # Errors
/// As [`adapted_parts`]; also if the model has no tower, or the device fails.
pub fn train_tower(model: &mut Model, plan: &TowerTraining, seed: u64) -> Result<()> {
    let tower = model.tower()?;
    let adapter = &mut model.parameters.adapter.tower;
    if plan.parts.any() {
        return adapter.train(&*model.ops, &tower, plan, seed);
    }
    tower.weights(&*model.ops, Some(&*adapter)).map(drop)
}
