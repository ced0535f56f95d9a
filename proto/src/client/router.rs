//! Choice of the member that gets a client's requests.
//!
//! With several addresses, a request goes to a member that has recently reached the leader. While
//! requests are open, their member is pinged, and they fail when only another one answers. The pings
//! also tell a long stream of members that join later.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::http::{self, HeaderMap};
use tonic::{Code, Status};

use super::connection::{Connection, Connector};
use super::directory::Directory;
use super::error::ClientError;
use super::greeting::greet;
use super::retry_period::RetryPeriod;
use super::search::{Found, Search, ping};
use crate::tls::ServerKind;

/// Time after a member's last reply in which it gets requests without a ping.
const TRUSTED_FOR: Duration = Duration::from_secs(2);
/// Hedging delay of a search that a request waits for.
const REQUEST_HEDGE_DELAY: Duration = Duration::from_millis(150);
/// Hedging delay of a search that may end open requests, and the pause between two of them.
const STREAM_HEDGE_DELAY: Duration = Duration::from_secs(1);
/// Time limit for a direct connection to the leader, when a follower has answered.
const LEADER_WITHIN: Duration = Duration::from_millis(300);

/// Connection that requests use. Each open request holds it.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) connection: Connection,
    /// Cancelled when only other members answer.
    pub(super) lost: CancellationToken,
    supervision: Once,
    /// Whether the coordinator has answered a greeting since the last failure.
    is_greeted: AtomicBool,
}

impl Route {
    fn new(connection: Connection) -> Arc<Self> {
        let (lost, is_greeted) = (CancellationToken::new(), AtomicBool::new(false));
        Arc::new(Self { connection, lost, supervision: Once::new(), is_greeted })
    }

    /// Sends a request. One that `needs_greeting` reaches only a coordinator that checks its number.
    pub(super) async fn send(
        &self,
        request: http::Request<Body>,
        needs_greeting: bool,
    ) -> Result<http::Response<Body>, Status> {
        if needs_greeting && !self.is_greeted.load(Ordering::Relaxed) {
            if let Some(failure) = greet(&self.connection).await? {
                return Ok(failure);
            }
            self.is_greeted.store(true, Ordering::Relaxed);
        }
        self.connection.send(request).await
    }
}

#[derive(Debug)]
pub(super) struct Router {
    pub(super) directory: Arc<Directory>,
    /// Whether a coordinator has ever answered. If so, requests are retried for longer.
    pub(super) answered: AtomicBool,
    /// Time for which they are retried then.
    pub(super) retry_period: Mutex<RetryPeriod>,
    state: Mutex<State>,
    /// Held during a search for a request, so that concurrent requests share one.
    searching: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct State {
    connector: Connector,
    current: Arc<Route>,
    /// Time of the last reply on `current`; absent after a failure.
    replied_at: Option<Instant>,
    /// URL of the last leader to which a direct connection was tried.
    leader_tried: Option<String>,
}

impl Router {
    pub(super) fn new(
        connector: Connector,
        directory: Arc<Directory>,
        url: &str,
    ) -> Result<Arc<Self>, ClientError> {
        let current = Route::new(connector.open(url)?);
        let state = Mutex::new(State { connector, current, replied_at: None, leader_tried: None });
        let (answered, retry_period, searching) = Default::default();
        Ok(Arc::new(Self { directory, answered, retry_period, state, searching }))
    }

    pub(super) fn connector(&self) -> Connector {
        self.state.lock().connector.clone()
    }

    pub(super) fn connection(&self) -> Connection {
        self.state.lock().current.connection.clone()
    }

    /// Sends new requests over a new connection. Open ones continue.
    pub(super) fn reconnect(&self, connector: Connector, url: &str) -> Result<(), ClientError> {
        let current = Route::new(connector.open(url)?);
        *self.state.lock() = State { connector, current, replied_at: None, leader_tried: None };
        Ok(())
    }

    /// Makes the next request look for the leader and greet it, since another version may have started.
    pub(super) fn distrust(&self) {
        let mut state = self.state.lock();
        state.replied_at = None;
        state.current.is_greeted.store(false, Ordering::Relaxed);
    }

    /// Returns the route for a request.
    pub(super) async fn route(self: &Arc<Self>) -> Result<Arc<Route>, Status> {
        if self.needs_search() {
            let _searching = self.searching.lock().await;
            if self.needs_search() {
                let current = Arc::clone(&self.state.lock().current);
                self.search(&current, REQUEST_HEDGE_DELAY).await?;
            }
        }
        let mut state = self.state.lock();
        // The member of a lost route may have joined the fleet again.
        let Route { connection, lost, .. } = &*state.current;
        let again = lost.is_cancelled().then(|| connection.url.to_string());
        if let Some(url) = self.only_other_address(&state.current).or(again) {
            let opened = state.connector.open(&url);
            state.current = Route::new(opened.map_err(|it| Status::unavailable(it.message))?);
        }
        let route = Arc::clone(&state.current);
        if state.connector.server == ServerKind::Coordinator {
            let supervise = || supervise(Arc::downgrade(self), Arc::downgrade(&route));
            route.supervision.call_once(|| drop(tokio::spawn(supervise())));
        }
        Ok(route)
    }

    /// Returns the only address that is left, if `route` leads to another. Routers share their
    /// directory, so another one may have learned that the fleet has shrunk.
    fn only_other_address(&self, route: &Route) -> Option<String> {
        let [only] = <[String; 1]>::try_from(self.directory.candidates()).ok()?;
        (*only != *route.connection.url).then_some(only)
    }

    fn needs_search(&self) -> bool {
        let replied_at = self.state.lock().replied_at;
        replied_at.is_none_or(|at| at.elapsed() > TRUSTED_FOR) && self.directory.has_choice()
    }

    fn is_current(&self, route: &Arc<Route>) -> bool {
        Arc::ptr_eq(&self.state.lock().current, route)
    }

    /// Learns the members from the headers of a gRPC reply.
    pub(super) fn note_reply(&self, route: &Arc<Route>, headers: &HeaderMap) {
        let (members, known) = (self.directory.members_in(headers), self.directory.members());
        let code = headers.get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
        // A member without a leader may have an old list.
        let has_leader = code != Some(Code::Unavailable);
        let is_expected = members == known || (members.is_empty() && known.len() == 1);
        if !is_expected && !members.is_empty() && (has_leader || known.is_empty()) {
            self.directory.update(None, members);
        }
        let mut state = self.state.lock();
        if Arc::ptr_eq(&state.current, route) {
            state.replied_at = (has_leader && is_expected).then(Instant::now);
        }
    }

    /// Looks for the leader, beginning at `route`, and replaces that route if it is the current one.
    /// Returns whether another member was the first to reach the leader.
    async fn search(&self, route: &Arc<Route>, hedge_delay: Duration) -> Result<bool, Status> {
        let (connector, directory) = (self.connector(), Arc::clone(&self.directory));
        let (in_use, is_first) = (route.connection.clone(), !self.answered.load(Ordering::Relaxed));
        let search = Search { connector, directory, in_use, hedge_delay, is_first };
        let Found { connection, is_in_use, introduction } = search.run().await?;
        let has_leader = introduction.is_some();
        let is_elsewhere = has_leader && connection.url != route.connection.url;
        let mut direct = None;
        if let Some(introduction) = introduction {
            self.answered.fetch_or(!introduction.cluster.is_empty(), Ordering::Relaxed);
            let leader = introduction.members.first().cloned();
            self.directory.adopt(introduction);
            if let Some(leader) = leader.filter(|_| self.is_current(route)) {
                direct = self.connect_directly(&connection, leader).await;
            }
        }
        let mut state = self.state.lock();
        if Arc::ptr_eq(&state.current, route) {
            if let Some(connection) = direct.or_else(|| (!is_in_use).then_some(connection)) {
                state.current = Route::new(connection);
            }
            state.replied_at = has_leader.then(Instant::now);
        }
        Ok(is_elsewhere)
    }

    /// Connects to a leader that a follower has named. Tries that once, because the client may have
    /// no route to it.
    async fn connect_directly(&self, found: &Connection, leader: String) -> Option<Connection> {
        let tried = self.state.lock().leader_tried.replace(leader.clone());
        if *found.url == leader || tried.as_ref() == Some(&leader) {
            return None;
        }
        self.try_member(&leader, LEADER_WITHIN).await
    }

    /// Returns a new connection to `url` if a member there reaches the leader within a time.
    pub(super) async fn try_member(&self, url: &str, within: Duration) -> Option<Connection> {
        let connection = self.connector().open(url).ok()?;
        let reply = timeout(within, ping(&connection, &self.directory)).await.ok()?.ok()?;
        self.directory.is_same_fleet(&reply).then_some(connection)
    }
}

/// Pings the member of a route while it has open requests, until the route is dropped or lost.
async fn supervise(router: Weak<Router>, route: Weak<Route>) {
    loop {
        sleep(STREAM_HEDGE_DELAY).await;
        let (Some(router), Some(route)) = (router.upgrade(), route.upgrade()) else { return };
        if router.only_other_address(&route).is_some() {
            return route.lost.cancel();
        }
        let requests = Arc::strong_count(&route) - 1 > usize::from(router.is_current(&route));
        if requests && router.search(&route, STREAM_HEDGE_DELAY).await.is_ok_and(|moved| moved) {
            return route.lost.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::client::Client;

    #[tokio::test]
    async fn a_lost_route_gets_no_further_request() {
        let router = Client::connect("127.0.0.1:1").unwrap().router;
        router.route().await.unwrap().lost.cancel();
        assert!(!router.route().await.unwrap().lost.is_cancelled());
    }
}
