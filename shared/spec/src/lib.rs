//! Descriptions of what is trained and how: models, adapters, recipes and orders for the engine. Plain
//! values and their readers, without IO and without a clock. It also exports all of `fleetune_basics`.
#![warn(missing_docs)]

pub mod abridge;
pub mod answers;
mod batch_change;
pub mod calls;
pub mod decode_limits;
mod default_dtype;
pub mod documented_limits;
mod endpoint;
pub mod episode;
mod expression;
mod fair_cache;
pub mod file_identity;
pub mod fit_model;
mod gguf;
pub mod hub_id;
pub mod hub_name;
mod id;
pub mod input_names;
pub mod job_kind;
pub mod labels;
pub mod limits;
pub mod literal;
pub mod loop_commands;
mod memory_plan;
pub mod model_files;
pub mod model_spec;
pub mod notice;
mod notify;
mod order;
pub mod peft;
pub mod phase;
pub mod prompt_text;
pub mod python_part;
mod recent;
pub mod recipe;
pub mod release;
mod requirements;
pub mod result_files;
pub mod retry_after;
pub mod sample_answers;
mod saved_activations;
pub mod saved_prompting;
pub mod secret;
pub mod secret_words;
pub mod stored_responses;
pub mod text;
pub mod vision;
pub mod yaml;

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
