//! Descriptions of what is trained and how: models, adapters and recipes. Plain values and their
//! readers, without IO and without a clock.
#![warn(missing_docs)]

mod batch_change;
mod decode_limits;
mod default_dtype;
mod expression;
mod fit_model;
mod gguf;
mod memory_plan;
pub mod model_spec;
mod notify;
pub mod peft;
mod recent;
pub mod recipe;
mod requirements;
mod saved_activations;

pub use batch_change::BatchChange;
pub use decode_limits::DecodeLimits;
pub use gguf::{GgufError, GgufHeader, GgufTensor, GgufType, GgufValue};
pub use memory_plan::{MemoryPlan, logits_chunk_rows, sub_batch_tokens};
pub use model_spec::{
    LayerType, ModelSpec, ModelSpecError, NormPlacement, RopeScaling, StoredWeights,
};
pub use notify::{NotifyTarget, NotifyTargetError, NotifyUrl};
pub use peft::AdapterConfig;
pub use recent::Recent;
pub use recipe::Recipe;
pub use requirements::{GpuOffer, Requirements};
pub use saved_activations::SavedActivations;
