//! Coordinators of the fleet, as notes for the live view and its recordings.

use fleetune_proto::health::{FleetHealth, MemberHealth, Problem, ProblemKind};
use fleetune_proto::members::{MemberRole, MemberView};
use serde::{Deserialize, Serialize};

use crate::output::thousands;

/// One fact about the coordinators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberNote {
    pub(super) text: String,
    pub(super) is_problem: bool,
}

/// Returns a note for each coordinator, unless it is alone and well, and one for files with too few
/// copies.
pub(super) fn notes(fleet: &FleetHealth) -> Vec<MemberNote> {
    let view = &fleet.view;
    let has_several = view.members.len() > 1;
    let mut notes: Vec<_> =
        fleet.members().map(note).filter(|it| has_several || it.is_problem).collect();
    if view.blobs_under_replicated > 0 {
        let label = if has_several { "files with too few copies" } else { "lost files" };
        let text = format!("{label}: {}", thousands(view.blobs_under_replicated));
        notes.push(MemberNote { text, is_problem: true });
    }
    notes
}

fn note((member, health): (&MemberView, &MemberHealth)) -> MemberNote {
    let address = member.name();
    if !member.reachable {
        let cause = health.problems.iter().find(|it| it.kind != ProblemKind::Silent);
        let cause = cause.map(|it| format!(", {it}")).unwrap_or_default();
        return MemberNote { text: format!("{address} unreachable{cause}"), is_problem: true };
    }
    let lag = member.lag.filter(|_| member.role != MemberRole::Leader);
    let missing = member.blobs_missing.filter(|count| *count > 0);
    let facts = [
        Some(format!("{address} {}", member.role.as_str())),
        lag.map(|lag| format!("lag {}", thousands(lag))),
        missing.map(|count| format!("files missing: {}", thousands(count))),
    ];
    let problems = health.problems.iter().map(Problem::to_string);
    let text = facts.into_iter().flatten().chain(problems).collect::<Vec<_>>().join(", ");
    MemberNote { text, is_problem: !health.problems.is_empty() }
}
