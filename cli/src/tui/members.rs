//! Coordinators of the fleet, as notes for the live view and its recordings.

use fleetune_proto::client::host_and_port;
use fleetune_proto::members::{MemberRole, MemberView, MembersView};
use serde::{Deserialize, Serialize};

use crate::output::thousands;

/// One fact about the coordinators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberNote {
    pub(super) text: String,
    pub(super) is_problem: bool,
}

/// Returns a note for each of several coordinators, and one for files with too few copies.
pub(super) fn notes(view: &MembersView) -> Vec<MemberNote> {
    let has_several = view.members.len() > 1;
    let mut notes: Vec<_> = view.members.iter().filter(|_| has_several).map(note).collect();
    if view.blobs_under_replicated > 0 {
        let label = if has_several { "files with too few copies" } else { "lost files" };
        let text = format!("{label}: {}", thousands(view.blobs_under_replicated));
        notes.push(MemberNote { text, is_problem: true });
    }
    notes
}

fn note(member: &MemberView) -> MemberNote {
    let address = host_and_port(&member.address);
    if !member.reachable {
        return MemberNote { text: format!("{address} unreachable"), is_problem: true };
    }
    let lag = member.lag.filter(|_| member.role != MemberRole::Leader);
    let missing = member.blobs_missing.filter(|count| *count > 0);
    let facts = [
        Some(format!("{address} {}", member.role.as_str())),
        lag.map(|lag| format!("lag {}", thousands(lag))),
        missing.map(|count| format!("files missing: {}", thousands(count))),
        member.problem.clone(),
    ];
    let text = facts.into_iter().flatten().collect::<Vec<_>>().join(", ");
    MemberNote { text, is_problem: member.problem.is_some() }
}
