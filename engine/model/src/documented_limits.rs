//! Limits that users meet. The manual's page of limits must show each.

pub use crate::adapter::disk::CONFIG_BYTES_MAX as ADAPTER_CONFIG_BYTES_MAX;
pub use crate::encoder::TOKENS_MAX as ENCODER_TOKENS_MAX;
pub use crate::weights::files::INDEX_BYTES_MAX;
