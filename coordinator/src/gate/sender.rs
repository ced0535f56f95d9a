//! Sender of a request, as far as it is known without the fleet's state.

use std::net::IpAddr;

use axum::http::request::Parts;
use axum::http::{Method, header};
use fleetune_proto::members::MemberId;

use super::forward::Forwarded;
use super::headers;
use super::protocol::Protocol;
use super::routes::{Open, Rule};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::peers::RECEIVER;
use crate::requests::Proof;

pub(super) struct Sender {
    pub(super) proof: Proof,
    pub(super) address: Option<IpAddr>,
    /// Present if another member has forwarded the request. The other fields are its client's.
    pub(super) forwarded: Option<Forwarded>,
}

impl Sender {
    /// Returns the sender, and an error if the request is refused regardless of the leader.
    pub(super) fn of(
        coordinator: &Coordinator,
        rule: Rule,
        protocol: Protocol,
        parts: &Parts,
    ) -> (Self, Result<(), Error>) {
        let has_tls = coordinator.security.is_some();
        let proof = if has_tls { headers::proof(parts) } else { Proof::Local };
        let mut sender = Self { proof, address: headers::address(parts), forwarded: None };
        let checked = check_origin(has_tls, rule, protocol, parts).and_then(|()| {
            let Some(member) = headers::member(parts, has_tls) else { return Ok(()) };
            check_member(coordinator, member, parts)?;
            sender.forwarded = Forwarded::of(parts)?;
            match &sender.forwarded {
                Some(client) if has_tls => {
                    (sender.proof, sender.address) = (client.proof(parts), client.address);
                }
                Some(_) => {}
                None => sender.proof = Proof::Member(member),
            }
            Ok(())
        });
        (sender, checked)
    }
}

/// Returns an error if a browser may have sent the request for another page.
fn check_origin(has_tls: bool, rule: Rule, protocol: Protocol, parts: &Parts) -> Result<(), Error> {
    headers::require_own_origin(parts)?;
    // Programs may reach a loopback port through a tunnel with any name. Browsers use gRPC's method
    // POST only with an origin.
    let is_grpc = protocol == Protocol::Grpc;
    let is_program = is_grpc && !parts.headers.contains_key(header::ORIGIN);
    let is_program = is_program && parts.method == Method::POST;
    let is_open = has_tls || is_program || (rule.open == Open::All && !is_grpc);
    if is_open { Ok(()) } else { headers::require_local_host(parts) }
}

/// Returns an error unless a coordinator means this member of this cluster, and still belongs to
/// it. One that is unknown here may have joined after this member's last entry.
fn check_member(coordinator: &Coordinator, sender: MemberId, parts: &Parts) -> Result<(), Error> {
    let Coordinator { node, peers, cluster, .. } = coordinator;
    // This comes first, because a recovery removes members and changes the id of the cluster.
    if node.status().members.was_removed(sender.0) {
        return Err(Error::Removed);
    }
    if parts.headers.get(RECEIVER).is_none_or(|meant| *meant != peers.receiver(node.id())) {
        return Err(Error::Denied(format!(
            "another coordinator answers there: {} of cluster {cluster}",
            MemberId(node.id())
        )));
    }
    Ok(())
}
