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
pub mod agent_history;
pub mod agent_site;
pub mod agent_status;
mod annotation;
mod artifact;
mod availability;
pub mod booking;
pub mod chosen_by;
pub mod conditions;
pub mod demand;
pub mod documented_limits;
pub mod download_turn;
pub mod earlier_stage;
pub mod ending;
mod estimate;
pub mod eval_files;
mod event;
pub mod expected_end;
pub mod generation;
mod gpu;
mod gpu_family;
mod gpu_time;
mod group_status;
pub mod group_stop;
mod history;
pub mod host_link;
pub mod inputs;
pub mod job;
pub mod job_evaluation;
pub mod job_folder;
mod job_phase;
mod job_ref;
mod job_scores;
mod job_weights;
pub mod lent_hours;
mod loop_start;
mod loop_view;
pub mod loss_scale;
pub mod main_score;
mod model_merge;
mod model_names;
pub mod overview;
pub mod owner_room;
pub mod pinned_model;
pub mod pipeline;
mod pipeline_view;
mod promotion;
pub mod protocol;
pub mod provenance;
pub mod public_name;
mod ratio;
pub mod registry;
pub mod result_check;
pub mod result_filter;
mod result_scores;
mod reward_model;
pub mod reward_permissions;
pub mod safe_text;
mod samples;
mod saved;
pub mod score_marks;
pub mod score_rules;
pub mod seed_mean;
mod selection;
pub mod shared_tokens;
mod source;
pub mod stop_reason;
pub mod stored;
pub mod stored_bytes;
mod submission;
pub mod sweep;
pub mod sweep_control;
pub mod sweep_ranking;
pub mod sweep_view;
mod telemetry;
pub mod trained_rows;
pub mod trial_label;
pub mod trial_tests;
mod user_limits;
pub mod view;
pub mod view_query;
pub mod weights;
mod work_kind;

pub use access::{Role, UserName};
pub use annotation::{Annotation, AnnotationChange, AnnotationError};
pub use artifact::{
    Artifact, ArtifactFile, ArtifactKind, FileName, FileNameError, Input, InputRole, Lineage,
};
pub use availability::{Availability, OwnerActivity, format_duration};
pub use estimate::{Estimate, EstimatePart, MERGE_PROMPT_TOKENS};
pub use event::{BestEvaluation, RewardProgress, StepMetrics, TrainSummary, TrainerEvent};
pub use fleetune_spec::*;
pub use gpu::{LinkServer, Offer, WorkerLinks};
pub use gpu_family::GpuFamily;
pub use gpu_time::{Day, UsageFilter, UsageReport, UsageRow};
pub use history::{
    Accuracy, AttemptEnd, AttemptRecord, AttemptStats, MeasuredBatch, Peak, PeakSource, quantile,
};
pub use inputs::Derived;
pub use job::{EvalSpec, JobSpec, MergeSpec, ServeSpec, Work};
pub use job_folder::JobFolder;
pub use job_ref::{JobLookup, JobRef, JobRefError, LastSubmission, RefPrecedence};
pub use loop_start::{LoopLora, LoopStart};
pub use loop_view::{LoopView, ScriptEnd};
pub use model_merge::{
    MergeDtype, MergedModel, ModelMerge, ModelMergeError, ModelMergeMethod, Setting,
};
pub use pipeline::{
    PipelinePhase, PipelineSpec, StageNeed, StagePhase, StageSpec, StageView, StageWork,
};
pub use pipeline_view::PipelineView;
pub use ratio::Ratio;
pub use result_scores::ResultScores;
pub use reward_model::RewardModelName;
pub use reward_permissions::{AllowedCommand, AllowedHost, PermissionError, RewardPermissions};
pub use samples::Samples;
pub use saved::{SavedCheckpoint, SavedKind, SavedPath, SavedPathError};
pub use selection::{JobSelection, Removal, job_ranges};
pub use source::Source;
pub use submission::{AnnotatedSubmission, DryRun, JobPlan, Prospect, Submission};
pub use sweep::{RungResult, SweepChange, SweepInputs, SweepPhase, SweepSpec, TrialView};
pub use sweep_view::SweepView;
pub use telemetry::{Telemetry, Throttle};
pub use user_limits::{JobLimit, LimitKind, Limits, LimitsChange, LimitsView, UserLimits};
pub use weights::{Stop, Weights};

pub use fleetune_analysis::tool_use;
pub use fleetune_spec::documented_limits as spec_limits;
