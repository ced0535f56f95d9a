//! Service that returns the stored specification of a sweep.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::{self, sweep_specs_server};

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::requests::sweep_control;

pub(super) struct SweepSpecs(pub(super) Arc<Coordinator>);

service!(sweep_specs_server::SweepSpecs for SweepSpecs {
    get(v1::Json) -> v1::Json;
});

impl SweepSpecs {
    async fn get(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let name: String = from_json(&call.request)?;
        Ok(to_json(&sweep_control::spec(&self.0, &call.caller, &name).await?))
    }
}
