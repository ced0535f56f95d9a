//! Weights of a job that has not run to its end, taken from its checkpoint.

use serde::{Deserialize, Serialize};

use crate::{Artifact, ArtifactKind};

/// Choice between the weights in a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Weights {
    /// Weights after the last step.
    Latest,
    /// Weights of the best evaluation.
    Best,
}

/// End of a job before its last step, with a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// Weights that become the result.
    pub weights: Weights,
    /// Cause as a clause, such as "stopped by ann".
    pub reason: String,
}

/// Files of a checkpoint that only training reads.
const TRAINING_STATE: [&str; 8] = [
    "best.safetensors",
    "manifest.json",
    "optimizer.safetensors",
    "reference.safetensors",
    "reference_held_out.safetensors",
    "reference_model.safetensors",
    "state.json",
    "value.safetensors",
];

impl Artifact {
    /// Returns the weights in a checkpoint as an adapter or a model, with the step after which they
    /// were written. `None` if the checkpoint lacks them, and for any other artifact.
    #[must_use]
    pub fn weights(&self, choice: Weights) -> Option<Self> {
        if self.kind != ArtifactKind::Checkpoint || choice == Weights::Best {
            return None;
        }
        let files = self.files.iter().filter(|file| !TRAINING_STATE.contains(&file.name.as_str()));
        let files: Vec<_> = files.cloned().collect();
        let is_adapter = files.iter().any(|file| file.name.as_str() == "adapter_config.json");
        let kind = if is_adapter { ArtifactKind::Adapter } else { ArtifactKind::Model };
        Some(Self { kind, step: self.step, files })
    }
}
