//! Requests about registered models.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_proto::routes::messages::TransferModelRequest;
use fleetune_shared::registry::{
    AliasRequest, ModelLine, ModelName, ModelView, PromoteRequest, Promotion, RegisterReply,
    RegisterRequest, RemoveModelReply, RemoveModelRequest, VersionDetails, VersionQuery,
};

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::registry;

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::REGISTER_MODEL, register)
        .unary(routes::LIST_MODELS, list)
        .unary(routes::GET_MODEL, get)
        .unary(routes::GET_VERSION, version)
        .unary(routes::SET_ALIAS, set_alias)
        .unary(routes::PROMOTE, promote)
        .unary(routes::TRANSFER_MODEL, transfer)
        .unary(routes::REMOVE_MODEL, remove)
}

async fn register(
    coordinator: Arc<Coordinator>,
    call: Call<RegisterRequest>,
) -> Reply<RegisterReply> {
    Box::pin(registry::register(&coordinator, &call.caller, call.request)).await
}

async fn list(coordinator: Arc<Coordinator>, _: Call<()>) -> Reply<Vec<ModelLine>> {
    registry::list(&coordinator).await
}

async fn get(coordinator: Arc<Coordinator>, call: Call<ModelName>) -> Reply<ModelView> {
    registry::model(&coordinator, &call.caller, call.request).await
}

async fn version(
    coordinator: Arc<Coordinator>,
    call: Call<VersionQuery>,
) -> Reply<Option<VersionDetails>> {
    registry::version(&coordinator, &call.caller, call.request).await
}

async fn set_alias(coordinator: Arc<Coordinator>, call: Call<AliasRequest>) -> Reply<ModelView> {
    registry::set_alias(&coordinator, &call.caller, call.request).await
}

async fn promote(coordinator: Arc<Coordinator>, call: Call<PromoteRequest>) -> Reply<Promotion> {
    Box::pin(registry::promote(&coordinator, &call.caller, call.request)).await
}

async fn transfer(coordinator: Arc<Coordinator>, call: Call<TransferModelRequest>) -> Reply<()> {
    registry::transfer(&coordinator, &call.caller, call.request).await
}

async fn remove(
    coordinator: Arc<Coordinator>,
    call: Call<RemoveModelRequest>,
) -> Reply<RemoveModelReply> {
    Box::pin(registry::remove(&coordinator, &call.caller, call.request)).await
}
