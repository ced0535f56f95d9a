//! Types shared by all Fleetune crates: plain values, without IO and without a clock.
//!
//! - *recipe*: training configuration written by a user
//! - *job*: recipe or merge accepted by the coordinator
//! - *GPU*: device offered by an agent
//! - *estimate*: predicted memory of a job, by component
//! - *blob*: bytes identified by their BLAKE3 hash
//! - *artifact*: set of blobs, such as a checkpoint, an adapter or a merged model
//!
//! It also exports everything of `fleetune_basics` and `fleetune_spec`.
#![warn(missing_docs)]

mod access;
mod agent_history;
mod agent_site;
mod agent_status;
mod annotation;
mod artifact;
mod availability;
mod booking;
pub mod compat;
mod compat_names;
mod compat_recipe;
mod compat_sweep;
mod compat_view;
mod conditions;
mod demand;
mod download_turn;
mod earlier_stage;
mod ending;
mod estimate;
mod eval_files;
mod event;
mod expected_end;
mod generation;
mod gpu;
mod gpu_family;
mod gpu_time;
mod group_stop;
mod history;
mod host_link;
mod inputs;
#[doc(hidden)]
pub mod internal;
mod job;
mod job_evaluation;
mod job_folder;
mod job_kind;
mod job_ref;
mod job_weights;
mod lent_hours;
mod limits;
mod loop_start;
mod loop_view;
mod loss_scale;
mod main_score;
mod model_merge;
mod open_view;
mod owner_room;
mod pinned_model;
mod pipeline;
mod ratio;
mod registry;
mod result_check;
mod result_filter;
mod result_scores;
mod reward_model;
mod reward_permissions;
mod samples;
mod saved;
mod score_marks;
mod score_rules;
mod seed_mean;
mod selection;
mod shared_tokens;
mod source;
mod stop_reason;
mod stored_bytes;
mod submission;
mod sweep;
mod sweep_control;
mod sweep_ranking;
mod telemetry;
mod trial_label;
mod trial_tests;
pub mod view;
mod view_query;
mod weights;

pub use access::{Role, UserName};
pub use annotation::{Annotation, AnnotationChange, AnnotationError};
pub use artifact::{
    Artifact, ArtifactFile, ArtifactKind, FileName, FileNameError, Input, InputRole, Lineage,
};
pub use availability::{Availability, OwnerActivity, format_duration};
pub use compat_recipe::{derive, stored_form, written_recipe};
pub use estimate::{Estimate, EstimatePart, MERGE_PROMPT_TOKENS};
pub use event::{BestEvaluation, RewardProgress, StepMetrics, TrainSummary, TrainerEvent};
pub use fleetune_spec::*;
pub use gpu::Offer;
pub use gpu_family::GpuFamily;
pub use gpu_time::{Day, UsageFilter, UsageReport, UsageRow};
pub use history::{
    Accuracy, AttemptEnd, AttemptRecord, AttemptStats, MeasuredBatch, Peak, PeakSource, quantile,
};
pub use inputs::Derived;
pub use job::{EvalSpec, JobSpec, MergeSpec, ServeSpec, Work};
pub use job_folder::JobFolder;
pub use job_ref::{JobLookup, JobRef, JobRefError, LastSubmission, RefPrecedence};
pub use limits::{JobLimit, LimitKind, Limits, LimitsChange, LimitsView, UserLimits};
pub use loop_start::{LoopLora, LoopStart};
pub use loop_view::{LoopView, ScriptEnd};
pub use model_merge::{
    MergeDtype, MergedModel, ModelMerge, ModelMergeError, ModelMergeMethod, Setting,
};
pub use pipeline::{
    PipelinePhase, PipelineSpec, PipelineView, StageNeed, StagePhase, StageSpec, StageView,
    StageWork,
};
pub use ratio::Ratio;
pub use result_scores::ResultScores;
pub use reward_model::RewardModelName;
pub use reward_permissions::{
    AllowedCommand, AllowedHost, PermissionError, RewardPermissions, reward_targets,
};
pub use samples::Samples;
pub use saved::{SavedCheckpoint, SavedKind, SavedPath, SavedPathError};
pub use selection::{JobSelection, Removal, job_ranges};
pub use source::Source;
pub use submission::{AnnotatedSubmission, DryRun, JobPlan, Prospect, Submission};
pub use sweep::{
    RungResult, SweepChange, SweepInputs, SweepPhase, SweepSpec, SweepView, TrialView,
};
pub use telemetry::{Telemetry, Throttle};
pub use weights::{Stop, Weights};

// Names of release 7ebb097.
#[doc(hidden)]
pub use self::{
    CHUNK_ELEMENTS as CHUNK_NUMBERS, Gpu as Card, GpuFamily as CardFamily, MeasuredBatch as AsRun,
    OwnerActivity as OwnerSign, PAGED_ELEMENTS as PAGED_NUMBERS, SavedActivations as Keeps,
    TILE_ELEMENTS as TILE_NUMBERS, compat_names::CARD_SCORES, logits_chunk_rows as head_rows,
    sub_batch_tokens as piece_tokens,
};
