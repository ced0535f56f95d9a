//! Lists of models, runs and checkpoints. The coordinator decides what the gateway's user may see.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use axum::Json;
use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use fleetune_proto::ErrorCode;
use fleetune_shared::LoopView;
use fleetune_shared::view::{JobFilter, JobSummary};
use serde::Deserialize;
use serde_json::{Value, json};

use super::checkpoints::{describe, describe_run};
use super::service::{JsonResult, Service, Shared};
use crate::error::{Error, Result};

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Scope {
    #[default]
    Owned,
    Accessible,
}

#[derive(Deserialize)]
pub(super) struct ListRequest {
    limit: Option<usize>,
    #[serde(default)]
    offset: usize,
    #[serde(default)]
    access_scope: Scope,
    project_id: Option<String>,
}

type ParsedQuery = std::result::Result<Query<ListRequest>, QueryRejection>;

impl ListRequest {
    fn of(query: ParsedQuery) -> Result<Self> {
        let Query(request) = query.map_err(|error| Error::refused(error.body_text()))?;
        if request.project_id.is_some() {
            return Err(Error::unsupported("`project_id`", "a fleet has no projects, so omit it"));
        }
        Ok(request)
    }

    /// Returns the requested part of a list, and the SDK's `Cursor`.
    fn page<T>(&self, all: Vec<T>, default_limit: usize) -> (Vec<T>, Value) {
        let limit = self.limit.unwrap_or(default_limit);
        let cursor = json!({"offset": self.offset, "limit": limit, "total_count": all.len()});
        (all.into_iter().skip(self.offset).take(limit).collect(), cursor)
    }
}

/// Lists the bases that readable jobs have trained. A script may name any other too.
pub(super) async fn capabilities(service: Shared) -> JsonResult {
    let jobs = readable_jobs(&service, Scope::Accessible).await?;
    let trainings = jobs.iter().filter(|job| job.kind().trains());
    let names: BTreeSet<&str> = trainings.filter_map(|job| job.model_name.as_deref()).collect();
    let model = |name: &str| json!({"model_name": name, "trainable": true, "sampleable": true});
    Ok(Json(json!({"supported_models": names.into_iter().map(model).collect::<Value>()})))
}

pub(super) async fn runs(service: Shared, query: ParsedQuery) -> JsonResult {
    let request = ListRequest::of(query)?;
    let (jobs, cursor) = request.page(loops(&service, request.access_scope).await?, 20);
    let mut runs = Vec::new();
    for job in jobs {
        let view = view_of(&service, &job).await?;
        runs.extend(view.map(|view| describe_run(job.id, &view, job.submitted_ms)));
    }
    Ok(Json(json!({"training_runs": runs, "cursor": cursor})))
}

/// Lists the named checkpoints of the user's own loops, newest first.
pub(super) async fn checkpoints(service: Shared, query: ParsedQuery) -> JsonResult {
    let request = ListRequest::of(query)?;
    let mut all = Vec::new();
    for job in loops(&service, Scope::Owned).await? {
        let Some(view) = view_of(&service, &job).await? else { continue };
        all.extend(view.saves.iter().rev().map(|saved| (saved.saved_ms, describe(saved, &view))));
    }
    all.sort_by_key(|(saved_ms, _)| Reverse(*saved_ms));
    let (page, cursor) = request.page(all, 100);
    let checkpoints: Value = page.into_iter().map(|(_, described)| described).collect();
    Ok(Json(json!({"checkpoints": checkpoints, "cursor": cursor})))
}

/// Returns jobs that the user may read, newest first.
async fn readable_jobs(service: &Service, scope: Scope) -> Result<Vec<JobSummary>> {
    let filter = match (scope, &service.user) {
        (Scope::Accessible, _) => JobFilter::default(),
        (Scope::Owned, None) => JobFilter { own: true, ..JobFilter::default() },
        (Scope::Owned, Some(user)) => {
            JobFilter { user: Some(user.clone()), ..JobFilter::default() }
        }
    };
    let mut jobs = Box::pin(service.jobs.client.jobs(filter)).await?.jobs;
    jobs.retain(|job| !job.private);
    Ok(jobs)
}

async fn loops(service: &Service, scope: Scope) -> Result<Vec<JobSummary>> {
    let mut jobs = readable_jobs(service, scope).await?;
    jobs.retain(|job| job.kind().is_scripted());
    Ok(jobs)
}

/// Returns `None` if the job was removed after it was listed.
async fn view_of(service: &Service, job: &JobSummary) -> Result<Option<LoopView>> {
    match service.jobs.client.loop_job(job.id).await {
        Err(error) if error.code == ErrorCode::NotFound => Ok(None),
        view => Ok(Some(view?)),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Uri;

    use super::*;

    fn request(query: &str) -> Result<ListRequest> {
        let uri: Uri = format!("/training_runs?{query}").parse().unwrap();
        ListRequest::of(Query::try_from_uri(&uri))
    }

    #[test]
    fn a_page_counts_the_whole_list_and_other_filters_are_refused() {
        let page = |query: &str| request(query).unwrap().page(vec![1, 2, 3, 4], 3);
        let cursor = json!({"offset": 1, "limit": 2, "total_count": 4});
        assert_eq!(page("limit=2&offset=1&access_scope=accessible"), (vec![2, 3], cursor));
        assert_eq!(page("").0, [1, 2, 3]);
        assert!(page("offset=9").0.is_empty());
        for (query, named) in [("project_id=a", "`project_id`"), ("access_scope=all", "`all`")] {
            assert!(request(query).err().unwrap().message.contains(named), "{query}");
        }
    }
}
