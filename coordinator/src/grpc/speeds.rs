//! The request for the measured speeds of the fleet's GPUs. They name no job and no user.

use std::sync::Arc;

use fleetune_proto::convert::json::to_json;
use fleetune_proto::v1::{self, speeds_server};
use fleetune_scheduler::ends::measured_speeds;

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::requests::views;

pub(super) struct Speeds(pub(super) Arc<Coordinator>);

service!(speeds_server::Speeds for Speeds {
    get(v1::Json) -> v1::Json;
});

impl Speeds {
    async fn get(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let speeds =
            views::read(&self.0, &call.caller, |views| measured_speeds(views.state())).await?;
        Ok(to_json(&speeds))
    }
}
