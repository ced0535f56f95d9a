//! The request for the sizes of the stored files. A user who is no admin sees only the own.

use std::sync::Arc;

use fleetune_proto::convert::json::to_json;
use fleetune_proto::v1::{self, disk_use_server};
use fleetune_scheduler::state::State;
use fleetune_scheduler::stored_bytes::stored_bytes;
use fleetune_shared::stored_bytes::{StoredBytes, StoredKind};

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::requests::Caller;

pub(super) struct DiskUse(pub(super) Arc<Coordinator>);

service!(disk_use_server::DiskUse for DiskUse {
    get(v1::Json) -> v1::Json;
});

impl DiskUse {
    async fn get(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let caller = call.caller;
        Ok(to_json(&self.0.read_consistent(move |it| visible_bytes(it, &caller)).await?))
    }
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
