//! Client of the coordinator for front ends and agents, with typed methods and retries.
//!
//! A [`Client`] is cheap to clone and connects on first use. Requests are retried while the
//! coordinator is unavailable for a short time. A request has an id, so that a retry applies no
//! change twice.
//!
//! ```text
//!   typed method ─▶ retry ─▶ transport ─▶ router ─▶ connection to one member
//!                                           └─▶ search ─▶ directory ◀─▶ address book
//! ```

pub mod access;
mod accounting;
mod address_book;
mod addresses;
mod admission;
pub mod agent_histories;
pub mod agent_sites;
mod annotations;
mod ask;
mod backup;
mod blobs;
mod blocking;
pub mod bookings;
pub mod chat;
mod cluster;
mod compare;
mod connection;
mod control;
pub mod corrections;
mod date;
pub mod demand;
mod directory;
pub mod disk_use;
pub mod download;
mod error;
#[cfg(test)]
mod flaky;
mod fleet;
mod fleet_views;
mod greeting;
pub mod group_stops;
mod hub;
pub mod job_views;
pub mod judges;
mod last_change;
mod line_position;
mod loop_jobs;
pub mod loops;
pub mod pipelines;
pub mod registry;
mod remarks;
pub mod retry;
pub mod retry_period;
mod router;
mod scrub;
mod search;
pub mod speeds;
pub mod sweep_control;
pub mod transport;
pub mod unreachable;
pub mod watch;
pub(crate) mod watch_jobs;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Notify;
use tonic::Status;
use tonic::transport::Channel;

use crate::routes::route::REPLY_BYTES_MAX;
use crate::tls::{Credentials, ServerKind};
use crate::v1::access_client::AccessClient;
use crate::v1::blobs_client::BlobsClient;
use crate::v1::fleet_client::FleetClient;
use crate::waiting::{Notices, Waiting};
use connection::Connector;
use directory::Directory;
use router::Router;

pub use access::{AgentCertificate, Identities};
pub use address_book::AddressBook;
pub use addresses::{host_and_port, split_addresses, uses_tls};
pub use backup::BackupParts;
pub use blobs::hash_file;
pub use chat::ChatEvent;
pub use date::fleet_ahead_ms;
pub use download::{BlobSources, Peer};
pub use error::{ClientError, ErrorCode};
pub use fleet::Outcome;
pub use hub::HubFileState;
pub use last_change::{LAST_CHANGE_HEADER, LOST_CHANGE_HEADER};
pub use line_position::LinePosition;
pub use loops::{LoopEvent, LoopStream};
pub use remarks::Remarks;
pub use transport::{REQUEST_ID_HEADER, SKIP_PREFLIGHT_HEADER, Transport};
pub use unreachable::{is_other_account, why_unreachable};
pub use watch::{LogLine, Logs};

/// Connection to the coordinators of a fleet.
#[derive(Clone, Debug)]
pub struct Client {
    router: Arc<Router>,
    /// URL of the first given address.
    address: Arc<str>,
    /// Id of the upload that this client's blobs belong to; empty for none.
    upload: Arc<str>,
    /// Signalled when the server refuses the certificate of this client.
    refused: Arc<Notify>,
    skips_preflight: bool,
    last_change: Option<Arc<last_change::LastChange>>,
    notices: Notices,
}

impl Client {
    /// Creates a client for a coordinator on this machine, such as `http://127.0.0.1:7070`, or for
    /// several with commas. It connects on first use, without TLS.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if an address is invalid.
    pub fn connect(address: &str) -> Result<Self, ClientError> {
        Self::open(address, Connector { server: ServerKind::Coordinator, credentials: None })
    }

    /// Creates a client for a coordinator with TLS, such as `https://gpu-box:7070`, or for several
    /// with commas. It connects on first use.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if an address is invalid.
    pub fn connect_with(address: &str, credentials: Credentials) -> Result<Self, ClientError> {
        let credentials = Some(Arc::new(credentials));
        Self::open(address, Connector { server: ServerKind::Coordinator, credentials })
    }

    /// Creates a client for the blobs of another agent in the same fleet.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if the address is invalid.
    pub fn connect_peer(&self, address: &str) -> Result<Self, ClientError> {
        Self::open(
            address,
            Connector { server: ServerKind::Agent(None), ..self.router.connector() },
        )
    }

    /// Does the same for a server whose answers no hash verifies. With TLS it must have the certificate of `agent`.
    ///
    /// # Errors
    /// As [`Self::connect_peer`].
    pub fn connect_agent(
        &self,
        address: &str,
        agent: fleetune_shared::AgentName,
    ) -> Result<Self, ClientError> {
        Self::open(
            address,
            Connector { server: ServerKind::Agent(Some(agent)), ..self.router.connector() },
        )
    }

    fn open(list: &str, connector: Connector) -> Result<Self, ClientError> {
        let given = addresses::urls(list, connector.scheme());
        given.iter().try_for_each(|url| connector.endpoint(url).map(drop))?;
        // Splitting gives at least one part.
        let address: Arc<str> = given[0].as_str().into();
        let authority = connector.credentials.as_ref().map(|it| it.authority);
        let router = Router::new(connector, Arc::new(Directory::new(given, authority)), &address)?;
        let (upload, refused) = ("".into(), Arc::default());
        Ok(Self {
            router,
            address,
            upload,
            refused,
            skips_preflight: false,
            last_change: None,
            notices: Notices::default(),
        })
    }

    /// Adds the members that `book` has for this fleet, and writes to it those that are learned.
    /// The reader of [`Self::telling`] learns if another cluster has replaced the remembered one.
    #[must_use]
    pub fn remembering(self, book: AddressBook) -> Self {
        let router = &self.router;
        router.directory.remember_in(book);
        router.directory.tell(self.notices.clone());
        if let Some(url) = router.directory.candidates().first().filter(|it| ***it != *self.address)
        {
            // An invalid entry leaves the given address in use.
            let _ = router.reconnect(router.connector(), url);
        }
        self
    }

    /// Returns a client that tells `notices` why its requests wait, in place of the log.
    #[must_use]
    pub fn telling(&self, notices: Notices) -> Self {
        Self { notices, ..self.clone() }
    }

    /// Returns the state of a loop that repeats requests of this client.
    pub fn waiting_for(&self, what: impl Into<String>) -> Waiting {
        self.notices.waiting_for(what)
    }

    /// Returns a client with the same credentials and members, and with a connection of its own.
    ///
    /// # Errors
    /// As [`Client::connect_with`].
    pub fn with_own_connection(&self) -> Result<Self, ClientError> {
        let directory = Arc::clone(&self.router.directory);
        let router = Router::new(self.router.connector(), directory, &self.current_address())?;
        Ok(Self { router, refused: Arc::default(), ..self.clone() })
    }

    /// Takes note of a failed request on [`Client::transport`] or [`Client::channel`], as the typed
    /// methods do by themselves.
    pub fn note_failure(&self, status: &Status) {
        if error::is_transient(status) {
            self.router.distrust();
        }
        if unreachable::is_refused_certificate(status) {
            self.refused.notify_one();
        }
    }

    /// Takes note that the coordinator has answered, so that requests are retried for longer.
    fn note_answer(&self) {
        self.router.answered.store(true, Ordering::Relaxed);
    }

    /// Converts the status of a failed request. A failed connection names all addresses.
    fn error_of(&self, status: &Status) -> ClientError {
        ClientError::from_status(status, &self.addresses().join(", "))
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
        let connector = Connector { server: ServerKind::Coordinator, credentials };
        self.router.reconnect(connector, &self.current_address())
    }

    /// Returns a client for an upload of several files. The coordinator keeps all of them until 10
    /// minutes after the last request for any of them, independent of the duration of the upload.
    /// `id` must be unique among uploads, such as a UUID.
    #[must_use]
    pub fn for_upload(&self, id: &str) -> Self {
        Self { upload: id.into(), ..self.clone() }
    }

    /// Returns a client whose submissions the coordinator queues without reading their files, for a
    /// caller that has checked them.
    #[must_use]
    pub fn without_preflight(&self) -> Self {
        Self { skips_preflight: true, ..self.clone() }
    }

    /// Returns whether the coordinator identifies this client's user.
    #[must_use]
    pub fn is_identified(&self) -> bool {
        self.router.connector().credentials.is_some()
    }

    /// Returns the first given address as a URL.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the URL of the member that gets the next request, unless it fails to answer.
    #[must_use]
    pub fn current_address(&self) -> String {
        self.router.connection().url.to_string()
    }

    /// Returns one URL for programs that take no list: the first given one if it reaches the leader,
    /// because the user may have chosen its name for a certificate, and else that of the member in use.
    pub async fn answering_address(&self) -> String {
        let current = self.current_address();
        let within = Duration::from_secs(2);
        if current == *self.address || self.router.try_member(&self.address, within).await.is_none()
        {
            return current;
        }
        self.address.to_string()
    }

    /// Returns all URLs that this client may use, given or learned.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.router.directory.candidates()
    }

    /// Returns the learned URLs of the members, the leader's first. It is empty before the first
    /// reply, and for a single coordinator at a given address.
    #[must_use]
    pub fn member_addresses(&self) -> Vec<String> {
        self.router.directory.members()
    }

    /// Returns the channel to the fleet, for services without typed methods here (an agent's session).
    #[must_use]
    pub fn transport(&self) -> Transport {
        Transport {
            router: Arc::clone(&self.router),
            skips_preflight: self.skips_preflight,
            last_change: self.last_change.clone(),
        }
    }

    /// Returns the gRPC channel to the member in use. It sends no token and no protocol
    /// number, and stays with that member.
    #[must_use]
    pub fn channel(&self) -> Channel {
        self.router.connection().channel
    }

    fn fleet(&self) -> FleetClient<Transport> {
        FleetClient::new(self.transport()).max_decoding_message_size(REPLY_BYTES_MAX)
    }

    fn blobs(&self) -> BlobsClient<Transport> {
        BlobsClient::new(self.transport())
    }

    fn access(&self) -> AccessClient<Transport> {
        AccessClient::new(self.transport())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_is_a_host_and_a_port() {
        for good in ["127.0.0.1:7070", "http://gpu-box:7070", "[::1]:7070", "a:1, b:2"] {
            assert!(Client::connect(good).is_ok(), "{good}");
        }
        for bad in ["", "gpu-box", "https://a:1", "http://", "a b:1", "a:1,", "a:1,https://b:1"] {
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
