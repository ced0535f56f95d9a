//! Client of the coordinator for front ends and agents, with typed methods and retries.
//!
//! A [`Client`] is cheap to clone and connects on first use. Requests are retried while the
//! coordinator is unavailable for a short time. A submit has a request id, so that a retry does not
//! create a second job.

mod access;
mod accounting;
mod blobs;
mod blocking;
mod chat;
mod cluster;
mod compare;
mod control;
mod download;
mod error;
#[cfg(test)]
mod flaky;
mod fleet;
mod hub;
mod retry;
mod unreachable;
mod watch;
mod watch_jobs;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::Notify;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::tls::{Credentials, Proof, ServerKind};
use crate::v1::access_client::AccessClient;
use crate::v1::blobs_client::BlobsClient;
use crate::v1::fleet_client::FleetClient;

pub use access::{AgentCertificate, Identities};
pub use blobs::hash_file;
pub use chat::ChatEvent;
pub use download::{BlobSources, Peer};
pub use error::{ClientError, ErrorCode};
pub use fleet::Outcome;
pub use hub::HubFileState;
pub use unreachable::why_unreachable;
pub use watch::{LogLine, Logs, Watch, WatchEvent};
pub use watch_jobs::WatchJobs;

/// A page of thousands of jobs, or agents with long lists of what they keep.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// Connection to a coordinator.
#[derive(Clone, Debug)]
pub struct Client {
    /// Replaced when an agent's certificate is renewed.
    connection: Arc<RwLock<Connection>>,
    address: Arc<str>,
    /// Whether the coordinator has ever answered. If so, requests are retried for longer.
    answered: Arc<AtomicBool>,
    /// Id of the upload that this client's blobs belong to; empty for none.
    upload: Arc<str>,
    /// Signalled when the server refuses the certificate of this client.
    refused: Arc<Notify>,
}

/// Channel to a server, with the proof of the client's identity.
#[derive(Clone, Debug)]
struct Connection {
    channel: Channel,
    header: AuthorizationHeader,
    /// Absent without TLS.
    credentials: Option<Arc<Credentials>>,
}

/// Adds the token of a user to every request.
#[derive(Clone, Debug, Default)]
pub(crate) struct AuthorizationHeader(Option<MetadataValue<Ascii>>);

impl Interceptor for AuthorizationHeader {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

/// Channel with the proof of the client's identity.
pub(crate) type AuthorizedChannel = InterceptedService<Channel, AuthorizationHeader>;

impl Connection {
    fn open(
        url: &str,
        server: ServerKind,
        credentials: Option<Arc<Credentials>>,
    ) -> Result<Self, ClientError> {
        let scheme = if credentials.is_some() { "https" } else { "http" };
        let invalid = || {
            ClientError::new(ErrorCode::Invalid, format!("`{url}` is not a coordinator's address"))
                .with_hint(format!("write it as {scheme}://HOST:PORT, such as gpu-box:7070"))
        };
        let mut endpoint = Endpoint::from_shared(url.to_owned()).map_err(|_| invalid())?;
        let uri = endpoint.uri();
        if uri.scheme_str() != Some(scheme) || uri.port().is_none() || uri.host().is_none() {
            return Err(invalid());
        }
        let mut header = AuthorizationHeader::default();
        if let Some(credentials) = &credentials {
            let (config, verifier) = credentials.client_config(server);
            let refused = |error: tonic::transport::Error| {
                ClientError::new(ErrorCode::Internal, format!("TLS: {error}"))
            };
            endpoint = endpoint.tls_config_with_verifier(config, verifier).map_err(refused)?;
            if let Proof::Secret(secret) = &credentials.proof {
                header.0 = format!("Bearer {secret}").parse().ok();
            }
        }
        let channel = endpoint
            // Long enough for one lost packet, and short enough that a wrong address is reported soon.
            .connect_timeout(Duration::from_millis(2500))
            .tcp_nodelay(true)
            .http2_keep_alive_interval(Duration::from_secs(10))
            .keep_alive_timeout(Duration::from_secs(20))
            .keep_alive_while_idle(true)
            .connect_lazy();
        Ok(Self { channel, header, credentials })
    }
}

impl Client {
    /// Creates a client for a coordinator on this machine, such as `http://127.0.0.1:7070`. It
    /// connects on first use, without TLS.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if the address is invalid.
    pub fn connect(address: &str) -> Result<Self, ClientError> {
        Self::open(address, ServerKind::Coordinator, None)
    }

    /// Creates a client for a coordinator with TLS, such as `https://gpu-box:7070`. It connects on
    /// first use.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if the address is invalid.
    pub fn connect_with(address: &str, credentials: Credentials) -> Result<Self, ClientError> {
        Self::open(address, ServerKind::Coordinator, Some(Arc::new(credentials)))
    }

    /// Creates a client for the blobs of another agent in the same fleet.
    fn connect_peer(&self, address: &str) -> Result<Self, ClientError> {
        let credentials = self.connection.read().credentials.clone();
        Self::open(address, ServerKind::Agent, credentials)
    }

    fn open(
        address: &str,
        server: ServerKind,
        credentials: Option<Arc<Credentials>>,
    ) -> Result<Self, ClientError> {
        let scheme = if credentials.is_some() { "https" } else { "http" };
        let url = match address.contains("://") {
            true => address.to_owned(),
            false => format!("{scheme}://{address}"),
        };
        let connection = Arc::new(RwLock::new(Connection::open(&url, server, credentials)?));
        let (answered, refused) = Default::default();
        Ok(Self { connection, address: url.into(), answered, upload: "".into(), refused })
    }

    /// Takes note of a failed request on [`Client::channel`], as the typed methods do by themselves.
    pub fn note_failure(&self, status: &Status) {
        if unreachable::is_refused_certificate(status) {
            self.refused.notify_one();
        }
    }

    /// Waits until the server may have refused the certificate of this client or of one of its clones.
    pub async fn certificate_refused(&self) {
        self.refused.notified().await;
    }

    /// Uses other credentials for new connections of this client and all its clones. Requests in
    /// progress continue.
    ///
    /// # Errors
    /// As [`Client::connect_with`].
    pub fn renew(&self, credentials: Credentials) -> Result<(), ClientError> {
        let credentials = Some(Arc::new(credentials));
        let renewed = Connection::open(&self.address, ServerKind::Coordinator, credentials)?;
        *self.connection.write() = renewed;
        Ok(())
    }

    /// Returns a client for an upload of several files. The coordinator keeps all of them until 10
    /// minutes after the last request for any of them, independent of the duration of the upload.
    /// `id` must be unique among uploads, such as a UUID.
    #[must_use]
    pub fn for_upload(&self, id: &str) -> Self {
        Self { upload: id.into(), ..self.clone() }
    }

    /// Returns whether the coordinator identifies this client's user.
    #[must_use]
    pub fn is_identified(&self) -> bool {
        self.connection.read().credentials.is_some()
    }

    /// Returns the address as a URL.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the gRPC channel, for services without typed methods here (an agent's session).
    #[must_use]
    pub fn channel(&self) -> Channel {
        self.connection.read().channel.clone()
    }

    fn authorized(&self) -> AuthorizedChannel {
        let connection = self.connection.read();
        InterceptedService::new(connection.channel.clone(), connection.header.clone())
    }

    fn fleet(&self) -> FleetClient<AuthorizedChannel> {
        FleetClient::new(self.authorized()).max_decoding_message_size(REPLY_BYTES_MAX)
    }

    fn blobs(&self) -> BlobsClient<AuthorizedChannel> {
        BlobsClient::new(self.authorized())
    }

    fn access(&self) -> AccessClient<AuthorizedChannel> {
        AccessClient::new(self.authorized())
    }
}

/// Returns whether a client connects to `address` with TLS. An address without a scheme uses it
/// unless it is a loopback address.
#[must_use]
pub fn uses_tls(address: &str) -> bool {
    match address.split_once("://") {
        Some((scheme, _)) => scheme == "https",
        None => {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let host = host.trim_start_matches('[').trim_end_matches(']');
            let is_loopback = |ip: IpAddr| ip.is_loopback();
            host != "localhost" && !host.parse().is_ok_and(is_loopback)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_is_reached_without_tls() {
        for plain in ["localhost:7070", "127.0.0.1:7070", "[::1]:7070", "http://gpu-box:7070"] {
            assert!(!uses_tls(plain), "{plain}");
        }
        for secured in ["gpu-box:7070", "10.0.0.1:7070", "https://127.0.0.1:7070"] {
            assert!(uses_tls(secured), "{secured}");
        }
    }

    #[tokio::test]
    async fn an_address_is_a_host_and_a_port() {
        for good in ["127.0.0.1:7070", "http://gpu-box:7070", "[::1]:7070"] {
            assert!(Client::connect(good).is_ok(), "{good}");
        }
        for bad in ["", "gpu-box", "https://a:1", "http://", "a b:1"] {
            assert_eq!(Client::connect(bad).unwrap_err().code, ErrorCode::Invalid, "{bad}");
        }
    }

    #[tokio::test]
    async fn an_unreachable_coordinator_is_named_with_its_address() {
        let error = Client::connect("127.0.0.1:1").unwrap().agents().await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Unavailable);
        assert!(error.message.starts_with("no coordinator answers at http://127.0.0.1:1: "));
        assert!(error.hint.unwrap().contains("fleetune up"));
    }
}
