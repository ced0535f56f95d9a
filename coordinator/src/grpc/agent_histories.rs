//! Requests about the histories of agents.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::{self, agent_histories_server};

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::requests::agent_histories::read;

pub(super) struct AgentHistories(pub(super) Arc<Coordinator>);

service!(agent_histories_server::AgentHistories for AgentHistories {
    get(v1::Json) -> v1::Json;
});

impl AgentHistories {
    async fn get(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let query = from_json(&call.request)?;
        Ok(to_json(&read(&self.0, &call.caller, query).await?))
    }
}
