//! Requests to the service `FleetViews`.

use fleetune_shared::open_view::{
    AgentDetails, JobLine, Overview, PipelineDetails, SweepDetails, SweepLine,
};
use fleetune_shared::view_query::{
    Candidates, FoundName, GroupFilter, GroupPage, Importances, LastQuery, NameQuery,
    PipelineQuery, SweepQuery,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::{Response, Status};

use super::transport::Transport;
use super::{Client, ClientError, REPLY_BYTES_MAX};
use crate::convert::json::{from_json, to_json};
use crate::v1;
use crate::v1::fleet_views_client::FleetViewsClient;

#[derive(Clone, Copy)]
enum Method {
    Overview,
    ListAgents,
    ListSweeps,
    ListWholeSweeps,
    GetSweep,
    ListPipelines,
    GetPipeline,
    FindName,
    LastJob,
}

async fn send(
    transport: Transport,
    method: Method,
    request: v1::Json,
) -> Result<Response<v1::Json>, Status> {
    let mut views = FleetViewsClient::new(transport).max_decoding_message_size(REPLY_BYTES_MAX);
    match method {
        Method::Overview => views.overview(request).await,
        Method::ListAgents => views.list_agents(request).await,
        Method::ListSweeps => views.list_sweeps(request).await,
        Method::ListWholeSweeps => views.list_whole_sweeps(request).await,
        Method::GetSweep => views.get_sweep(request).await,
        Method::ListPipelines => views.list_pipelines(request).await,
        Method::GetPipeline => views.get_pipeline(request).await,
        Method::FindName => views.find_name(request).await,
        Method::LastJob => views.last_job(request).await,
    }
}

/// Requests for sweeps, pipelines and agents with their extras.
#[derive(Clone, Copy, Debug)]
pub struct FleetViews<'a>(pub(super) &'a Client);

impl Client {
    /// Returns its requests for these views.
    pub fn views(&self) -> FleetViews<'_> {
        FleetViews(self)
    }
}

impl FleetViews<'_> {
    /// Returns the reply of a method.
    async fn ask<T: DeserializeOwned>(
        self,
        method: Method,
        request: &impl Serialize,
    ) -> Result<T, ClientError> {
        let request = to_json(request);
        let call = || Box::pin(send(self.0.transport(), method, request.clone()));
        Ok(from_json(&self.0.call_with_retry(call).await?)?)
    }

    /// Requests pages until the list has ended or has reached the filter's limit.
    async fn list<T: DeserializeOwned>(
        self,
        method: Method,
        filter: &GroupFilter,
    ) -> Result<GroupPage<T>, ClientError> {
        let mut rest = filter.clone();
        let mut groups = Vec::new();
        loop {
            let page: GroupPage<T> = self.ask(method, &rest).await?;
            groups.extend(page.groups);
            rest.limit = filter.limit.map(|limit| limit.saturating_sub(groups.len() as u32));
            if page.next.is_none() || rest.limit == Some(0) {
                return Ok(GroupPage { groups, total: page.total, next: page.next });
            }
            rest.after = page.next;
        }
    }

    /// Returns the state of the fleet at one moment.
    pub async fn overview(self) -> Result<Overview, ClientError> {
        self.ask(Method::Overview, &()).await
    }

    /// Returns all agents.
    pub async fn agents(self) -> Result<Vec<AgentDetails>, ClientError> {
        self.ask(Method::ListAgents, &()).await
    }

    /// Returns the sweeps that match a filter, without their trials.
    pub async fn sweeps(self, filter: &GroupFilter) -> Result<GroupPage<SweepLine>, ClientError> {
        self.list(Method::ListSweeps, filter).await
    }

    /// Returns the same with their trials and importances.
    pub async fn whole_sweeps(
        self,
        filter: &GroupFilter,
    ) -> Result<GroupPage<SweepDetails>, ClientError> {
        self.list(Method::ListWholeSweeps, filter).await
    }

    /// Returns a sweep.
    pub async fn sweep(
        self,
        name: &str,
        importances: Importances,
    ) -> Result<SweepDetails, ClientError> {
        let query = SweepQuery { name: name.to_owned(), importances };
        self.ask(Method::GetSweep, &query).await
    }

    /// Returns the pipelines that match a filter.
    pub async fn pipelines(
        self,
        filter: &GroupFilter,
    ) -> Result<GroupPage<PipelineDetails>, ClientError> {
        self.list(Method::ListPipelines, filter).await
    }

    /// Returns a pipeline.
    pub async fn pipeline(self, name: &str) -> Result<PipelineDetails, ClientError> {
        let query = PipelineQuery { name: name.to_owned() };
        self.ask(Method::GetPipeline, &query).await
    }

    /// Returns the sweep or pipeline that a user means; `None` if there is none.
    pub async fn find_name(self, query: &NameQuery) -> Result<Option<FoundName>, ClientError> {
        self.ask(Method::FindName, query).await
    }

    /// Returns the newest job of the caller's last submission.
    pub async fn last_job(self, among: Candidates) -> Result<Option<JobLine>, ClientError> {
        let query = LastQuery { among };
        self.ask(Method::LastJob, &query).await
    }
}
