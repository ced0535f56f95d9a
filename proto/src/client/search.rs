//! Search for a member that reaches the leader.
//!
//! ```text
//!   the connection in use           ping ──────────────────────────▶ the first reply of a leader wins
//!   a new one to the same member    ··· hedging delay ··· ping ────▶
//!   all other members               ··· twice that delay ··· ping ─▶
//! ```
//!
//! A member is left only for one that answers, so a slow network changes nothing. The new connection
//! tells a frozen member from a connection that a transfer fills.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

use super::connection::{Connection, Connector};
use super::directory::{Directory, Introduction};
use super::unreachable::{is_leaderless, is_refused_certificate};
use crate::v1::{self, access_client::AccessClient};

/// Time limit of a search. A member waits 5 s for a leader before it answers without one.
const SEARCH_MAX: Duration = Duration::from_secs(6);
/// Pause before a member without a leader is asked again.
const PAUSE: Duration = Duration::from_millis(100);

/// Member that has answered.
pub(super) struct Found {
    pub(super) connection: Connection,
    /// Whether `connection` is the one that was in use.
    pub(super) is_in_use: bool,
    /// Absent if no member has a leader.
    pub(super) introduction: Option<Introduction>,
}

/// Asks a coordinator for its fleet. The request passes through the leader.
pub(super) async fn ping(
    connection: &Connection,
    directory: &Directory,
) -> Result<Introduction, Status> {
    let url = connection.url.to_string();
    let mut request = Request::new(v1::PingRequest {});
    *request.metadata_mut() = MetadataMap::from_headers(connection.headers());
    let reply = AccessClient::new(connection.channel.clone()).ping(request).await?;
    let (metadata, v1::PingReply { cluster, recovered_from, members: count }, _) =
        reply.into_parts();
    let members = match directory.members_in(&metadata.into_headers()) {
        // An anonymous client, such as an agent that renews its certificate, is told none.
        members if members.is_empty() && count > 1 => directory.members(),
        members => members,
    };
    Ok(Introduction { url, cluster, recovered_from, members })
}

/// One search.
pub(super) struct Search {
    pub(super) connector: Connector,
    pub(super) directory: Arc<Directory>,
    pub(super) in_use: Connection,
    /// Time after which a second connection is tried.
    pub(super) hedge_delay: Duration,
    /// Whether the client has reached no fleet yet.
    pub(super) is_first: bool,
}

type Reply = (Connection, bool, Result<Introduction, Status>);

impl Search {
    /// Returns the first member that reaches a leader, or else a recovered or restored fleet, or else a
    /// member without a leader. Another fleet counts only at a given address, and only if no member
    /// is left.
    pub(super) async fn run(self) -> Result<Found, Status> {
        let (sender, mut replies) = mpsc::unbounded_channel();
        let (hurry, deadline) = (CancellationToken::new(), Instant::now() + SEARCH_MAX);
        let _pings = self.spawn_pings(sender, &hurry);
        let (mut leaderless, mut stranger, mut failure) = (None, None, None::<Status>);
        let (mut successor, mut other_fleet) = (None, None);
        while let Ok(reply) = timeout_at(deadline, replies.recv()).await {
            let Some((connection, is_in_use, reply)) = reply else {
                let invalid = || Status::unavailable("no known address is valid");
                let failure = other_fleet.or(failure).unwrap_or_else(invalid);
                return successor.or(leaderless).or(stranger).ok_or(failure);
            };
            let found = |introduction| Found { connection, is_in_use, introduction };
            match reply {
                Ok(it) if self.accepts(&it) => return Ok(found(Some(it))),
                Ok(it) if self.directory.is_successor(&it) => successor = Some(found(Some(it))),
                Ok(it) if self.directory.is_given(&it.url) => stranger = Some(found(Some(it))),
                Ok(it) => other_fleet = Some(only_another_fleet_at(&it.url)),
                Err(status) if is_leaderless(&status) => _ = leaderless.get_or_insert(found(None)),
                // An agent must hear of a refused certificate, because it can renew it.
                Err(status) if failure.is_none() || is_refused_certificate(&status) => {
                    failure = Some(status);
                }
                Err(_) => {}
            }
            hurry.cancel();
        }
        successor.or(leaderless).ok_or_else(|| {
            let (urls, seconds) = (self.directory.candidates().join(", "), SEARCH_MAX.as_secs());
            Status::deadline_exceeded(format!(
                "no coordinator answers at {urls} within {seconds} s"
            ))
        })
    }

    fn accepts(&self, found: &Introduction) -> bool {
        let directory = &self.directory;
        // The user has named an address that the remembered fleet has given up.
        let is_chosen = directory.is_given(&found.url) && !directory.members().contains(&found.url);
        directory.is_same_fleet(found) || (self.is_first && is_chosen)
    }

    /// Starts to ping all members, each after its delay or when `hurry` is cancelled.
    fn spawn_pings(
        &self,
        replies: mpsc::UnboundedSender<Reply>,
        hurry: &CancellationToken,
    ) -> JoinSet<()> {
        let mut pings = JoinSet::new();
        let directory = || Arc::clone(&self.directory);
        let candidates = self.directory.candidates();
        for url in candidates.into_iter().filter(|_| self.directory.has_choice()) {
            let delay =
                if *url == *self.in_use.url { self.hedge_delay } else { 2 * self.hedge_delay };
            let (connector, hurry) = (self.connector.clone(), hurry.clone());
            let (directory, replies) = (directory(), replies.clone());
            pings.spawn(async move {
                let _ = timeout(delay, hurry.cancelled()).await;
                // Only a learned address can be invalid.
                if let Ok(connection) = connector.open(&url) {
                    ping_until_led(connection, false, directory, replies).await;
                }
            });
        }
        pings.spawn(ping_until_led(self.in_use.clone(), true, directory(), replies));
        pings
    }
}

fn only_another_fleet_at(url: &str) -> Status {
    Status::unavailable(format!(
        "no coordinator of the fleet answers, but another or a restored fleet does at {url}; \
         to use it, give that address as --coordinator, or to an agent as --join"
    ))
}

/// Pings a member, and again as long as it has no leader.
async fn ping_until_led(
    connection: Connection,
    is_in_use: bool,
    directory: Arc<Directory>,
    replies: mpsc::UnboundedSender<Reply>,
) {
    loop {
        let reply = ping(&connection, &directory).await;
        let is_last = !reply.as_ref().is_err_and(is_leaderless);
        if replies.send((connection.clone(), is_in_use, reply)).is_err() || is_last {
            return;
        }
        sleep(PAUSE).await;
    }
}
