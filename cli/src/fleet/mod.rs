//! Functions that several commands share: select, submit and follow jobs, download results, and run
//! a coordinator or agents in this process.

mod ambiguity;
mod comparable;
mod compared;
mod details;
mod durations;
mod folders;
mod follow;
mod group_query;
mod job_weights;
mod limits;
mod links;
mod listing;
mod local;
mod logins;
mod long_phases;
mod makers;
mod meaning;
mod preflight;
mod pull;
mod pulled_folder;
mod repeated_trials;
mod resolver;
mod scored;
mod selector;
mod submission;
mod sweep_name;
mod tested;
mod user;
mod version;
mod wait;

pub(crate) use ambiguity::TypedName;
pub(crate) use comparable::{warn_of_incomparable, warn_of_incomparable_stages};
pub(crate) use compared::Compared;
pub(crate) use details::{
    evaluated, list_sweeps, listed_job, logged_warnings, note_omitted, repeat_warnings,
    sandbox_warnings, show_jobs, show_sweep, show_sweeps, show_whole_jobs, sweep_json,
};
#[cfg(test)]
pub(crate) use durations::tests::{fleet_of, state_of};
pub(crate) use durations::{MeasuredFleet, stages_to_run};
pub(crate) use folders::{
    SERVICE_FOLDER, bytes_in, config_folder, data_folder, scratch_folder, xdg_folder,
};
pub(crate) use follow::{
    FollowMode, FollowedEvent, MultiJobWatch, follow, format_evaluation, format_metrics,
    format_step,
};
pub(crate) use group_query::GroupQuery;
pub(crate) use job_weights::{JobWeights, base_files, parse_weights, result_of};
pub(crate) use limits::warn_of_limits;
pub(crate) use links::{FolderLink, coordinator_folder, local_folders, local_rosters};
pub(crate) use listing::jobs_where;
pub(crate) use local::{LocalAgent, LocalCoordinator, init_logging, init_service, shutdown_signal};
pub(crate) use logins::{Logins, Origin, login_of, same_server};
pub(crate) use long_phases::LongPhases;
pub(crate) use makers::{checkpoint_maker_of, maker_of, merges_of};
pub(crate) use preflight::PREFLIGHT;
pub(crate) use pull::{best_job, no_complete_trial, pull, read_stored, require_comparable};
pub(crate) use pulled_folder::{
    CARD_RECORD, PULL_RECORD, PullRecord, PulledFolder, companion_files, hash_of, if_present,
};
pub(crate) use repeated_trials::note_repeated_trials;
pub(crate) use resolver::Selected;
pub(crate) use scored::{scored_jobs, scored_versions};
pub(crate) use selector::Selector;
pub(crate) use submission::{
    FurtherStages, Started, Submitted, dry_run, note_empty_fleet, submit, warn_of_drained_fleet,
};
pub(crate) use sweep_name::{pipeline_name, stored_sweep_jobs, sweep_jobs, sweep_name};
pub(crate) use tested::{answered_tests, test_differences, test_of_version};
pub(crate) use user::{fleet_user, is_foreign, named_or_own};

pub(crate) use fleetune_loopback::own_user;
pub(crate) use version::{
    Version, find_version, reference_unless_job, version_of_base, version_unless_job,
};
pub(crate) use wait::{
    Awaited, POLL_INTERVAL, Pauses, interrupted, rename_awaited, timed_out, wait,
};
