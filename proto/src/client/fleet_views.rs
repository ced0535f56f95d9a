//! Requests for the overview, and for the views of sweeps and pipelines.

use fleetune_shared::overview::Overview;
use fleetune_shared::sweep_view::SweepSummary;
use fleetune_shared::view::JobSummary;
use fleetune_shared::view_query::{
    Candidates, FoundName, GroupFilter, GroupPage, Importances, LastQuery, NameQuery,
    PipelineQuery, SweepQuery,
};
use fleetune_shared::{PipelineView, SweepView};
use serde::de::DeserializeOwned;

use super::{Client, ClientError};
use crate::routes::{self, Route};

impl Client {
    /// Requests pages until the list has ended or has reached the filter's limit.
    async fn list_groups<T: DeserializeOwned>(
        &self,
        route: Route<GroupFilter, GroupPage<T>>,
        filter: &GroupFilter,
    ) -> Result<GroupPage<T>, ClientError> {
        let mut rest = filter.clone();
        let mut groups = Vec::new();
        loop {
            let page = self.ask(route, &rest).await?;
            groups.extend(page.groups);
            rest.limit = filter.limit.map(|limit| limit.saturating_sub(groups.len() as u32));
            if page.next.is_none() || rest.limit == Some(0) {
                return Ok(GroupPage { groups, total: page.total, next: page.next });
            }
            rest.after = page.next;
        }
    }

    /// Returns the state of the fleet at one moment.
    pub async fn overview(&self) -> Result<Overview, ClientError> {
        self.ask(routes::GET_OVERVIEW, &()).await
    }

    /// Returns the sweeps that match a filter, without their trials.
    pub async fn sweep_page(
        &self,
        filter: &GroupFilter,
    ) -> Result<GroupPage<SweepSummary>, ClientError> {
        self.list_groups(routes::LIST_SWEEPS, filter).await
    }

    /// Returns the same with their trials and importances.
    pub async fn whole_sweeps(
        &self,
        filter: &GroupFilter,
    ) -> Result<GroupPage<SweepView>, ClientError> {
        self.list_groups(routes::LIST_WHOLE_SWEEPS, filter).await
    }

    /// Returns all sweeps, newest first.
    pub async fn sweeps(&self) -> Result<Vec<SweepView>, ClientError> {
        Ok(self.whole_sweeps(&GroupFilter::default()).await?.groups)
    }

    /// Returns a sweep with its importances.
    pub async fn sweep(&self, name: &str) -> Result<SweepView, ClientError> {
        self.sweep_with(name, Importances::Computed).await
    }

    /// Returns a sweep.
    pub async fn sweep_with(
        &self,
        name: &str,
        importances: Importances,
    ) -> Result<SweepView, ClientError> {
        self.ask(routes::GET_SWEEP, &SweepQuery { name: name.to_owned(), importances }).await
    }

    /// Returns the pipelines that match a filter.
    pub async fn pipeline_page(
        &self,
        filter: &GroupFilter,
    ) -> Result<GroupPage<PipelineView>, ClientError> {
        self.list_groups(routes::LIST_PIPELINES, filter).await
    }

    /// Returns all pipelines, newest first.
    pub async fn pipelines(&self) -> Result<Vec<PipelineView>, ClientError> {
        Ok(self.pipeline_page(&GroupFilter::default()).await?.groups)
    }

    /// Returns a pipeline.
    pub async fn pipeline(&self, name: &str) -> Result<PipelineView, ClientError> {
        self.ask(routes::GET_PIPELINE, &PipelineQuery { name: name.to_owned() }).await
    }

    /// Returns the sweep or pipeline that a user means; `None` if there is none.
    pub async fn find_name(&self, query: &NameQuery) -> Result<Option<FoundName>, ClientError> {
        self.ask(routes::FIND_NAME, query).await
    }

    /// Returns the newest job of the caller's last submission.
    pub async fn last_job(&self, among: Candidates) -> Result<Option<JobSummary>, ClientError> {
        self.ask(routes::GET_LAST_JOB, &LastQuery { among }).await
    }
}
