//! Requests of agents for their turn to download a base model.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::{self, downloads_server};
use fleetune_scheduler::sources;
use fleetune_shared::download_turn::{SharingAgent, Turn, TurnRequest};

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::downloads::Need;
use crate::error::Error;
use crate::requests::Caller;

pub(super) struct Downloads(pub(super) Arc<Coordinator>);

service!(downloads_server::Downloads for Downloads {
    turn(v1::Json) -> v1::Json;
});

impl Downloads {
    async fn turn(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let request: TurnRequest = from_json(&call.request)?;
        let turn = self.0.read_local(move |it| turn(it, &call.caller, request)).await??;
        Ok(to_json(&turn))
    }
}

/// Returns the turn of a job's agent, and the peers from which it may read meanwhile.
///
/// An agent whose turn it is gets no peers, because their links are left to those that wait. With four
/// equal links, the second agent reads from the coordinator while the third and fourth read from the first.
fn turn(coordinator: &Coordinator, caller: &Caller, request: TurnRequest) -> Result<Turn, Error> {
    let liveness = coordinator.sessions.liveness();
    coordinator.state(|state| {
        let job = state.job(request.job);
        // An attempt that has ended takes no place, and its agent is about to learn of the end.
        let Some((job, lease)) = job.and_then(|job| Some((job, job.lease()?))) else {
            return Ok(Turn::default());
        };
        caller.require_name(&lease.agent)?;
        let shares = state.agent(&lease.agent).is_some_and(|it| it.offer.share.is_some());
        let need = Need { bytes_left: request.bytes_left, shares };
        let ahead = coordinator.downloads.ask(job.id, need);
        if ahead == 0 {
            return Ok(Turn::default());
        }
        let peers = sources(state, &liveness, job, &lease.agent)
            .into_iter()
            .filter(|source| source.blobs.contains(&request.blob))
            // Sending would slow the download of an agent whose turn it is.
            .filter(|it| {
                !state.jobs_on(&it.agent).any(|job| coordinator.downloads.has_turn(job.id))
            })
            .map(|source| SharingAgent { agent: source.agent, address: source.address });
        Ok(Turn { ahead, peers: peers.collect() })
    })
}
