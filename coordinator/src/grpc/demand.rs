//! The request for the fleet's demand.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::{self, demands_server};
use fleetune_shared::demand::GpuKind;

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::requests::views;

pub(super) struct Demands(pub(super) Arc<Coordinator>);

service!(demands_server::Demands for Demands {
    get(v1::Json) -> v1::Json;
});

impl Demands {
    async fn get(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let kind: GpuKind = from_json(&call.request)?;
        let demand = views::read(&self.0, &call.caller, move |views| views.demand(&kind)).await?;
        Ok(to_json(&demand))
    }
}
