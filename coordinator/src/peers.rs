//! Open links to the other coordinators, and the credentials for them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use fleetune_proto::members::MemberId;
use fleetune_proto::protocol::set_own_version;
use fleetune_proto::tls::{Credentials, member_channel};
use fleetune_proto::v1;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::clock::RemoteClock;
use crate::error::Error;
use crate::raft::{Members, Network, Outgoing};
use crate::rules::MemberRules;

/// Header with the id of the sending member. With TLS, its certificate counts instead.
pub(crate) const SENDER: &str = "fleetune-member";
/// Header with the sender's URL, for a receiver whose log is too old to have it.
pub(crate) const SENDER_ADDRESS: &str = "fleetune-address";
/// Header with the id of the cluster and of the receiver, because another node may have taken its
/// address.
pub(crate) const RECEIVER: &str = "fleetune-receiver";
/// Header with the client of a request that a member forwards. It counts only in requests of members.
pub(crate) const FORWARDED: &str = "fleetune-forwarded";

/// Connections to one member besides raft's own. Each takes 1,024 streams.
const CONNECTIONS: usize = 8;

/// Channel whose requests identify this member.
pub(crate) type PeerChannel = InterceptedService<Channel, MemberHeaders>;

#[derive(Clone, Debug)]
pub(crate) struct MemberHeaders([(&'static str, MetadataValue<Ascii>); 3]);

impl Interceptor for MemberHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (name, value) in &self.0 {
            request.metadata_mut().insert(*name, value.clone());
        }
        // A forwarded request keeps the version of its client.
        if !request.metadata().contains_key(FORWARDED) {
            set_own_version(request.metadata_mut().as_mut());
        }
        Ok(request)
    }
}

/// Link to a member that answers. A new one replaces it after an interruption, with new connections.
#[derive(Debug)]
pub(crate) struct Link {
    /// Cancelled when the member stops answering. Requests on its channels may hang after that.
    pub(crate) lost: CancellationToken,
    /// The first one is for requests without credentials.
    channels: Vec<PeerChannel>,
    used: AtomicUsize,
    messages: mpsc::Sender<Vec<u8>>,
    /// Index of a snapshot, and its raft message.
    snapshots: mpsc::Sender<(u64, Vec<u8>)>,
    pub(crate) report: Mutex<v1::MemberReport>,
    pub(crate) clock: RemoteClock,
    /// Rules of the member when the link was opened, if it has sent any.
    pub(crate) rules: Option<MemberRules>,
}

impl Link {
    /// Creates a link. `connect` returns a channel that connects on first use.
    pub(crate) fn new(
        connect: impl Fn() -> Result<PeerChannel, Error>,
        messages: mpsc::Sender<Vec<u8>>,
        snapshots: mpsc::Sender<(u64, Vec<u8>)>,
        report: v1::MemberReport,
        rules: Option<MemberRules>,
    ) -> Result<Self, Error> {
        let channels = (0..=CONNECTIONS).map(|_| connect()).collect::<Result<_, _>>()?;
        let clock = RemoteClock::default();
        clock.record(report.clock_ms);
        let (lost, used, report) = (CancellationToken::new(), AtomicUsize::new(0), report.into());
        Ok(Self { lost, channels, used, messages, snapshots, report, clock, rules })
    }

    /// Returns one of the channels, in turn. None of them delays raft's messages.
    pub(crate) fn channel(&self) -> PeerChannel {
        self.channels[1 + self.used.fetch_add(1, Ordering::Relaxed) % CONNECTIONS].clone()
    }

    /// Returns the channel for requests without valid credentials, so that strangers block no others.
    pub(crate) fn channel_for_strangers(&self) -> PeerChannel {
        self.channels[0].clone()
    }
}

/// Open links by member. Raft sends through them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Links(Arc<RwLock<HashMap<u64, Arc<Link>>>>);

impl Network for Links {
    fn send(&mut self, to: u64, message: Outgoing) -> bool {
        self.0.read().get(&to).is_some_and(|link| match message {
            Outgoing::Message(message) => link.messages.try_send(message).is_ok(),
            Outgoing::Snapshot { index, message } => {
                link.snapshots.try_send((index, message)).is_ok()
            }
        })
    }
}

/// Needed blobs without enough copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlobCounts {
    /// Number that this member lacks; `None` until it has checked.
    pub(crate) missing: Option<u64>,
    /// Number that fewer than a majority of the voters have. Only the leader counts them.
    pub(crate) under_replicated: u64,
}

#[derive(Debug)]
pub(crate) struct Peers {
    id: u64,
    cluster: String,
    /// URL of this member; empty if only its record has one.
    address: String,
    /// `None` on loopback.
    credentials: Option<Credentials>,
    links: Links,
    /// URLs that members have sent with their own links.
    heard: Mutex<HashMap<u64, String>>,
    /// Reasons why links are closed.
    problems: Mutex<HashMap<u64, String>>,
    /// Members whose last link has failed for their protocol number.
    of_other_protocol: Mutex<HashSet<u64>>,
    changed: watch::Sender<()>,
    blob_counts: Mutex<BlobCounts>,
    /// Cancelled when another member answers that this one was removed.
    pub(crate) removed: CancellationToken,
}

impl Peers {
    pub(crate) fn new(
        (id, cluster): (u64, String),
        address: String,
        credentials: Option<Credentials>,
        links: Links,
    ) -> Self {
        let (heard, problems, changed, removed) = Default::default();
        let blob_counts = Mutex::new(BlobCounts::default());
        Self {
            id,
            cluster,
            address,
            credentials,
            links,
            heard,
            problems,
            of_other_protocol: Mutex::default(),
            changed,
            blob_counts,
            removed,
        }
    }

    /// Returns the start of all members' URLs.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.credentials.is_some() { "https://" } else { "http://" }
    }

    /// Returns the URL of this member; empty if no other has needed one yet.
    pub(crate) fn address(&self, members: &Members) -> String {
        let recorded = members.get(self.id).map(|member| &member.profile.address);
        let mut known = std::iter::once(&self.address).chain(recorded);
        known.find(|it| it.starts_with(self.scheme())).cloned().unwrap_or_default()
    }

    /// Returns the value of [`RECEIVER`] for a member.
    pub(crate) fn receiver(&self, id: u64) -> String {
        format!("{} {}", self.cluster, MemberId(id))
    }

    /// Returns the URLs of all others that this member needs links to.
    pub(crate) fn addresses(&self, members: &Members) -> HashMap<u64, String> {
        let recorded = members.iter().map(|(id, member)| (id, member.profile.address.clone()));
        let all = recorded.chain(self.heard.lock().clone());
        all.filter(|(id, _)| *id != self.id && !members.was_removed(*id)).collect()
    }

    /// Takes note of the URL that a member has sent.
    pub(crate) fn hear(&self, id: u64, address: &str) {
        if address.starts_with(self.scheme())
            && self.heard.lock().insert(id, address.into()).as_deref() != Some(address)
        {
            self.changed.send_replace(());
        }
    }

    /// Returns a channel to the member `to` at `url`, which connects on first use.
    pub(crate) fn connect(&self, to: u64, url: &str, own_url: &str) -> Result<PeerChannel, Error> {
        let invalid = |error: &dyn std::error::Error| Error::Invalid(format!("`{url}`: {error}"));
        let header = |name, value: &str| match value.parse() {
            Ok(value) => Ok((name, value)),
            Err(error) => Err(invalid(&error)),
        };
        let headers = MemberHeaders([
            header(SENDER, &MemberId(self.id).to_string())?,
            header(SENDER_ADDRESS, own_url)?,
            header(RECEIVER, &self.receiver(to))?,
        ]);
        let channel = member_channel(url, self.credentials.as_ref()).map_err(|it| invalid(&it))?;
        Ok(InterceptedService::new(channel, headers))
    }

    /// Returns the link to a member, if it answers.
    pub(crate) fn link(&self, id: u64) -> Option<Arc<Link>> {
        self.links.0.read().get(&id).cloned()
    }

    /// Returns the last report of a member, if it answers.
    pub(crate) fn report(&self, id: u64) -> Option<v1::MemberReport> {
        Some(*self.link(id)?.report.lock())
    }

    /// Returns why a member does not answer.
    pub(crate) fn problem(&self, id: u64) -> Option<String> {
        self.problems.lock().get(&id).cloned()
    }

    /// Returns whether a member has no link because of its protocol number.
    pub(crate) fn has_other_protocol(&self, id: u64) -> bool {
        self.of_other_protocol.lock().contains(&id)
    }

    pub(crate) fn set_other_protocol(&self, id: u64, is_other: bool) {
        let mut members = self.of_other_protocol.lock();
        if is_other {
            members.insert(id);
        } else {
            members.remove(&id);
        }
    }

    pub(crate) fn open(&self, id: u64, link: Arc<Link>) {
        self.set_other_protocol(id, false);
        self.problems.lock().remove(&id);
        self.links.0.write().insert(id, link);
        self.changed.send_replace(());
    }

    /// Closes the link to a member, if there is one. Returns whether the problem is a new one.
    pub(crate) fn close(&self, id: u64, problem: &str) -> bool {
        if let Some(link) = self.links.0.write().remove(&id) {
            link.lost.cancel();
            self.changed.send_replace(());
        }
        self.problems.lock().insert(id, problem.into()).as_deref() != Some(problem)
    }

    /// Returns a receiver that is notified when a link opens or closes, or an address changes.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) fn blob_counts(&self) -> BlobCounts {
        *self.blob_counts.lock()
    }

    pub(crate) fn set_blob_counts(&self, counts: BlobCounts) {
        *self.blob_counts.lock() = counts;
    }
}
