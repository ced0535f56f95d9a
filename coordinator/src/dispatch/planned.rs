//! Proposals of entries that the leader has planned.

use fleetune_scheduler::state::Entry;

use crate::coordinator::Coordinator;
use crate::error::Error;

/// Outcome of a planned entry. A later round plans again unless it was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proposed {
    Applied,
    /// The state has changed since the plan was made.
    Obsolete,
    NotLogged,
}

/// Proposes an entry. `what` names it in the coordinator's log if it is not applied.
pub(super) async fn propose(coordinator: &Coordinator, what: &str, entry: &Entry) -> Proposed {
    match coordinator.propose_entry(entry).await {
        Ok(_) => Proposed::Applied,
        Err(Error::Refused(refusal)) => {
            tracing::debug!(%refusal, "{what} is obsolete");
            Proposed::Obsolete
        }
        Err(error) => {
            tracing::warn!(%error, "{what} did not reach the log");
            Proposed::NotLogged
        }
    }
}
