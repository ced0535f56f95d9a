//! Requests about sweeps.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_proto::routes::messages::ChangeSweepRequest;
use fleetune_shared::group_stop::GroupStopRequest;
use fleetune_shared::sweep_control::{AdjustmentReply, AdjustmentRequest};
use fleetune_shared::sweep_view::SweepSummary;
use fleetune_shared::view_query::{GroupFilter, GroupKind, GroupPage, SweepQuery};
use fleetune_shared::{SweepSpec, SweepView};

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::requests::{group_stops, sweep_control, sweeps, views};

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::LIST_SWEEPS, list)
        .unary(routes::LIST_WHOLE_SWEEPS, list_whole)
        .unary(routes::GET_SWEEP, get)
        .unary(routes::GET_SWEEP_SPEC, spec)
        .unary(routes::CHANGE_SWEEP, change)
        .unary(routes::ADJUST_SWEEP, adjust)
        .unary(routes::STOP_SWEEP, stop)
}

async fn list(
    coordinator: Arc<Coordinator>,
    call: Call<GroupFilter>,
) -> Reply<GroupPage<SweepSummary>> {
    views::read(&coordinator, &call.caller, move |views| views.sweeps(&call.request)).await?
}

async fn list_whole(
    coordinator: Arc<Coordinator>,
    call: Call<GroupFilter>,
) -> Reply<GroupPage<SweepView>> {
    views::read(&coordinator, &call.caller, move |views| views.whole_sweeps(&call.request)).await?
}

async fn get(coordinator: Arc<Coordinator>, call: Call<SweepQuery>) -> Reply<SweepView> {
    let SweepQuery { name, importances } = call.request;
    views::read(&coordinator, &call.caller, move |views| views.sweep(&name, importances)).await?
}

async fn spec(coordinator: Arc<Coordinator>, call: Call<String>) -> Reply<SweepSpec> {
    sweep_control::spec(&coordinator, &call.caller, &call.request).await
}

async fn change(coordinator: Arc<Coordinator>, call: Call<ChangeSweepRequest>) -> Reply<SweepView> {
    let ChangeSweepRequest { sweep, change } = call.request;
    sweeps::apply(&coordinator, &call.caller, sweep, change).await
}

async fn adjust(
    coordinator: Arc<Coordinator>,
    call: Call<AdjustmentRequest>,
) -> Reply<AdjustmentReply> {
    let AdjustmentRequest { sweep, adjustment } = call.request;
    sweep_control::adjust(&coordinator, &call.caller, &sweep, adjustment).await
}

async fn stop(coordinator: Arc<Coordinator>, call: Call<GroupStopRequest>) -> Reply<()> {
    group_stops::stop(&coordinator, &call.caller, GroupKind::Sweep, &call.request.name).await
}
