//! Record of how a member was started: its address, its version, and the token of its admin.

use std::time::Duration;

use fleetune_proto::v1::{self, peers_client::PeersClient};
use fleetune_proto::waiting::Waiting;
use fleetune_scheduler::state::SecretHash;
use tonic::Status;

use super::membership::change;
use super::rules::check_address;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::fleet_state::own_profile;
use crate::local_admin::set_admin;
use crate::raft::{MemberChange, MemberRefusal, Profile};

const RETRY_AFTER: Duration = Duration::from_millis(100);
const VERSION_CHARS_MAX: usize = 40;

pub(crate) fn to_message(Profile { address, version }: Profile) -> v1::MemberProfile {
    v1::MemberProfile { address, version }
}

pub(crate) fn profile_of(message: Option<v1::MemberProfile>) -> Profile {
    let v1::MemberProfile { address, version } = message.unwrap_or_default();
    let version = version.chars().filter(|c| !c.is_control()).take(VERSION_CHARS_MAX).collect();
    Profile { address, version }
}

/// Tells the leader about this process, until one has recorded it.
pub(crate) async fn announce(coordinator: &Coordinator, admin: Option<SecretHash>) {
    let mut waiting = Waiting::logged("a leader");
    while let Err(status) = tell_leader(coordinator, admin).await {
        let address = coordinator.peers.address(&coordinator.node.status().members);
        let why = format!(
            "{}; a majority of the coordinators must run, and reach this one at {address}. \
             If their addresses have changed, give all new ones with --join",
            status.message()
        );
        waiting.pause(&why, RETRY_AFTER).await;
    }
}

async fn tell_leader(coordinator: &Coordinator, admin: Option<SecretHash>) -> Result<(), Status> {
    let Coordinator { node, peers, .. } = coordinator;
    let status = node.status();
    let profile = own_profile(peers.address(&status.members));
    if status.is_leading {
        return Ok(accept_announcement(coordinator, node.id(), profile, admin).await?);
    }
    let link = status.leader.and_then(|leader| peers.link(leader));
    let link = link.ok_or_else(|| Status::unavailable("none is known"))?;
    let admin_token_hash = admin.map(Vec::from).unwrap_or_default();
    let message = v1::Announcement { profile: Some(to_message(profile)), admin_token_hash };
    let mut client = PeersClient::new(link.channel());
    let sent = link.lost.run_until_cancelled(client.announce(message)).await;
    sent.ok_or_else(|| Status::unavailable("its link was lost"))?.map(drop)
}

/// Records the start of the member `id`. Only the leader can.
pub(crate) async fn accept_announcement(
    coordinator: &Coordinator,
    id: u64,
    mut profile: Profile,
    admin: Option<SecretHash>,
) -> Result<(), Error> {
    coordinator.node.read_barrier().await?;
    let members = coordinator.node.status().members;
    let recorded = &members.get(id).ok_or(MemberRefusal::Unknown(id))?.profile;
    // A single member's address is recorded when a second one joins.
    if profile.address.is_empty() || members.is_alone(id) {
        profile.address.clone_from(&recorded.address);
    } else {
        check_address(&profile.address, coordinator.peers.scheme())?;
    }
    if profile != *recorded {
        change(coordinator, MemberChange::Update { id, profile }).await?;
    }
    match admin {
        Some(token_hash) => set_admin(coordinator, id, token_hash).await,
        None => Ok(()),
    }
}
