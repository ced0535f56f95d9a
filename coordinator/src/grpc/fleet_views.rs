//! Open views of sweeps, pipelines and agents, and the names by which users mean them.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::{self, fleet_views_server};
use fleetune_scheduler::groups;
use fleetune_shared::view_query::{GroupFilter, LastQuery, NameQuery, PipelineQuery, SweepQuery};
use serde::Serialize;

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::requests::{Caller, Views, views};

pub(super) struct FleetViews(pub(super) Arc<Coordinator>);

service!(fleet_views_server::FleetViews for FleetViews {
    overview(v1::Json) -> v1::Json;
    list_agents(v1::Json) -> v1::Json;
    list_sweeps(v1::Json) -> v1::Json;
    list_whole_sweeps(v1::Json) -> v1::Json;
    get_sweep(v1::Json) -> v1::Json;
    list_pipelines(v1::Json) -> v1::Json;
    get_pipeline(v1::Json) -> v1::Json;
    find_name(v1::Json) -> v1::Json;
    last_job(v1::Json) -> v1::Json;
});

impl FleetViews {
    /// Reads a view and encodes it, both on a blocking thread.
    async fn reply<T: Serialize + 'static>(
        &self,
        caller: &Caller,
        read: impl FnOnce(&Views<'_>) -> Reply<T> + Send + 'static,
    ) -> Reply<v1::Json> {
        views::read(&self.0, caller, move |views| read(views).map(|view| to_json(&view))).await?
    }

    async fn overview(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        self.reply(&call.caller, |views| views.overview()).await
    }

    async fn list_agents(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        self.reply(&call.caller, |views| Ok(views.agents())).await
    }

    async fn list_sweeps(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let query: GroupFilter = from_json(&call.request)?;
        self.reply(&call.caller, move |views| views.sweeps(&query)).await
    }

    async fn list_whole_sweeps(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let query: GroupFilter = from_json(&call.request)?;
        self.reply(&call.caller, move |views| views.whole_sweeps(&query)).await
    }

    async fn get_sweep(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let query: SweepQuery = from_json(&call.request)?;
        self.reply(&call.caller, move |views| views.sweep(&query.name, query.importances)).await
    }

    async fn list_pipelines(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let query: GroupFilter = from_json(&call.request)?;
        self.reply(&call.caller, move |views| views.pipelines(&query)).await
    }

    async fn get_pipeline(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let query: PipelineQuery = from_json(&call.request)?;
        self.reply(&call.caller, move |views| views.pipeline(&query.name)).await
    }

    async fn find_name(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let query: NameQuery = from_json(&call.request)?;
        self.reply(&call.caller, move |views| Ok(groups::find(views.state(), views.caller, &query)))
            .await
    }

    async fn last_job(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let query: LastQuery = from_json(&call.request)?;
        self.reply(&call.caller, move |views| Ok(views.last_job(query.among))).await
    }
}
