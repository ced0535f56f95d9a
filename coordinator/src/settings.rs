//! Settings of a coordinator.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use fleetune_hub::Access;
use fleetune_proto::tls::Token;
use fleetune_shared::NotifyTarget;

use crate::tls::TlsSettings;

/// Default time for which a blob that nothing refers to stays after its last use.
pub const BLOB_AGE_MIN: Duration = Duration::from_secs(600);
/// Default address. Only this machine can connect to it, because clients are not authenticated.
pub const LISTEN_DEFAULT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7070);

/// Way into a running fleet, for a further coordinator.
#[derive(Clone, Debug)]
pub struct Join {
    /// Address of any coordinator of the fleet.
    pub address: String,
    /// Token for a coordinator; `None` on loopback.
    pub token: Option<Token>,
}

/// Settings of a coordinator.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Folder for the log, blobs and journals. Each coordinator needs its own.
    pub data_dir: PathBuf,
    /// Address for users and agents; port 0 selects a free port.
    pub listen: SocketAddr,
    /// Fleet that an empty folder joins. Without one, it founds a new fleet.
    pub join: Option<Join>,
    /// `HOST:PORT` at which other coordinators and clients reach this one. By default, it follows
    /// from `listen`, or from the route of the first join.
    pub advertise: Option<String>,
    /// Names and certificates for clients on other machines.
    pub tls: TlsSettings,
    /// Time between two heartbeats of an agent.
    pub heartbeat: Duration,
    /// Time that an agent may be silent before its jobs return to the queue.
    pub lease: Duration,
    /// Number of log entries after which a snapshot replaces them.
    pub snapshot_entries: u64,
    /// Time that blobs without a job are kept after the last request for their upload.
    pub blob_age_min: Duration,
    /// Time that the files of ended jobs are kept. `None` keeps them until a user removes them.
    pub keep_results: Option<Duration>,
    /// Time without a request after which a server ends.
    pub server_idle: Duration,
    /// Time that a request waits for its server.
    pub server_wait: Duration,
    /// Receivers of messages about all jobs and sweeps that end.
    pub notify: Vec<NotifyTarget>,
    /// The only hub from which models are downloaded. Without one, users upload them.
    pub hub: Option<Access>,
}

impl Settings {
    /// Returns the default settings with this data folder.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            listen: LISTEN_DEFAULT,
            join: None,
            advertise: None,
            tls: TlsSettings::default(),
            heartbeat: Duration::from_secs(1),
            lease: Duration::from_secs(10),
            snapshot_entries: 8192,
            blob_age_min: BLOB_AGE_MIN,
            keep_results: None,
            server_idle: Duration::from_secs(600),
            server_wait: Duration::from_secs(60),
            notify: Vec::new(),
            hub: None,
        }
    }
}
