//! Registered models: a name, versions that never change, and aliases that move between them.
//!
//! ```text
//!   "model:qtype@prod" ──parse──▶ ModelRef ──the registry──▶ VersionId ──▶ ModelVersion
//! ```
//!
//! The meanings are those of MLflow's registry. `docs/train/models.md` is the guide.

mod files;
mod origin_evaluation;
mod reference;
mod requests;
mod scores;
mod version;
mod views;

pub use crate::model_names::{
    ALIAS_CHARS_MAX, Alias, MODEL_NAME_CHARS_MAX, ModelName, ModelNameError,
};
pub use crate::promotion::{
    GATE_TESTS_MAX, GateDecision, GateDemand, GateJobs, GateTest, Promotion, PromotionOutcome,
    ScoreChange, ScoreGoal, better_end,
};
pub use files::{
    ModelFileSet, WITHHELD_PROMPTS, WeightsKey, is_tensor_file, number_prompt_files,
    tensors_of_role,
};
pub use origin_evaluation::as_test_of_origin;
pub use reference::{ModelRef, VersionChoice, VersionId, names_stored_weights, weight_names};
pub use requests::{
    AliasRequest, PromoteRequest, RegisterReply, RegisterRequest, RemoveModelReply,
    RemoveModelRequest, UploadedModel, VersionQuery, VersionSource,
};
pub use scores::{TESTS_PER_VERSION_MAX, TestScores};
pub use version::{AliasMove, ModelVersion, PrivatePrompts, VersionDetails, VersionOrigin};
pub use views::{ModelLine, ModelView, VersionLine};
