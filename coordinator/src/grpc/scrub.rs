//! The admin's request to verify and repair the blobs of all coordinators.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_proto::routes::messages::ScrubProgress;

use super::Stream;
use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use super::streams::Streams;
use crate::coordinator::Coordinator;

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server.stream(routes::SCRUB, scrub)
}

async fn scrub(
    coordinator: Arc<Coordinator>,
    _: Call<()>,
    streams: Streams,
) -> Reply<Stream<ScrubProgress>> {
    streams.spawn(|sender| async move { coordinator.scrub_all(sender).await })
}
