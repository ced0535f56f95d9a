//! Requests of autoscalers.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_scheduler::state::Command;
use fleetune_scheduler::state::transitions::announcements::announced;
use fleetune_shared::UserName;
use fleetune_shared::demand::{Announcement, Demand, GpuKind};

use super::json_routes::{JsonRoutes, document};
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::views;

/// Maximum size of an announcement, which the state keeps.
const ANNOUNCEMENT_BYTES_MAX: usize = 16 << 10;

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server.unary(routes::GET_DEMAND, demand).unary(routes::ANNOUNCE_GPUS, announce)
}

async fn demand(coordinator: Arc<Coordinator>, call: Call<GpuKind>) -> Reply<Demand> {
    views::read(&coordinator, &call.caller, move |views| views.demand(&call.request)).await
}

async fn announce(coordinator: Arc<Coordinator>, call: Call<Announcement>) -> Reply<()> {
    let Call { caller, request: said, .. } = call;
    let bytes = document(&said)?.get().len();
    if bytes > ANNOUNCEMENT_BYTES_MAX {
        return Err(Error::LimitExceeded(format!(
            "the announcement has {bytes} bytes, expected at most {ANNOUNCEMENT_BYTES_MAX}"
        )));
    }
    caller.set_subject(&said.name);
    let user = caller.user().map_or("", UserName::as_str);
    let autoscaler = announced(&coordinator.present_state(), user, said).map_err(Error::Invalid)?;
    // A repeated request does no harm, so it needs no receipt.
    let command = Command::Announce(Box::new(autoscaler));
    coordinator.propose(&command).await?;
    Ok(())
}
