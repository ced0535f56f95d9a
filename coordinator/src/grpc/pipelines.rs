//! Requests that read or end pipelines.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_shared::PipelineView;
use fleetune_shared::group_stop::GroupStopRequest;
use fleetune_shared::view_query::{GroupFilter, GroupKind, GroupPage, PipelineQuery};

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::requests::{group_stops, pipelines, views};

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::LIST_PIPELINES, list)
        .unary(routes::GET_PIPELINE, get)
        .unary(routes::CANCEL_PIPELINE, cancel)
        .unary(routes::STOP_PIPELINE, stop)
}

async fn list(
    coordinator: Arc<Coordinator>,
    call: Call<GroupFilter>,
) -> Reply<GroupPage<PipelineView>> {
    views::read(&coordinator, &call.caller, move |views| views.pipelines(&call.request)).await?
}

async fn get(coordinator: Arc<Coordinator>, call: Call<PipelineQuery>) -> Reply<PipelineView> {
    views::read(&coordinator, &call.caller, move |views| views.pipeline(&call.request.name)).await?
}

async fn cancel(coordinator: Arc<Coordinator>, call: Call<String>) -> Reply<PipelineView> {
    pipelines::cancel(&coordinator, &call.caller, call.request).await
}

async fn stop(coordinator: Arc<Coordinator>, call: Call<GroupStopRequest>) -> Reply<()> {
    group_stops::stop(&coordinator, &call.caller, GroupKind::Pipeline, &call.request.name).await
}
