//! Functions that several commands share: select, submit and follow jobs, download results, and run
//! a coordinator or agents in this process.

mod details;
mod folders;
mod follow;
mod job_weights;
mod limits;
mod links;
mod listing;
mod local;
mod logins;
mod pull;
mod pulled_folder;
mod selector;
mod submission;
mod user;

pub(crate) use details::{listed_job, show_jobs, show_sweep, sweep_json};
pub(crate) use folders::{SERVICE_FOLDER, config_folder, data_folder};
pub(crate) use follow::{
    FollowMode, MultiJobWatch, follow, format_evaluation, format_metrics, format_step,
};
pub(crate) use job_weights::{JobWeights, base_files, parse_weights, result_of};
pub(crate) use limits::warn_of_limits;
pub(crate) use links::{FolderLink, coordinator_folder, local_rosters};
pub(crate) use listing::matching_jobs;
pub(crate) use local::{LocalAgent, LocalCoordinator, init_logging, init_service, shutdown_signal};
pub(crate) use logins::{Logins, Origin, RunningCoordinator, login_of, same_server};
pub(crate) use pull::{best_job, pull};
pub(crate) use pulled_folder::{PullRecord, PulledFolder};
pub(crate) use selector::Selector;
pub(crate) use submission::{
    Submitted, fleet_device, inputs_removed, note_empty_fleet, note_missing_permission,
    require_accepted, submit, submit_resuming, training_job, upload_and_submit, with_uploads,
    with_user,
};
pub(crate) use user::own_user;
