//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::allocation::{Departure, allocation_of, set_allocation};
pub use crate::client::access::enroll_in;
pub use crate::client::agent_histories::agent_histories;
pub use crate::client::agent_sites::report_site;
pub use crate::client::bookings::Bookings;
pub use crate::client::chat::chat_with_chunks;
pub use crate::client::corrections::corrections;
pub use crate::client::demand::{announce, demand};
pub use crate::client::disk_use::stored_bytes;
pub use crate::client::download::sources::BaseFile;
pub use crate::client::download::turns::ask_for_turn;
pub use crate::client::group_stops::stop_group;
pub use crate::client::job_views::{JobViews, ReadsJobs};
pub use crate::client::judges::{grade_as_user, grade_for_job, pinned_name_of_model};
pub use crate::client::loops::send_loop_frame;
pub use crate::client::pipelines::{check_pipeline, submit_pipeline};
pub use crate::client::registry::Models;
pub use crate::client::retry::extend_retries;
pub use crate::client::retry_period::RetryPeriod;
pub use crate::client::speeds::speeds;
pub use crate::client::sweep_control::{adjust_sweep, as_retries, sweep_spec};
pub use crate::client::transport::RETRIED_HEADER;
pub use crate::client::unreachable::OTHER_PROTOCOL;
pub use crate::client::watch::{JobEvent, JobWatch};
pub use crate::client::watch_jobs::LineWatch;
pub use crate::connections::is_of_own_account;
pub use crate::convert::extended::Extended;
pub use crate::convert::gpu_location::{gpu_location_of, set_gpu_location};
pub use crate::convert::job::check_model;
pub use crate::convert::json::{from_json, to_json};
pub use crate::disk_warning::DiskWarning;
pub use crate::tls::acceptor::{Channel, channel_of};
pub use crate::tls::bundle::has_authority;

/// Limits that users meet. The manual's page of limits must show each.
pub mod limits {
    pub use crate::client::retry_period::RECONNECT_PERIOD;
    pub use crate::client::retry_period::WAIT_PERIOD;
    pub use crate::connections::HANDSHAKE_WITHIN;
    pub use crate::connections::PEER_DIVISOR;
    pub use crate::connections::SILENCE_MAX;
    pub use crate::disk_warning::WARNING_BYTES_MAX;
    pub use crate::disk_warning::WARNING_PERCENT;
    pub use crate::tls::authority::HANDSHAKE as TLS_HANDSHAKE_WITHIN;
    pub use crate::tls::host_certificate::FILE_BYTES_MAX as TLS_FILE_BYTES_MAX;
}
