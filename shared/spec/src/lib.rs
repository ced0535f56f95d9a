//! Descriptions of what is trained and how: models, adapters, recipes and orders for the engine. Plain
//! values and their readers, without IO and without a clock. It also exports all of `fleetune_basics`.
#![warn(missing_docs)]

mod abridge;
mod answers;
mod batch_change;
#[expect(hidden_glob_reexports, reason = "`compat` of `basics` is for this crate only")]
mod compat;
mod decode_limits;
mod default_dtype;
mod endpoint;
mod episode;
mod expression;
mod fair_cache;
mod file_identity;
mod fit_model;
mod gguf;
mod hub_id;
mod id;
mod input_names;
#[doc(hidden)]
pub mod internal;
mod job_kind;
mod labels;
mod limits;
mod literal;
pub mod loop_commands;
mod memory_plan;
pub mod model_files;
pub mod model_spec;
mod notice;
mod notify;
mod order;
pub mod peft;
pub mod phase;
mod prompt_text;
mod python_part;
mod recent;
pub mod recipe;
mod release;
mod requirements;
mod result_files;
mod sample_answers;
mod saved_activations;
mod saved_prompting;
mod secret;
mod secret_words;
mod stored_responses;
mod vision;

pub use answers::{AnswerParts, RewardInput, RewardRequest, SampleAnswer, Scores};
pub use batch_change::BatchChange;
pub use decode_limits::DecodeLimits;
pub use endpoint::Endpoint;
pub use fleetune_basics::*;
pub use gguf::{GgufError, GgufHeader, GgufTensor, GgufType, GgufValue};
pub use id::{AgentName, Attempt, BlobHash, IdError, JobId, RequestId};
pub use memory_plan::{MemoryPlan, logits_chunk_rows, sub_batch_tokens};
pub use model_spec::{
    LayerType, ModelSpec, ModelSpecError, NormPlacement, RopeScaling, StoredWeights,
};
pub use notice::Notice;
pub use notify::{NotifyTarget, NotifyTargetError, NotifyUrl};
pub use order::{DataFiles, EvalOrder, MergeOnto, MergeOrder, TrainOrder};
pub use peft::AdapterConfig;
pub use recent::Recent;
pub use recipe::{InputSlot, Recipe};
pub use requirements::{GpuOffer, Requirements};
pub use saved_activations::SavedActivations;
