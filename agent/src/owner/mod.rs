//! Priority of the owner: decides whether the GPU is available for jobs.
//!
//! ```text
//!   probe ── processes, load and temperature ─────┐
//!   presence ── time of the last input ───────────┼─▶ availability ─▶ Availability, within the offer
//!   host_pressure ── memory of the machine ───────┤
//!   policy, clocks ───────────────────────────────┘
//! ```
//!
//! `watch` measures, and `availability` decides. The session (`crate::session`) makes jobs leave when
//! the GPU becomes unavailable, even without a connection to the coordinator.

mod availability;
mod baseline;
mod crowding;
mod host_pressure;
mod hours;
mod policy;
mod presence;
mod watch;

pub(crate) use host_pressure::HostPressure;
pub use hours::{Hours, HoursError, Opening};
pub use policy::{ActivityTriggers, ActivityTriggersError, OwnerPolicy};
pub use watch::TimeZoneError;
pub(crate) use watch::{GpuStatus, time_zone, watch};
