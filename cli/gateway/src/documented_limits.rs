//! Limits that users meet. The manual's page of limits must show each.

pub use crate::jobs::OPEN_JOBS_MAX;
pub use crate::results::RUNNING_BYTES_MAX;
pub use crate::routes::body::BODY_BYTES_MAX;
