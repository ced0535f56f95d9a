//! Merging: an adapter with its base, several adapters, or several models.
//!
//! ```text
//!   base ──tensor by tensor──▶ W + s·B·A ──▶ model.safetensors      (base)
//!   share of s·B·A that 16 bits keep ──▶ nearest or stochastic      (rounding)
//!   base + adapter ──logits──▶ compared ◀──logits── merged          (verify)
//!   adapters ──▶ task vectors of their factors or products ──▶ one adapter   (combine, adapters)
//!   models ──tensor by tensor──▶ mean, slerp or task vectors ──▶ one model   (models)
//! ```
//!
//! Merged weights are written directly to disk, and read from there to compare logits. Every
//! result includes `origin.json` with the method, its parameters and the hashes of the inputs.

mod adapters;
mod base;
mod combine;
mod format;
mod image_prompt;
mod layer;
mod models;
pub mod origin;
pub mod rounding;
pub mod run;
mod task_vectors;
mod towers;
mod verify;
mod write;

pub use adapters::{CombineOrder, CombineSummary, combine_adapters};
pub use combine::{Combination, CombineMethod, Combined};
pub use models::{LogitDifference, ModelMergeOrder, ModelMergeSummary, merge_models};
pub use task_vectors::MajoritySign;

use fleetune_shared::{MergeOrder, TrainSummary};
use fleetune_train::Observer;

pub(crate) use self::base::Unmerged;
pub use self::format::format_warning;
pub(crate) use self::origin::AdapterMerge;
pub(crate) use self::write::create_model_file;
use crate::Result;

/// Merges an adapter into its base (LoRA, arXiv 2106.09685 §4.1; also DoRA, IA³, embeddings and
/// fully trained modules). Computes in f32. [`MergeOrder::onto`] selects the dtype of the result;
/// it is f32 if the base is a GGUF file. The observer receives all events except
/// [`TrainerEvent::Failed`](fleetune_shared::TrainerEvent::Failed): a failure is the returned error,
/// and leaves nothing in the output folder.
///
/// Weights of 16 bits are rounded stochastically, with a fixed seed, if the nearest values would lose
/// more than 5 % of the adapter's change.
///
/// # Errors
/// [`EngineError::input`](crate::EngineError::input) if adapter and base do not match;
/// [`EngineError::internal`](crate::EngineError::internal) if the logits of the merged model differ
/// from those of base and adapter by more than rounding.
pub fn merge(order: &MergeOrder, observer: &mut dyn Observer) -> Result<TrainSummary> {
    run::merge_with_rounding(order, None, observer).map(|(summary, _)| summary)
}
