//! List of the results that a visitor may read.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::Query;
use fleetune_shared::result_filter::{ResultFilter, ResultKind};
use fleetune_shared::view::{JobFilter, JobPage, JobSummary};
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::visitor;
use super::evaluations::stored_rows;
use super::job_list::FOUND_MAX;
use super::questions::QUESTION_FILE;
use super::{JsonReply, Visit};
use crate::error::Error;
use crate::requests::Views;
use crate::requests::comparison::{Contents, with_settings};

/// Number of the evaluations on a page whose rows are offered.
const EVALUATIONS_READ: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ResultsQuery {
    /// Whether the list has the results that other users have shared with the visitor.
    shared: bool,
    /// Tags, separated by commas.
    tag: String,
    /// Kinds, separated by commas.
    kind: String,
    /// Most days since the end of a job.
    days: Option<u32>,
    limit: Option<u32>,
    offset: usize,
}

const DAY_MS: u64 = 86_400_000;

fn words(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').filter(|word| !word.is_empty())
}

impl ResultsQuery {
    fn wanted(&self, now_ms: u64) -> Result<ResultFilter, Error> {
        let kind = |word: &str| {
            let invalid = |why| Error::Invalid(format!("`kind` has `{word:.40}`, {why}"));
            word.parse::<ResultKind>().map_err(invalid)
        };
        Ok(ResultFilter {
            kinds: words(&self.kind).map(kind).collect::<Result<_, _>>()?,
            since_ms: self.days.map(|days| now_ms.saturating_sub(u64::from(days) * DAY_MS)),
            before_ms: None,
        })
    }
}

/// Returns the results on the page of a query, and the number of those on all pages.
fn page(views: &Views<'_>, query: &ResultsQuery, wanted: ResultFilter) -> (Vec<JobSummary>, u64) {
    let mut filter = JobFilter {
        results: true,
        wanted,
        shared: query.shared,
        tags: words(&query.tag).map(Into::into).collect(),
        ..JobFilter::default()
    };
    let limit = query.limit.unwrap_or(FOUND_MAX).min(FOUND_MAX) as usize;
    let mut found = Vec::new();
    loop {
        let JobPage { jobs, total, next } = views.page(&filter);
        found.extend(jobs);
        if next.is_none() || found.len() >= query.offset.saturating_add(limit) {
            return (found.into_iter().skip(query.offset).take(limit).collect(), total);
        }
        filter.after = next;
    }
}

/// Returns the first evaluation among `jobs` for each set of rows that can be used again. A question is no such set.
fn evaluated_rows(views: &Views<'_>, jobs: &[JobSummary]) -> Vec<Value> {
    let (mut listed, mut contents) = (BTreeSet::new(), Contents::new());
    let rows_of = |job: &JobSummary| {
        let read = with_settings(&views.coordinator.blobs, &mut contents, views.job(job.id)?);
        let (name, rows) = (read.evaluation.rows_name(), stored_rows(&read).ok()?);
        let hashes = Vec::from_iter(rows.iter().map(|it| it.file.blob));
        let is_new = name != QUESTION_FILE && listed.insert(hashes);
        is_new.then(|| json!({"job": job.id, "user": job.user, "name": name}))
    };
    let evaluations = jobs.iter().filter(|job| job.job_kind.makes_scores());
    evaluations.take(EVALUATIONS_READ).filter_map(rows_of).collect()
}

/// Returns results, and what their recipes call their inputs.
pub(super) async fn results(visit: Visit, Query(query): Query<ResultsQuery>) -> JsonReply {
    let read = move |views: &Views<'_>| -> Result<Value, Error> {
        let now_ms = views.coordinator.clock.now_ms();
        let (jobs, total) = page(views, &query, query.wanted(now_ms)?);
        let names = |job: &JobSummary| match &job.model_name {
            Some(model) => json!({"model": model, "data": job.data_names}),
            None => Value::Null,
        };
        let names = BTreeMap::from_iter(jobs.iter().map(|job| (job.id.to_string(), names(job))));
        let parents = jobs.iter().flat_map(|job| &job.lineage).flat_map(|it| &it.parents);
        let readable = Vec::from_iter(parents.filter(|parent| views.can_read(**parent)));
        let line = |job: &JobSummary| {
            let mut line = json!(job);
            line["result_kind"] = job.result_kind().map(ResultKind::as_str).into();
            line
        };
        Ok(json!({
            "jobs": Vec::from_iter(jobs.iter().map(line)), "total": total, "names": names,
            "readable_parents": readable, "tags": views.tags(), "evaluated_rows": evaluated_rows(views, &jobs),
            "result_warnings": views.result_warnings(jobs.iter().map(|job| job.id)),
            "visitor": visitor(views.caller), "now_ms": now_ms,
        }))
    };
    Ok(Json(visit.read(read).await??))
}
