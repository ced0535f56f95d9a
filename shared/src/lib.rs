//! Types shared by all Fleetune crates: plain values, without IO and without a clock.
//!
//! - *recipe*: training configuration written by a user
//! - *job*: recipe or merge accepted by the coordinator
//! - *GPU*: device offered by an agent
//! - *estimate*: predicted memory of a job, by component
//! - *blob*: bytes identified by their BLAKE3 hash
//! - *artifact*: set of blobs, such as a checkpoint, an adapter or a merged model
//!
//! All other crates depend on this one. It depends on none of them.
#![warn(missing_docs)]

mod access;
mod artifact;
mod availability;
mod batch_change;
mod bytes;
pub mod compat;
mod decode_limits;
mod default_dtype;
mod error;
mod estimate;
mod event;
mod expression;
mod fit_model;
mod gguf;
mod gpu;
mod gpu_family;
mod history;
mod id;
mod job;
mod memory_plan;
mod model_merge;
pub mod model_spec;
mod notify;
mod order;
pub mod peft;
pub mod phase;
mod pipeline;
pub mod progress;
mod ratio;
pub mod recipe;
mod requirements;
mod selection;
mod source;
mod sweep;
mod telemetry;
pub mod view;

pub use access::{Role, UserName};
pub use artifact::{
    Artifact, ArtifactFile, ArtifactKind, FileName, FileNameError, Input, InputRole, Lineage,
};
pub use availability::{Availability, OwnerActivity, format_duration};
pub use batch_change::BatchChange;
pub use bytes::{ByteSize, ByteSizeError};
pub use decode_limits::{DecodeLimits, KV_BLOCK_TOKENS};
pub use error::BasicError;
pub use estimate::{
    CHUNK_ELEMENTS, Estimate, EstimatePart, MERGE_PROMPT_TOKENS, PAGED_ELEMENTS, SLAB_ROWS,
    TILE_ELEMENTS, runtime_bytes,
};
pub use event::{BestEvaluation, FailureKind, StepMetrics, TrainSummary, TrainerEvent};
pub use gguf::{GgufError, GgufHeader, GgufTensor, GgufType, GgufValue};
pub use gpu::{Device, Gpu, GpuTier, Offer};
pub use gpu_family::GpuFamily;
pub use history::{
    Accuracy, AttemptEnd, AttemptRecord, AttemptStats, MeasuredBatch, Peak, PeakSource, quantile,
};
pub use id::{AgentName, Attempt, BlobHash, IdError, JobId, RequestId};
pub use job::{EvalSpec, JobSpec, MergeSpec, ServeSpec, Work};
pub use memory_plan::{MemoryPlan, SavedActivations, logits_chunk_rows, sub_batch_tokens};
pub use model_merge::{
    MergeDtype, MergedModel, ModelMerge, ModelMergeError, ModelMergeMethod, Setting,
};
pub use model_spec::{
    Activation, LayerType, ModelSpec, ModelSpecError, NormPlacement, RopeScaling, StoredWeights,
};
pub use notify::{NotifyTarget, NotifyTargetError, NotifyUrl};
pub use order::{DataFiles, EvalOrder, MergeOnto, MergeOrder, TrainOrder};
pub use peft::AdapterConfig;
pub use pipeline::{
    PipelinePhase, PipelineSpec, PipelineView, StageNeed, StagePhase, StageSpec, StageView,
    StageWork,
};
pub use ratio::Ratio;
pub use recipe::Recipe;
pub use requirements::Requirements;
pub use selection::{JobSelection, Removal, job_ranges};
pub use source::Source;
pub use sweep::{
    RungResult, SweepChange, SweepInputs, SweepPhase, SweepSpec, SweepView, TrialView,
};
pub use telemetry::{Telemetry, Throttle};
