//! Limits that users meet. The manual's page of limits must show each.

pub use crate::client::retry_period::RECONNECT_PERIOD;
pub use crate::client::retry_period::WAIT_PERIOD;
pub use crate::connections::HANDSHAKE_WITHIN;
pub use crate::connections::PEER_DIVISOR;
pub use crate::connections::SILENCE_MAX;
pub use crate::disk_warning::WARNING_BYTES_MAX;
pub use crate::disk_warning::WARNING_PERCENT;
pub use crate::tls::authority::HANDSHAKE as TLS_HANDSHAKE_WITHIN;
pub use crate::tls::host_certificate::FILE_BYTES_MAX as TLS_FILE_BYTES_MAX;
