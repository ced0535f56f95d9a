//! The request for the corrections of memory estimates. They name no job and no user.

use std::sync::Arc;

use fleetune_proto::convert::json::to_json;
use fleetune_proto::v1::{self, corrections_server};

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::requests::views;

pub(super) struct Corrections(pub(super) Arc<Coordinator>);

service!(corrections_server::Corrections for Corrections {
    get(v1::Json) -> v1::Json;
});

impl Corrections {
    async fn get(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let corrections =
            views::read(&self.0, &call.caller, |views| views.state().corrections().clone()).await?;
        Ok(to_json(&corrections))
    }
}
