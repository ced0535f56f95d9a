//! The members as this coordinator sees them.

use std::collections::BTreeMap;

use fleetune_proto::health::FleetHealth;
use fleetune_proto::members::{MemberId, MemberRole, MemberView, MembersView};
use fleetune_proto::v1;

use super::verdict::{Facts, judge, name_versions};
use crate::clock::wall_ms;
use crate::coordinator::Coordinator;
use crate::raft::Status;

/// Returns what this member tells the others about itself.
pub(crate) fn own_report(coordinator: &Coordinator) -> v1::MemberReport {
    let Coordinator { node, peers, .. } = coordinator;
    let blobs_missing = peers.blob_counts().missing;
    v1::MemberReport {
        applied: node.applied(),
        disk_full: node.is_full(),
        disk_bytes_free: coordinator.disk.bytes_free().ok(),
        bytes_refused: coordinator.copies.refused.bytes(),
        copy_bytes_refused: coordinator.copies.refused_copy.bytes(),
        found_rollback: coordinator.has_found_rollback(),
        clock_ms: Some(wall_ms()),
        blobs_missing,
    }
}

/// Returns all members. Reports of the others are up to half a second old, so a busy fleet shows
/// that many entries as lag. A member that reaches no other one does not know its lag.
pub(crate) fn view(coordinator: &Coordinator) -> MembersView {
    health(coordinator).view
}

/// Returns the same with the problems of each member.
pub(crate) fn health(coordinator: &Coordinator) -> FleetHealth {
    let Coordinator { node, peers, cluster, .. } = coordinator;
    let Status { leader, members, forked, .. } = node.status();
    let facts = members.iter().filter_map(|(id, _)| {
        let (report, clock_ahead_ms) = match id == node.id() {
            true => (own_report(coordinator), Some(0)),
            false => (peers.report(id)?, peers.link(id)?.clock.ahead_ms()),
        };
        let disk_bytes_free_min = coordinator.rules_of(id).map_or(0, |it| it.disk_bytes_free_min);
        Some((MemberId(id), Facts { report, clock_ahead_ms, disk_bytes_free_min }))
    });
    let facts: BTreeMap<_, _> = facts.collect();
    let report = |id| facts.get(&MemberId(id)).map(|it| it.report);
    let newest = members.iter().filter_map(|(id, _)| Some(report(id)?.applied)).max().unwrap_or(0);
    let is_cut_off = !members.is_alone(node.id())
        && members.iter().all(|(id, _)| id == node.id() || peers.report(id).is_none());
    let views = members.iter().map(|(id, member)| {
        let report = report(id);
        MemberView {
            id: MemberId(id),
            address: match id == node.id() {
                true => peers.address(&members),
                false => member.profile.address.clone(),
            },
            version: member.profile.version.clone(),
            role: match (leader == Some(id) && report.is_some(), member.is_voter) {
                (true, _) => MemberRole::Leader,
                (false, true) => MemberRole::Follower,
                (false, false) => MemberRole::Learner,
            },
            reachable: report.is_some(),
            lag: report.filter(|_| !is_cut_off).map(|report| newest.saturating_sub(report.applied)),
            blobs_missing: report.and_then(|report| report.blobs_missing),
            problem: peers.problem(id).filter(|_| report.is_none()),
        }
    });
    let mut members: Vec<_> = views.collect();
    members.sort_by(|a, b| a.address.cmp(&b.address));
    let blobs_under_replicated = peers.blob_counts().under_replicated;
    let view = MembersView { cluster: cluster.clone(), members, blobs_under_replicated };
    let mut health = judge(view, &facts, &forked, wall_ms());
    name_versions(&mut health, |id| peers.has_other_protocol(id));
    health
}

/// Returns the URLs of all members with commas, the leader's first; `None` for a single member.
pub(crate) fn addresses(status: &Status) -> Option<String> {
    status.members.iter().nth(1)?;
    let mut members: Vec<_> = status.members.iter().collect();
    members.sort_by_key(|(id, member)| (status.leader != Some(*id), !member.is_voter));
    let addresses: Vec<_> = members.iter().map(|(_, it)| it.profile.address.as_str()).collect();
    Some(addresses.join(","))
}
