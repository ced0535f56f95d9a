//! Reward models, for rollouts and evaluations.

use std::path::{Path, PathBuf};

use fleetune_compute::tensor::Tensor;
use fleetune_model::adapter::Adapter;
use fleetune_model::{AdapterSlot, Model, check_score};
use fleetune_shared::recipe::Online;

use crate::adapter_source::{AdapterSource, LoadedBase};
use crate::{EngineError, Result};

/// transformers' name of the layer that replaces the head in a reward model.
pub(crate) const SCORE: &str = "score";

/// Loads the adapter in `folder`, which `task: reward` trained on the model at `base`.
pub(crate) fn reward_model(model: &Model, folder: &Path, base: &Path) -> Result<AdapterSlot> {
    let (adapter, score) = scoring_adapter(&LoadedBase { model, path: base }, folder)?;
    AdapterSlot::new(model, adapter)?.with_score(model, Some(score), 0)
}

/// Checks that there is a folder for each reward model of a recipe.
pub(crate) fn check_folders(folders: &[PathBuf], online: &Online) -> Result<()> {
    let (found, expected) = (folders.len(), online.reward_models().count());
    if found == expected {
        return Ok(());
    }
    Err(EngineError::input(format!(
        "`rewards`: the order has the folders of {found} reward models, and its recipe names {expected}"
    )))
}

/// Returns the adapter in `folder` and its score, if they fit `base`.
pub(crate) fn scoring_adapter(
    base: &dyn AdapterSource,
    folder: &Path,
) -> Result<(Adapter, Tensor)> {
    let refuse = |why: &str| {
        Err(EngineError::input(format!(
            "reward model {}: {why}; train an adapter with `task: reward` on the base of this run",
            folder.display()
        )))
    };
    let mut adapter = base.load(folder)?;
    let Some(score) = adapter.take_score() else { return refuse("it has no `score` layer") };
    if let Some(mismatch) = base.base_mismatch(&adapter)? {
        return refuse(&mismatch);
    }
    let fitted = base.expand_token_rows(&mut adapter).and_then(|()| adapter.fit(base.spec()));
    let fitted = fitted.and_then(|spec| check_score(&score, &spec));
    fitted.map_err(|error| error.at(format_args!("reward model {}", folder.display())))?;
    Ok((adapter, score))
}
