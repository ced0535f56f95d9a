//! Forwarding of requests to the leader, so that any member's address works for any client.
//!
//! The follower passes on the client's own credentials, and the leader's gate decides. A
//! certificate or an account cannot be passed on, so the follower vouches for those.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Uri, Version, header};
use axum::response::Response;
use fleetune_loopback::{PROXY_HEADERS, host_of};
use fleetune_proto::tls::acceptor::Channel;
use fleetune_shared::AgentName;
use serde::{Deserialize, Serialize};
use tonic::codegen::Service as _;

use super::headers;
use super::until::unanswered;
use crate::cluster;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::peers::{FORWARDED, Link, PeerChannel};
use crate::raft::{ProposeError, Status};

/// Headers about one connection (RFC 9110 7.6.1), and those that the follower has checked.
const NOT_FORWARDED: [&str; 8] = [
    "connection",
    "proxy-connection",
    "keep-alive",
    "transfer-encoding",
    "upgrade",
    "expect",
    "host",
    "origin",
];

/// Time in which a reply may still arrive from a leader that has just handed over.
const LAST_REPLIES_WITHIN: Duration = Duration::from_millis(200);

/// Properties of a client's connection to the follower. The header [`FORWARDED`] has them as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Forwarded {
    /// Name and port that the client used.
    host: Option<String>,
    pub(super) address: Option<IpAddr>,
    #[serde(default)]
    pub(super) channel: Channel,
    /// Agent and admission in its verified certificate.
    pub(super) certificate: Option<(AgentName, Option<String>)>,
}

impl Forwarded {
    /// Returns the client of a member's request; `None` if the request is the member's own.
    pub(super) fn of(parts: &Parts) -> Result<Option<Self>, Error> {
        let client = parts.headers.get(FORWARDED).map(|it| serde_json::from_slice(it.as_bytes()));
        client.transpose().map_err(|error| Error::Invalid(format!("{FORWARDED}: {error}")))
    }

    /// Puts the client's host back, for replies with links.
    pub(super) fn restore_host(&self, parts: &mut Parts) {
        parts.uri = path_of(&parts.uri);
        let host = self.host.as_ref().and_then(|host| host.parse().ok());
        parts.headers.extend(host.map(|host| (header::HOST, host)));
    }
}

fn path_of(uri: &Uri) -> Uri {
    uri.path_and_query().cloned().map(Uri::from).unwrap_or_default()
}

/// Leader that takes a request, as long as it leads.
pub(super) struct Leader {
    pub(super) status: Status,
    /// `None` if it is this member.
    pub(super) link: Option<Arc<Link>>,
}

impl Leader {
    /// Waits at most `within` for a leader that this member can reach, or is.
    pub(super) async fn find(coordinator: &Coordinator, within: Duration) -> Result<Self, Error> {
        let Coordinator { node, peers, stopping, .. } = coordinator;
        let find = || {
            let status = node.status();
            let link = status.leader.and_then(|leader| peers.link(leader));
            (status.is_leading || link.is_some()).then_some(Self { status, link })
        };
        if let Some(leader) = find() {
            return Ok(leader);
        }
        let (mut statuses, mut links) = (node.statuses(), peers.changes());
        let deadline = tokio::time::Instant::now() + within;
        loop {
            if let Some(leader) = find() {
                return Ok(leader);
            }
            tokio::select! {
                _ = statuses.changed() => {}
                _ = links.changed() => {}
                () = stopping.cancelled() => return Err(Error::Stopping),
                () = tokio::time::sleep_until(deadline) => return Err(no_leader(coordinator)),
            }
        }
    }

    /// Returns a future that is ready when requests to this leader must end, with their error.
    pub(super) fn gone(&self, coordinator: &Coordinator) -> impl Future<Output = Error> + use<> {
        let (mut statuses, stopping) = (coordinator.node.statuses(), coordinator.stopping.clone());
        let role = |status: &Status| (status.leader, status.term, status.is_leading);
        let (before, lost) = (role(&self.status), self.link.as_ref().map(|link| link.lost.clone()));
        async move {
            let unreachable = async {
                let Some(lost) = lost else { return std::future::pending().await };
                lost.run_until_cancelled(stopping.cancelled()).await
            };
            tokio::select! {
                _ = statuses.wait_for(|status| role(status) != before) => {}
                _ = unreachable => {}
            }
            tokio::time::sleep(LAST_REPLIES_WITHIN).await;
            ProposeError::NotLeader.into()
        }
    }
}

fn no_leader(coordinator: &Coordinator) -> Error {
    let view = cluster::view(coordinator);
    if view.members.is_empty() {
        let why = "this coordinator has joined, but no leader has reached it yet; its log names the address that must be reachable";
        return Error::Unavailable(why.into());
    }
    let (reached, voters) =
        (view.voters().filter(|it| it.reachable).count(), view.voters().count());
    Error::Unavailable(format!(
        "the fleet has no leader: this coordinator reaches {reached} of {voters} voters, itself included, and {} are needed; \
         `fleetune coordinator members` shows which are missing",
        voters / 2 + 1
    ))
}

/// Sends a request to the leader and returns its reply. Both bodies are streamed.
pub(super) async fn forward(
    mut channel: PeerChannel,
    client_channel: Channel,
    mut parts: Parts,
    body: Body,
) -> Result<Response, Error> {
    let certificate = headers::certificate(&parts);
    let host = host_of(&parts).map(str::to_owned);
    let address = headers::address(&parts);
    let client = Forwarded { host, address, channel: client_channel, certificate };
    let client = serde_json::to_vec(&client).ok().and_then(|it| HeaderValue::from_bytes(&it).ok());
    let client = client.ok_or_else(|| Error::Invalid("the request's host is invalid".into()))?;
    NOT_FORWARDED.into_iter().chain(PROXY_HEADERS).for_each(|name| _ = parts.headers.remove(name));
    parts.headers.insert(FORWARDED, client);
    (parts.uri, parts.version) = (path_of(&parts.uri), Version::HTTP_2);
    parts.extensions.clear();

    let unanswered = unanswered(&parts.method);
    let lost = |error: tonic::transport::Error| {
        tracing::debug!(?error, "a forwarded request failed");
        unanswered.clone()
    };
    let request = Request::from_parts(parts, tonic::body::Body::new(body));
    let ready = |context: &mut std::task::Context<'_>| {
        tonic::codegen::Service::<Request<tonic::body::Body>>::poll_ready(&mut channel, context)
    };
    std::future::poll_fn(ready).await.map_err(lost)?;
    let mut response = channel.call(request).await.map_err(lost)?;
    *response.version_mut() = Version::default();
    Ok(response.map(Body::new))
}
