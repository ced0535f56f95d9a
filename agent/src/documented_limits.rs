//! Limits that users meet. The manual's page of limits must show each.

pub use crate::order::TOOL_REQUEST_BYTES_MAX;
pub use crate::outbox::RESEND_AGE_MAX;
pub use crate::preflight::ALLOCATED_BYTES_MAX as PREFLIGHT_BYTES_MAX;
pub use crate::runner::lines::LINES_BURST;
pub use crate::runner::lines::LINES_PER_SECOND;
pub use crate::server::QUEUE as SERVER_QUEUE;
