//! Sender of a request, as far as it is known without the fleet's state.

use std::net::IpAddr;

use axum::http::request::Parts;
use fleetune_proto::members::MemberId;
use fleetune_proto::tls::Authority;
use fleetune_proto::tls::acceptor::Channel;
use fleetune_shared::AgentName;

use super::forward::Forwarded;
use super::{channel, headers};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::peers::RECEIVER;
use crate::requests::Proof;

pub(super) struct Sender {
    pub(super) proof: Proof,
    pub(super) channel: Channel,
    pub(super) address: Option<IpAddr>,
    /// Present if another member has forwarded the request. The other fields are its client's.
    pub(super) forwarded: Option<Forwarded>,
}

impl Sender {
    /// Returns the sender, and an error if the request is refused regardless of the leader.
    pub(super) fn of(coordinator: &Coordinator, parts: &Parts) -> (Self, Result<(), Error>) {
        let authority = &coordinator.security.authority;
        let channel = channel::of_client(parts, authority);
        let proof = proof(parts, channel, headers::certificate(parts), authority);
        let mut sender = Self { proof, channel, address: headers::address(parts), forwarded: None };
        let checked = headers::require_own_origin(parts).and_then(|()| {
            let Some(member) = channel::member(parts) else { return Ok(()) };
            check_member(coordinator, member, parts)?;
            sender.take_from_member(member, parts, authority)
        });
        (sender, checked)
    }

    /// Makes the client of a member's request the sender, or the member if the request is its own.
    fn take_from_member(
        &mut self,
        member: MemberId,
        parts: &Parts,
        authority: &Authority,
    ) -> Result<(), Error> {
        self.forwarded = Forwarded::of(parts)?;
        let Some(client) = &self.forwarded else {
            self.proof = Proof::Member(member);
            return Ok(());
        };
        self.proof = proof(parts, client.channel, client.certificate.clone(), authority);
        (self.channel, self.address) = (client.channel, client.address);
        Ok(())
    }
}

/// Returns the proof of a client that has come by `channel`, with the certificate of an agent or none.
fn proof(
    parts: &Parts,
    channel: Channel,
    certificate: Option<(AgentName, Option<String>)>,
    authority: &Authority,
) -> Proof {
    let token = || headers::token(parts, channel, authority).map(Proof::Token);
    match (channel, certificate) {
        (Channel::OwnAccount, _) => Proof::Local,
        (_, Some((agent, admission))) => Proof::Certificate { agent, admission },
        (Channel::Tls, None) => token().unwrap_or(Proof::None),
        (Channel::Plain | Channel::OtherAccount(_), None) => {
            token().unwrap_or(Proof::NoneOnLoopback)
        }
    }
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
