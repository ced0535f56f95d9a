//! Service that changes and repairs sweeps.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::{self, sweep_control_server};
use fleetune_shared::sweep_control::AdjustmentRequest;

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::requests::sweep_control;

pub(super) struct SweepControl(pub(super) Arc<Coordinator>);

service!(sweep_control_server::SweepControl for SweepControl {
    adjust(v1::Json) -> v1::Json;
});

impl SweepControl {
    async fn adjust(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let AdjustmentRequest { sweep, adjustment } = from_json(&call.request)?;
        Ok(to_json(&sweep_control::adjust(&self.0, &call.caller, &sweep, adjustment).await?))
    }
}
