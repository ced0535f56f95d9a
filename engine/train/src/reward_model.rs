//! Reward models, for rollouts and evaluations.

use std::path::Path;

use fleetune_model::adapter;
use fleetune_model::{AdapterSlot, Model};

use crate::{EngineError, Result};

/// transformers' name of the layer that replaces the head in a reward model.
pub(crate) const SCORE: &str = "score";

/// Loads the adapter in `folder`, which `task: reward` trained on the model at `base`.
pub(crate) fn reward_model(model: &Model, folder: &Path, base: &Path) -> Result<AdapterSlot> {
    let refuse = |why: &str| {
        Err(EngineError::input(format!(
            "reward model {}: {why}; train an adapter with `task: reward` on the base of this run",
            folder.display()
        )))
    };
    let mut adapter = adapter::load(folder)?;
    let Some(score) = adapter.take_score() else { return refuse("it has no `score`") };
    if let Some(mismatch) = adapter.base_mismatch_warning(base)? {
        return refuse(&mismatch);
    }
    AdapterSlot::new(model, adapter)?.with_score(model, Some(score), 0)
}
