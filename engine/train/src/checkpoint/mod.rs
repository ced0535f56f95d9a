//! Checkpoints, from which a run resumes with bit-identical results.
//!
//! ```text
//!   out/checkpoint-120/   adapter_config.json, adapter_model.safetensors   (or model.safetensors)
//!                         report.json, …           rest of a result, and the best weights
//!                         optimizer.safetensors    moments and step count
//!                         state.json               progress, recipe, hashes of all inputs
//!                         loop.*                   last command, open gradients and snapshots of a loop
//!                         manifest.json            BLAKE3 hash of every file, written last
//! ```
//!
//! [`Artifact::weights`](fleetune_shared::Artifact::weights) selects the files of a result.
//!
//! A checkpoint is written under a temporary name, synced to disk, then renamed. Older checkpoints
//! are deleted only afterwards. Incomplete checkpoints are refused.

mod best_metric;
mod due;
mod folder;
mod inputs;
mod manifest;
mod rotation;
pub mod state;

pub use best_metric::{BestEval, BestMetric};
pub(crate) use due::{Occasion, occasion};
pub use folder::{latest, name_of, prune};
pub(crate) use folder::{latest_by, remove_after, write_numbered, write_with};
pub(crate) use inputs::{
    Inputs, RolloutSizes, SharedPrompts, hash_of_adapter, hash_of_file, read_json, write_json,
};
pub use manifest::{exists, verify};
pub(crate) use manifest::{file_names, verify_state};
pub(crate) use rotation::Rotation;
pub use state::Totals;
