//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::admit::part::jobs_to_run;
pub use crate::compare::columns::metric_columns;
pub use crate::compare::comparable::{EvaluationJob, evaluation_warnings};
pub use crate::compare::contest::{ScoreContest, score_contest, verdict_contest};
pub use crate::compare::csv::inert;
pub use crate::compare::direction::Directions;
pub use crate::compare::order::{follow_sweep, group_order_note};
pub use crate::compare::run::WholeRun;
pub use crate::compare::table::compare_runs;
pub use crate::demand::demand;
pub use crate::retention::Retention;
pub use crate::retention::judges::JudgesInUse;
pub use crate::serving::ending::{ServerEnding, server_ending};
pub use crate::serving::in_use::ModelsInUse;
pub use crate::serving::judges::{judge_warning, reason_not_to_wait};
pub use crate::serving::model::{ModelOrigin, ServedModel, UnknownModel};
pub use crate::serving::reference::may_read;
pub use crate::serving::sizing::takes_body;
pub use crate::stage_status::stage_statuses;
pub use crate::state::agent_records::needs_records;
pub use crate::state::agent_records::news::{AgentNews, agent_news};
pub use crate::state::agent_records::report::agent_histories;
pub use crate::state::agents::autoscalers::Autoscaler;
pub use crate::state::agents::temporary::TemporaryLookups;
pub use crate::state::bookings::BookingLookups;
pub use crate::state::group_stop::GroupStop;
pub use crate::state::host_links::{HOST_LINK_LEVEL, host_bytes_of_programs, logged_host_link};
pub use crate::state::jobs::defaults::storage_after_merge;
pub use crate::state::jobs::ending::HasEnding;
pub use crate::state::kept_tags::KeptTags;
pub use crate::state::lent_hours::{HOURS_LEVEL, has_other_hours, reports_hours};
pub use crate::state::log::operation::Operation;
pub use crate::state::log::record_change::{AgentStanding, RecordChange};
pub use crate::state::queue::supply::failing_autoscalers;
pub use crate::state::transitions::announcements::announced;
pub use crate::stored::stored_bytes;
pub use crate::view::evaluated::{evaluated_quantization, max_new_tokens, unused_max_new_tokens};
pub use crate::view::main_score::main_score;

/// Lists and names of sweeps and pipelines.
pub mod groups {
    pub use crate::groups::{
        find, is_replaced_trial, is_stopping_pipeline, last_job, page, pipeline_of, recent_sweeps,
        sweeps_ended_since,
    };
}

/// Admission of pipelines with `trials: all`, and the leader's decisions about stages.
pub mod pipelines {
    pub use crate::admit::pipeline::{
        check_register_stage, duplicate_warning, pipeline_with_tests,
    };
    pub use crate::pipeline::registration::{
        DueRegistration, due_registrations, registered_version,
    };
    pub use crate::state::pipeline_control::{PipelineOperation, SweepTakeover, resumed_by_leader};
    pub use crate::state::register_stage::StageVersion;
    pub use crate::state::trial_tests::AddedTests;
    use crate::state::{Command, State};

    /// Returns the entries that begin stages and end pipelines, in a fleet whose members all read `level`.
    /// The command is `Clock` if its operation stands alone.
    #[must_use]
    pub fn steps(
        state: &State,
        level: u32,
        now_ms: u64,
    ) -> Vec<(Command, Option<super::Operation>)> {
        crate::pipeline::steps(state, level, now_ms)
    }
}

/// Registered models.
pub mod registry {
    pub use crate::compare::versions::{
        Contestant, Scored, ScoredRow, VersionComparison, model_warnings,
    };
    pub use crate::registry::disclosure::private_base;
    pub use crate::registry::evaluations::{Evaluations, has_test_scores};
    pub use crate::registry::removal::{freed_blobs, removal, selected};
    pub use crate::registry::repo::ModelRepo;
    pub use crate::registry::views::{lines, view};
    pub use crate::state::registry::Registry;
    pub use crate::state::registry::change::{Editor, RegistryChange};
    pub use crate::state::registry::model::RegisteredModel;
}

/// Scores by configuration, beside their baselines.
pub mod study {
    pub use crate::compare::baselines::{
        BaselineFiles, StoredBase, baseline_files, is_baseline_job,
    };
    pub use crate::compare::study::{Baseline, Configuration, ConfigurationTest, Study, TestSet};
}

/// Bookings of whole GPUs.
pub mod bookings {
    pub use crate::explain::bookings::booking_views;
    pub use crate::placement::bookings::{GRACE_LEASES, plan_bookings};
    pub use crate::state::bookings::booking::{
        Booking, BookingChange, BookingEnding, BookingGrant,
    };
    pub use crate::state::bookings::invariants::check_bookings;
    pub use crate::state::bookings::rules::admit_booking;
}

/// Whether a job fits a GPU.
pub mod fit {
    pub use crate::state::host_links::programs_note;
    pub use crate::state::idle_fleet::{GpuAnswer, IdleFleet};
    pub use crate::state::queue::fit::{GpuPlan, Obstacle, is_accepted};
    pub use crate::state::queue::int8::{int8_notes, int8_notes_of_job};
    pub use crate::state::queue::streamed::streaming_note;
}

/// The model of speed.
pub mod speed {
    pub use crate::calibration::step_rates::StepRates;
    pub use crate::state::log::timing::{
        LEVEL, STREAMED_LEVEL, with_timing, without_streamed_timing,
    };
    pub use crate::state::speed::{relative_speed, with_known_speeds};
}

/// Moves of running jobs to other GPUs.
pub mod moves {
    pub use crate::placement::moves::{Plan, plan_with_moves};
    pub use crate::state::moves::{Move, MoveCause};
}

/// Generation on several GPUs.
pub mod workers {
    pub use crate::placement::idle_gpus::{Paces, next_change};
    pub use crate::state::workers::{
        WorkerChange, Workers, agents_of_workers, saved_prompts, shown_phase,
    };
}

/// Expected ends and durations.
pub mod ends {
    pub use crate::ends::length::EpochRows;
    pub use crate::ends::live::{has_queued_jobs, live_end_ms, with_live_steps};
    pub use crate::ends::outcomes::EndForecast;
    pub use crate::ends::planned::{GpuDuration, durations};
    pub use crate::ends::{
        ExpectedEnds, ForecastSubjects, SweepSubject, expected_ends, measured_speeds,
    };
}

/// The leader's decision about how a new sweep prunes.
pub mod pruning {
    pub use crate::sweep::pruning::{LEVEL, set_default};
}

/// Checks and trials of a sweep's recipe.
pub mod sweep {
    pub use crate::sweep::check::{check, scaling_hint, warnings};
    pub use crate::sweep::details::ranked_sweep;
    pub use crate::sweep::effect::idle_keys;
    pub use crate::sweep::growth::growth_hint;
    pub use crate::sweep::length::LENGTH_KEYS;
    pub use crate::sweep::progress::{trial_counts, view_with};
    pub use crate::sweep::to_check::trials_to_check;
    pub use crate::sweep::trials::{expand, prepare, with_values};
}

/// The leader's decisions about stopped trials.
pub mod stopped_trials {
    pub use crate::sweep::stopped::{LEVEL, exclusion, replacing};
}

/// The leader's decisions about temporary agents.
pub mod temporary {
    pub use crate::state::agents::temporary::TemporaryChange;
    pub use crate::state::transitions::siblings::{key_of_siblings, temporary_admission};
    pub use crate::state::transitions::temporary::on_machine;
    pub use crate::state::transitions::temporary::{beside_join, expiry, replacement};
}

/// Changes and repairs of a sweep, and its lost trials.
pub mod sweep_control {
    pub use crate::state::sweep_control::{
        SweepContinuation, SweepOperation, TrialFilling, count_repairs, repeated_trials,
    };
    pub use crate::sweep::control::{
        RetryCandidates, fill, keep_pipelines, losses, losses_and_retry, losses_in,
        lost_in_pipeline, reopening_cancelled, retry, retry_candidates, set_concurrency,
        set_priority,
    };
    pub use crate::sweep::extension::add_values;
}

/// Limits that users meet. The manual's page of limits must show each.
pub mod limits {
    pub use crate::admit::inputs::INPUTS_PER_JOB_MAX;
    pub use crate::admit::part::KEPT_BYTES_MAX as CHECKED_TRIALS_BYTES_MAX;
    pub use crate::admit::pipeline::STAGES_MAX;
    pub use crate::admit::sweep::INPUTS_MAX as INPUTS_PER_SWEEP_MAX;
    pub use crate::demand::GPUS_MAX as DEMAND_GPUS_MAX;
    pub use crate::demand::TRIALS_MAX as DEMAND_TRIALS_MAX;
    pub use crate::demand::TRIALS_PER_SWEEP_MAX as DEMAND_TRIALS_PER_SWEEP_MAX;
    pub use crate::ends::FORECASTS_MAX;
    pub use crate::placement::forecast::EVENTS_MAX;
    pub use crate::placement::forecast::JOB_VISITS_MAX;
    pub use crate::repos::find::EARLIER_JOBS_MAX;
    pub use crate::repos::list::PAGE_RESULTS_MAX;
    pub use crate::state::access::AGENTS_PER_KEY_MAX;
    pub use crate::state::accounting::ledger::SUMS_MAX;
    pub use crate::state::agent_records::calendar::DAYS_MIN as AGENT_DAYS_MIN;
    pub use crate::state::agent_records::calendar::WEEKS_MAX as AGENT_WEEKS_MAX;
    pub use crate::state::agent_records::incidents::INCIDENTS_MAX as AGENT_INCIDENTS_MAX;
    pub use crate::state::agents::machines::FAULTY_MACHINES_MAX;
    pub use crate::state::agents::temporary::RECENT_GPUS_MAX;
    pub use crate::state::bookings::ENDED_BOOKINGS_MAX;
    pub use crate::state::bookings::rules::BOOKING_MS_MAX;
    pub use crate::state::bookings::rules::WAITING_BOOKINGS_MAX;
    pub use crate::state::jobs::faults::AVOID_MS;
    pub use crate::state::jobs::faults::OTHER_NODE_WITHIN_MS;
    pub use crate::state::jobs::faults::RETRY_MS;
    pub use crate::state::jobs::faults::SERVED_MS_MIN;
    pub use crate::state::jobs::faults::WITNESSES_MIN;
    pub use crate::state::log::receipts::JOBS_MAX as RECEIPT_JOBS_MAX;
    pub use crate::state::log::receipts::RECEIPTS_MAX;
    pub use crate::state::log::replies::JOBS_MAX as REPLY_JOBS_MAX;
    pub use crate::state::log::replies::REQUESTS_MAX as REPLIES_MAX;
    pub use crate::state::registry::change::ALIASES_PER_MODEL_MAX;
    pub use crate::state::registry::change::MODELS_MAX;
    pub use crate::state::registry::change::VERSIONS_PER_MODEL_MAX;
    pub use crate::state::registry::model::ALIAS_MOVES_MAX;
    pub use crate::state::transitions::announcements::ANNOUNCEMENT_KEPT_MS;
    pub use crate::state::transitions::announcements::AUTOSCALERS_PER_USER_MAX;
    pub use crate::state::transitions::loops::SAVES_MAX;
    pub use crate::state::transitions::siblings::SIBLINGS_MAX;
    pub use crate::state::transitions::temporary::DORMANT_NAMES_MAX;
    pub use crate::state::transitions::temporary::GONE_AGENTS_MAX;
    pub use crate::state::transitions::temporary::TEMPORARY_KEPT_MS;
    pub use crate::sweep::TRIALS_MAX;
    pub use crate::sweep::limits::INVALID_MIN;
}
