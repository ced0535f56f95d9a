//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::client::job_views::{JobViews, ReadsJobs};
pub use crate::client::watch::{JobEvent, JobWatch};
pub use crate::client::watch_jobs::LineWatch;
pub use crate::convert::extended::Extended;
