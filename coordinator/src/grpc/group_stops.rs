//! Service that stops sweeps and pipelines.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::{self, group_stops_server};
use fleetune_shared::group_stop::GroupStopRequest;
use fleetune_shared::view_query::GroupKind;

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::requests::group_stops;

pub(super) struct GroupStops(pub(super) Arc<Coordinator>);

service!(group_stops_server::GroupStops for GroupStops {
    stop_sweep(v1::Json) -> v1::Json;
    stop_pipeline(v1::Json) -> v1::Json;
});

impl GroupStops {
    async fn stop_sweep(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        self.stop(GroupKind::Sweep, call).await
    }

    async fn stop_pipeline(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        self.stop(GroupKind::Pipeline, call).await
    }

    async fn stop(&self, kind: GroupKind, call: Call<v1::Json>) -> Reply<v1::Json> {
        let GroupStopRequest { name } = from_json(&call.request)?;
        group_stops::stop(&self.0, &call.caller, kind, &name).await?;
        Ok(to_json(&()))
    }
}
