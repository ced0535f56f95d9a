//! Contents of the files that a run evaluates on, by which a resumed run knows them after a move.

use std::path::Path;

use fleetune_shared::recipe::RecipeFile;
use fleetune_shared::recipe::keys::{Fact, Key, Topic};
use fleetune_shared::{BlobHash, TrainOrder};
use serde::{Deserialize, Serialize};

use super::manifest;
use super::state::{STATE, not_resumable, require_same};
use crate::{EngineError, Result};

/// Part of `state.json`. Checkpoints of earlier versions lack it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct EvaluatedFiles {
    /// Hash of the files of `eval_dataset` and `eval_tasks`, if there are any.
    #[serde(rename = "evaluated_files", skip_serializing_if = "Option::is_none")]
    hash: Option<BlobHash>,
}

impl EvaluatedFiles {
    pub(crate) fn of(order: &TrainOrder) -> Result<Self> {
        let mut hasher = blake3::Hasher::new();
        for path in order.data.held_out.iter().chain(&order.data.tasks) {
            hasher.update(&manifest::hash(path)?.0.0);
        }
        Ok(Self { hash: (hasher.count() > 0).then(|| BlobHash(*hasher.finalize().as_bytes())) })
    }

    /// Refuses files with other names and other contents than those of the checkpoint in `folder`,
    /// whose best score would not be comparable.
    pub(crate) fn check_moved(
        order: &TrainOrder,
        earlier: &RecipeFile,
        folder: &Path,
    ) -> Result<()> {
        let has_moved = |key: &&Key| {
            key.topic() == Topic::Evaluation && key.is_rewritten(earlier, order.recipe.file())
        };
        let Some(key) = Key::with(Fact::Path).find(has_moved) else { return Ok(()) };
        let (name, path) = (key.name(), folder.join(STATE));
        let then = std::fs::read(&path).and_then(|text| Ok(serde_json::from_slice::<Self>(&text)?));
        match then.map_err(|e| EngineError::io(&path, e))?.hash.zip(Self::of(order)?.hash) {
            Some((then, now)) => {
                require_same(folder, &format!("the content of `{name}`"), then, now)
            }
            None if order.recipe.evaluation.selects_result() => {
                let then = key.written(earlier).unwrap_or_default();
                let why = format!(
                    "`{name}` was {then}, and the checkpoint has no hash of these rows, which \
                     select the result; name them as before"
                );
                Err(not_resumable(folder, why))
            }
            None => Ok(()),
        }
    }
}
