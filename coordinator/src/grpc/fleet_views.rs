//! Requests about the whole fleet. Its speeds and corrections name no job and no user.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_proto::routes::messages::Document;
use fleetune_scheduler::ends::measured_speeds;
use fleetune_scheduler::{groups, view};
use fleetune_shared::overview::Overview;
use fleetune_shared::view::HistoryView;
use fleetune_shared::view_query::{FoundName, NameQuery};

use super::json_routes::{JsonRoutes, document};
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::requests::{Views, views};

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::GET_OVERVIEW, overview)
        .unary(routes::FIND_NAME, find_name)
        .unary(routes::GET_HISTORY, history)
        .unary(routes::GET_SPEEDS, speeds)
        .unary(routes::GET_CORRECTIONS, corrections)
}

async fn overview(coordinator: Arc<Coordinator>, call: Call<()>) -> Reply<Overview> {
    views::read(&coordinator, &call.caller, |views| views.overview()).await?
}

async fn find_name(
    coordinator: Arc<Coordinator>,
    call: Call<NameQuery>,
) -> Reply<Option<FoundName>> {
    let find = move |views: &Views<'_>| groups::find(views.state(), views.caller, &call.request);
    views::read(&coordinator, &call.caller, find).await
}

async fn history(coordinator: Arc<Coordinator>, _: Call<()>) -> Reply<HistoryView> {
    coordinator.read_consistent(|it| it.state(view::history)).await
}

async fn speeds(coordinator: Arc<Coordinator>, call: Call<()>) -> Reply<Document> {
    views::read(&coordinator, &call.caller, |views| document(&measured_speeds(views.state())))
        .await?
}

async fn corrections(coordinator: Arc<Coordinator>, call: Call<()>) -> Reply<Document> {
    views::read(&coordinator, &call.caller, |views| document(views.state().corrections())).await?
}
