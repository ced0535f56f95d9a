//! Connections between the coordinators of a fleet.

use std::time::Duration;

use tonic::transport::{Channel, Endpoint, Error};

use super::{Credentials, ServerKind};
use crate::own_server::lazy_channel;

/// Bytes of one reply that may wait for their reader.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The same for all 1,024 replies of a connection, so that slow readers block no others.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// Returns a channel to another coordinator, which connects on first use. `credentials` is `None`
/// on loopback.
///
/// # Errors
/// `url` is invalid, or the credentials are.
pub fn member_channel(url: &str, credentials: Option<&Credentials>) -> Result<Channel, Error> {
    let mut endpoint = Endpoint::from_shared(url.to_owned())?;
    if let Some(credentials) = credentials {
        let (config, verifier) = credentials.client_config(ServerKind::Coordinator);
        endpoint = endpoint.tls_config_with_verifier(config, verifier)?;
    }
    let endpoint = endpoint
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keep_alive_interval(Duration::from_secs(10))
        .keep_alive_timeout(Duration::from_secs(20));
    Ok(lazy_channel(&endpoint, Duration::from_millis(1500)))
}
