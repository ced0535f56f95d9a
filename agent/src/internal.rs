//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use fleetune_blobs::internal::private_tempdir;

pub use crate::allocation::Allocation;
pub use crate::child_failure::failure_of;
pub use crate::fleet_models::FleetModels;
pub use crate::isolation::{SANDBOX_REMEDY, sandbox};
pub use crate::local::train_with_models;
pub use crate::preflight::preflight_confined;
pub use crate::probe::answers::nvml_answers;
pub use crate::probe::check::first_gpu;
pub use crate::probe::settings::device_of;
pub use crate::roster::{computes_on_cpu, keeps_numbering};
pub use crate::runner::trial::{Trial, TrialError};
pub use crate::trial_gpus::{CudaDriver, TrialGpu};
pub use crate::workstation::{meant_gpus, run_in};

/// Limits that users meet. The manual's page of limits must show each.
pub mod limits {
    pub use crate::order::TOOL_REQUEST_BYTES_MAX;
    pub use crate::outbox::RESEND_AGE_MAX;
    pub use crate::preflight::ALLOCATED_BYTES_MAX as PREFLIGHT_BYTES_MAX;
    pub use crate::runner::lines::LINES_BURST;
    pub use crate::runner::lines::LINES_PER_SECOND;
    pub use crate::server::QUEUE as SERVER_QUEUE;
}
