//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::gate::{HTTP_ROUTES, RouteGroup, RouteRow};
pub use crate::rules::CoordinatorRules;
pub use crate::serve::serve_with_rules;

/// Limits that users meet. The manual's page of limits must show each.
pub mod limits {
    pub use crate::gate::headers::HEADER_BYTES_MAX;
    pub use crate::gate::passage::RATE_WAIT as HUB_RATE_WAIT;
    pub use crate::grpc::FLEET_REQUEST_BYTES_MAX;
    pub use crate::grpc::REQUESTS_PER_CONNECTION_MAX;
    pub use crate::grpc::STREAMS_PER_CONNECTION_MAX;
    pub use crate::grpc::access::JOIN_WITHIN_MAX;
    pub use crate::grpc::admission::SPECS_PER_SUBMIT_MAX;
    pub use crate::grpc::loops::LOOP_BYTES;
    pub use crate::hub::DOWNLOADS_MAX as HUB_FETCHES_MAX;
    pub use crate::hub_api::commits::ELECTION_WAIT as HUB_ELECTION_WAIT;
    pub use crate::hub_api::download::DOWNLOADS_MAX;
    pub use crate::hub_api::download::TURN_WAIT as DOWNLOAD_WAIT;
    pub use crate::journal::LINE_BYTES_MAX;
    pub use crate::journal::LOG_BYTES_MAX;
    pub use crate::journal::METRICS_BYTES_MAX;
    pub use crate::notify::agent_watch::GRACE_LEASES as NOTIFY_GRACE_LEASES;
    pub use crate::notify::message::TEXT_BYTES_MAX as NOTIFY_BYTES_MAX;
    pub use crate::notify::outbox::ATTEMPTS_MAX as RECEIVERS_MAX;
    pub use crate::notify::outbox::ATTEMPTS_PER_USER_MAX as RECEIVERS_PER_USER_MAX;
    pub use crate::notify::outbox::PAUSE_MAX as NOTIFY_PAUSE_MAX;
    pub use crate::notify::outbox::RETRY_DELAYS as NOTIFY_DELAYS;
    pub use crate::preflight::folder::LINKS_MAX as PREFLIGHT_FILES_MAX;
    pub use crate::preflight::limiter::RUNNING_MAX as PREFLIGHTS_MAX;
    pub use crate::raft::members::MEMBERS_MAX;
    pub use crate::recent_checkpoints::COMMITS_MAX;
    pub use crate::registry::CARD_BYTES_MAX;
    pub use crate::requests::answers::FILE_BYTES_MAX as ANSWERS_BYTES_MAX;
    pub use crate::requests::comparison::JOBS_MAX as COMPARED_JOBS_MAX;
    pub use crate::requests::preflight::CHECK_WITHIN as PREFLIGHT_WITHIN;
    pub use crate::requests::preflight::TURN_WITHIN as PREFLIGHT_WAIT;
    pub use crate::security::REQUESTS_BURST;
    pub use crate::security::REQUESTS_PER_SECOND;
    pub use crate::serving::listing::LISTED_MODELS_MAX;
    pub use crate::serving::quota::BYTES_MAX as QUOTA_BYTES;
    pub use crate::serving::quota::CALLER_BYTES_MAX as CALLER_QUOTA_BYTES;
    pub use crate::serving::routes::BODY_WITHIN;
    pub use crate::serving::suspects::FAILURES_MAX as ENDED_SERVERS_MAX;
    pub use crate::serving::suspects::REMEMBERED as ENDED_SERVERS_WITHIN;
    pub use crate::settings::BLOB_AGE_MIN;
    pub use crate::web::analysis::ROWS as API_ROWS;
    pub use crate::web::analysis::ROWS_MAX as API_ROWS_MAX;
    pub use crate::web::api::ANSWER_TOKENS_MAX;
    pub use crate::web::api::COMPARED_RESULTS_MAX;
    pub use crate::web::compare::CURVES_MAX;
    pub use crate::web::curves::POINTS_MAX as CURVE_POINTS_MAX;
    pub use crate::web::job_list::FOUND_MAX as API_JOBS_MAX;
}
