//! The one place that every gRPC and HTTP request passes.
//!
//! ```text
//!   request
//!      ▼
//!   protocol ─▶ rule of a route ──▶ origin ─▶ leader? ─▶ identity ─▶ rate ─▶ role ─▶ handler
//!                                     │         │           └─────────┴───────┴────────┴─▶ audit log
//!                                     ▼         └─ another member ─▶ forward ─▶ the leader's gate
//!                                 audit log
//!   bodies of request and reply ─▶ guard: end when the identity or a used permission does
//! ```

mod channel;
mod cut;
mod forward;
pub(crate) mod headers;
mod http_routes;
mod last_change;
pub(crate) mod passage;
mod protocol;
mod routes;
mod sender;
mod until;
mod version;

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::http::StatusCode;
use axum::http::header::Entry;
use axum::http::request::Parts;
use axum::middleware::{self, Next};
use axum::response::Response;
use fleetune_proto::members::MEMBERS_HEADER;
use fleetune_proto::protocol::GREETING_PATH;
use fleetune_proto::routes::rule::{Open, Rule};
use fleetune_proto::tls::Remote;
use tokio::time::timeout;

use crate::cluster;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::raft::ProposeError;
use crate::requests::Identity;
use forward::{Leader, forward};
use passage::{Passage, handle};
use protocol::{GRPC_PREFIX, Protocol};
use sender::Sender;
use until::{unanswered, until};

pub(crate) use headers::HTTP2_HEADER_BYTES_MAX;
pub use http_routes::{HTTP_ROUTES, RouteGroup, RouteRow};

/// Time that a request waits for a leader, which covers an election.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// The same for a request that this member can answer without one.
const OPTIONAL_LEADER_WAIT: Duration = Duration::from_millis(500);
/// Time in which a member learns that the leader has changed, after a request failed for that reason.
const CHANGE_KNOWN_WITHIN: Duration = Duration::from_secs(1);

/// Puts the gate before all routes of a router.
pub(crate) fn protect(router: Router, coordinator: Arc<Coordinator>) -> Router {
    router.layer(middleware::from_fn_with_state(coordinator, pass))
}

async fn pass(
    State(coordinator): State<Arc<Coordinator>>,
    request: Request,
    next: Next,
) -> Response {
    // The greeting tells nothing of the fleet, and needs no leader.
    if request.uri().path() == GREETING_PATH {
        return next.run(request).await;
    }
    let (parts, body) = request.into_parts();
    let method = parts.uri.path().strip_prefix(GRPC_PREFIX);
    if let Some(Err(error)) = method.map(|it| version::require_protocol(it, &parts.headers)) {
        return Protocol::Grpc.error(error);
    }
    let pattern = parts.extensions.get::<MatchedPath>().map(MatchedPath::as_str);
    let rule = match method {
        Some(method) => routes::grpc(method),
        None => pattern.and_then(|pattern| http_routes::rule(&parts.method, pattern)),
    };
    let protocol = Protocol::of(parts.uri.path(), pattern);
    let rule = match (rule, pattern) {
        (Some(rule), _) => rule,
        (None, Some(_)) => {
            return protocol.no_route(StatusCode::METHOD_NOT_ALLOWED, parts.uri.path());
        }
        (None, None) => return protocol.no_route(StatusCode::NOT_FOUND, parts.uri.path()),
    };
    let remote = parts.extensions.get::<Remote>().filter(|_| rule.open != Open::All);
    let _pending = remote.map(Remote::await_answer);
    // A member that has forwarded a request repeats it by itself.
    if !parts.method.is_safe() || channel::member(&parts).is_some() {
        return answer(&coordinator, rule, protocol, parts, body, next).await.0;
    }
    // A read whose leader is lost goes to the next one. After a 503, the hub's clients would use
    // the stale files in their cache.
    let begun = Instant::now();
    loop {
        let (response, gone) =
            answer(&coordinator, rule, protocol, parts.clone(), Body::empty(), next.clone()).await;
        let may_repeat = response.status() == StatusCode::SERVICE_UNAVAILABLE
            && begun.elapsed() < LEADER_WAIT
            && !coordinator.stopping.is_cancelled();
        let Some(gone) = gone.filter(|_| may_repeat) else { return response };
        if timeout(CHANGE_KNOWN_WITHIN, gone).await.is_err() {
            return response;
        }
    }
}

/// Tries a request once. If a leader got it, also returns [`Leader::gone`].
async fn answer(
    coordinator: &Arc<Coordinator>,
    rule: Rule,
    protocol: Protocol,
    parts: Parts,
    body: Body,
    next: Next,
) -> (Response, Option<impl Future<Output = Error> + use<>>) {
    let (sender, checked) = Sender::of(coordinator, &parts);
    if sender.forwarded.is_none()
        && let Err(error) = headers::require_small(&parts)
    {
        return (protocol.too_large(error), None);
    }
    let is_for_leader = checked.is_ok() && rule.open != Open::Members;
    let wait = if rule.needs_no_leader { OPTIONAL_LEADER_WAIT } else { LEADER_WAIT };
    let leader = if is_for_leader { Some(Leader::find(coordinator, wait).await) } else { None };
    let gone = leader.iter().flatten().next().map(|leader| leader.gone(coordinator));
    // After the wait, because a new leader may have had entries to apply.
    let (passage, identified) = Passage::begin(Arc::clone(coordinator), rule, protocol, sender);
    let is_known = is_for_leader && *passage.caller.identity() != Identity::Anonymous;
    let mut response = match leader {
        Some(Ok(leader)) => at_leader(leader, passage, identified, parts, body, next).await,
        Some(Err(error)) if !rule.needs_no_leader => protocol.error(error),
        _ => handle(passage, checked.and(identified), parts, body, next).await,
    };
    if is_known
        && protocol == Protocol::Grpc
        && let Entry::Vacant(header) = response.headers_mut().entry(MEMBERS_HEADER)
        && let Some(Ok(addresses)) =
            cluster::addresses(&coordinator.node.status()).map(|it| it.parse())
    {
        header.insert(addresses);
    }
    (response, gone)
}

/// Has the leader answer a request, whether that is this member or another.
async fn at_leader(
    leader: Leader,
    passage: Passage,
    identified: Result<(), Error>,
    parts: Parts,
    body: Body,
    next: Next,
) -> Response {
    let Passage { rule, protocol, .. } = passage;
    let (gone, unanswered) = (leader.gone(&passage.coordinator), unanswered(&parts.method));
    match leader.link {
        // The sender's leader has changed too. Its client tries again.
        Some(_) if passage.forwarded.is_some() => protocol.error(ProposeError::NotLeader.into()),
        Some(link) => {
            let is_stranger =
                rule.open == Open::All || *passage.caller.identity() == Identity::Anonymous;
            let channel = if is_stranger { link.channel_for_strangers() } else { link.channel() };
            let page = (rule.needs_no_leader && parts.method.is_safe()).then(|| parts.clone());
            let reply = async {
                // Its leader may have been removed with it, and not know that yet.
                passage.coordinator.require_membership()?;
                forward(channel, passage.channel, parts, body).await
            };
            let reply = async { reply.await.unwrap_or_else(|it| protocol.error(it)) };
            let response = until(gone, protocol, unanswered, reply).await;
            match page.filter(|_| response.status() == StatusCode::SERVICE_UNAVAILABLE) {
                Some(parts) => handle(passage, identified, parts, Body::empty(), next).await,
                None => response,
            }
        }
        None => {
            until(gone, protocol, unanswered, handle(passage, identified, parts, body, next)).await
        }
    }
}
