//! Requests about registered models.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::{self, registry_server};

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::registry;

pub(super) struct Registry(pub(super) Arc<Coordinator>);

service!(registry_server::Registry for Registry {
    register(v1::Json) -> v1::Json;
    list(v1::Json) -> v1::Json;
    get(v1::Json) -> v1::Json;
    get_version(v1::Json) -> v1::Json;
    set_alias(v1::Json) -> v1::Json;
    remove(v1::Json) -> v1::Json;
});

impl Registry {
    async fn register(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let registering = registry::register(&self.0, &call.caller, from_json(&call.request)?);
        Ok(to_json(&Box::pin(registering).await?))
    }

    async fn list(&self, _: Call<v1::Json>) -> Reply<v1::Json> {
        Ok(to_json(&registry::list(&self.0).await?))
    }

    async fn get(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        Ok(to_json(&registry::model(&self.0, &call.caller, from_json(&call.request)?).await?))
    }

    async fn get_version(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        Ok(to_json(&registry::version(&self.0, from_json(&call.request)?).await?))
    }

    async fn set_alias(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        Ok(to_json(&registry::set_alias(&self.0, &call.caller, from_json(&call.request)?).await?))
    }

    async fn remove(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let removing = registry::remove(&self.0, &call.caller, from_json(&call.request)?);
        Ok(to_json(&Box::pin(removing).await?))
    }
}
