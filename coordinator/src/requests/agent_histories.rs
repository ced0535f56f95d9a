//! Histories of agents, as a caller may see them.

use std::sync::Arc;

use fleetune_scheduler::state::agent_records::report::agent_histories;
use fleetune_shared::JobId;
use fleetune_shared::agent_history::{AgentHistoryQuery, IncidentKind, MachineHistory};

use super::caller::Caller;
use super::public::PRIVATE_MESSAGE;
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Returns the selected histories. Hours and the numbers of jobs are public, but the error of an
/// attempt may quote a recipe or a row.
pub(crate) async fn read(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    query: AgentHistoryQuery,
) -> Result<Vec<MachineHistory>, Error> {
    let caller = caller.clone();
    let visible = move |coordinator: &Coordinator| -> Result<Vec<MachineHistory>, Error> {
        let state = coordinator.present_state();
        let can_read =
            |id: &JobId| caller.is_admin() || state.job(*id).is_some_and(|it| caller.can_read(it));
        let mut histories = agent_histories(&state, &query)?;
        for incident in histories.iter_mut().flat_map(|history| &mut history.incidents) {
            if incident.kind == IncidentKind::MachineFault && !incident.jobs.iter().all(can_read) {
                incident.message = PRIVATE_MESSAGE.into();
            }
        }
        Ok(histories)
    };
    coordinator.read_consistent(visible).await?
}
