//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use fleetune_analysis::internal::{ToolCounts, ToolUse, is_tool_metric};
pub use fleetune_spec::internal::limits as spec_limits;
pub use fleetune_spec::internal::*;

pub use crate::agent_history::{
    AgentHistoryQuery, AgentIncident, AgentPeriod, AgentTime, IncidentKind, MachineHistory,
};
pub use crate::agent_site::AgentSite;
pub use crate::agent_status::ShownStatus;
pub use crate::booking::{
    BOOKABLE_LABEL, BookingId, BookingPhase, BookingRequest, BookingView, GpuLocation,
};
pub use crate::compat::renamed::{RENAMED_KEYS, RENAMED_VALUES};
pub use crate::compat_view::{DefaultExtras, ReleasedView};
pub use crate::conditions::{Aspect, Condition, Conditions, Difference, differences};
pub use crate::demand::{ALLOCATION_LABEL, Announcement, Demand, GpuKind, autoscaler_of};
pub use crate::download_turn::{SharingAgent, Turn, TurnRequest};
pub use crate::earlier_stage::{job_number_in, weights_among};
pub use crate::ending::{Ending, Status, StopCause};
pub use crate::expected_end::ExpectedEnd;
pub use crate::generation::{FinishedParts, PARTS_MAX, PairCounts, PartSize, PartTotals, Tally};
pub use crate::group_stop::{GroupStopReply, GroupStopRequest};
pub use crate::host_link::{HOST_BYTES_CHANGE_MIN, HostLink};
pub use crate::inputs::{
    InputKind, JobInputs, MeasuredBases, derive, name_of_python_part, python_parts, stored_form,
    written_recipe,
};
pub use crate::inputs::{encoder_folder, encoder_memory, memory_of_encoder_files};
pub use crate::job::{EVAL_NEW_TOKENS, quantization_name, training_job};
pub use crate::job_evaluation::{JobEvaluation, has_only_likelihoods};
pub use crate::job_folder::encoder_beside;
pub use crate::lent_hours::{LentHours, LentPeriod, ZoneOffset};
pub use crate::loss_scale::LossScale;
pub use crate::main_score::MainScore;
pub use crate::open_view::{
    AgentDetails, AgentExtras, ChosenBy, EdgeSide, JobDetails, JobExtras, JobLine, JobRetention,
    LinePage, Open, Overview, PipelineDetails, PipelineExtras, StoppedTrial, SweepDetails,
    SweepEdge, SweepExtras, SweepLine, SweepSummary, TrialCounts,
};
pub use crate::owner_room::owner_room;
pub use crate::pinned_model::pinned_model;
pub use crate::pipeline::recipe_of_stage;
pub use crate::result_check::{
    BF16_GRADIENT_ERROR, INT8_GRADIENT_ERROR, ResultCheck, RunRecords, ShownAnswer, is_json_answer,
    precision_warning,
};
pub use crate::result_filter::{ResultFilter, ResultKind};
pub use crate::reward_permissions::{reward_script_command, without_commands, without_keys};
pub use crate::score_marks::ScoreMarks;
pub use crate::score_rules::{Correction, ScoreRules, may_be_outdated, rules_beside};
pub use crate::seed_mean::{SeedMean, TrialGroup};
pub use crate::shared_tokens::{
    COMPUTED_TOKENS, SHARED_TOKENS, SHARED_TOKENS_TOTAL, computed_tokens_per_second,
};
pub use crate::stop_reason::{
    cut_short_cause, cut_short_message, script_end_of, stop_reason_of, time_limit_reason,
};
pub use crate::stored_bytes::{StoredBytes, StoredKind};
pub use crate::sweep::{complete_result, final_result, recipe_of_sweep};
pub use crate::sweep_control::{
    AdjustmentReply, AdjustmentRequest, RepeatedTrial, SweepAdjustment, TrialGap, TrialLosses,
};
pub use crate::sweep_ranking::{Contender, Standings};
pub use crate::view_query::{
    Candidates, FoundName, GroupFilter, GroupKind, GroupPage, GroupPosition, Importances,
    LastQuery, NameQuery, PipelineQuery, SweepQuery,
};
pub use crate::weights::PARTIAL_REFERENCE_FILE;

/// Registered models.
pub mod registry {
    pub use crate::registry::*;
}

/// Limits that users meet. The manual's page of limits must show each.
pub mod limits {
    pub use crate::annotation::NOTE_CHARS_MAX;
    pub use crate::annotation::TAG_CHARS_MAX;
    pub use crate::annotation::TAG_SYMBOLS;
    pub use crate::annotation::TAGS_MAX;
    pub use crate::job_ref::RANGE_JOBS_MAX;
    pub use crate::registry::ALIAS_CHARS_MAX;
    pub use crate::registry::MODEL_NAME_CHARS_MAX;
    pub use crate::registry::TESTS_PER_VERSION_MAX;
    pub use crate::saved::NAME_CHARS_MAX as SAVED_NAME_CHARS_MAX;
}
pub use crate::eval_files::eval_setting_files;
pub use crate::trial_label::{SEED, configuration, trial_label, trial_labels};
pub use crate::trial_tests::{PipelineReply, PipelineRequest, TestTemplate, TrialTests};
