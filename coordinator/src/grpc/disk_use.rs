//! Requests about the stored files. A user who is no admin sees only the sizes of the own.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_scheduler::state::State;
use fleetune_scheduler::stored_bytes::stored_bytes;
use fleetune_shared::stored_bytes::{StoredBytes, StoredKind};

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::replication::Removed;
use crate::requests::Caller;

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server.unary(routes::GET_DISK_USE, get).unary(routes::COLLECT_GARBAGE, collect_garbage)
}

async fn get(coordinator: Arc<Coordinator>, call: Call<()>) -> Reply<StoredBytes> {
    coordinator.read_consistent(move |it| visible_bytes(it, &call.caller)).await
}

async fn collect_garbage(coordinator: Arc<Coordinator>, _: Call<()>) -> Reply<u64> {
    let removed = coordinator.sweep_blobs(Removed::Nothing).await? as u64;
    coordinator.start_sweeps();
    Ok(removed)
}

fn visible_bytes(coordinator: &Coordinator, caller: &Caller) -> StoredBytes {
    let state = coordinator.state(State::clone);
    let mut stored = stored_bytes(&state, |owner| caller.owns(owner));
    for (id, bytes) in coordinator.journal.file_sizes() {
        if let Some(job) = state.job(id).filter(|job| caller.owns(&job.spec.user)) {
            stored.add(&job.spec.user, StoredKind::Logs, bytes);
        }
    }
    stored
}
