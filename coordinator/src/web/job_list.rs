//! List of jobs for the page: searched and sorted over all jobs, with their held-out metrics.
//!
//! Both read only what the caller sees of a job, so no order or count reveals a private value.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Query;
use fleetune_scheduler::compare::usual_goal;
use fleetune_scheduler::groups::pipeline_of;
use fleetune_shared::JobId;
use fleetune_shared::view::{JobFilter, JobPage, JobPhase, JobSummary};
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{job_json, visitor};
use super::{JsonReply, Visit};
use crate::error::Error;
use crate::requests::Views;

/// Maximum number of jobs on a page of a search.
pub const FOUND_MAX: u32 = 2_000;

#[derive(Deserialize)]
pub(super) struct JobsQuery {
    /// Jobs older than this one.
    after: Option<u64>,
    phase: Option<JobPhase>,
    /// Word of a job in tables, such as `stopped`.
    status: Option<String>,
    /// Jobs that come first if `sort` is a metric.
    #[serde(default)]
    scores: Scores,
    limit: Option<u32>,
    /// Tags, separated by commas.
    #[serde(default)]
    tag: String,
    /// Words that must all occur in a job's texts.
    #[serde(default)]
    find: String,
    /// Field or metric, after `-` for descending order.
    #[serde(default)]
    sort: String,
    #[serde(default)]
    offset: usize,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq)]
#[serde(rename_all = "snake_case")]
enum Scores {
    #[default]
    Validation,
    Test,
}

impl Scores {
    fn of(job: &JobSummary) -> Self {
        if job.job_kind.makes_scores() { Self::Test } else { Self::Validation }
    }
}

/// Value by which a job is sorted. Numbers are finite.
#[derive(PartialEq, PartialOrd)]
enum Key {
    Number(f64),
    Text(String),
}

type Field = fn(&JobSummary) -> Option<Key>;

const FIELDS: [(&str, Field); 7] = [
    ("id", |job| Some(Key::Number(job.id.0 as f64))),
    ("name", |job| Some(Key::Text(job.name.to_lowercase()))),
    ("phase", |job| Some(Key::Text(job.phase.as_str().into()))),
    ("user", |job| Some(Key::Text(job.user.to_lowercase()))),
    ("agent", |job| Some(Key::Text(job.agent.as_ref()?.as_str().to_lowercase()))),
    ("steps", |job| Some(Key::Number(job.steps? as f64))),
    ("ended_ms", |job| Some(Key::Number(job.ended_ms? as f64))),
];

/// Parts of a sorted list, in their order for both directions. A test loss is not comparable with a
/// validation loss, although both are called `eval_loss`.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
enum Group {
    First,
    OtherScores,
    WithoutValue,
}

/// Sort key of a job in a list.
struct Place {
    group: Group,
    key: Option<Key>,
}

/// Order of a list.
struct Order<'a> {
    name: &'a str,
    /// `None` for a metric.
    field: Option<Field>,
    first: Scores,
    is_descending: bool,
}

impl<'a> Order<'a> {
    fn parse(text: &'a str, first: Scores) -> Result<Self, Error> {
        let text = if text.is_empty() { "-id" } else { text };
        let name = text.strip_prefix('-').unwrap_or(text);
        let field = FIELDS.iter().find(|(known, _)| *known == name).map(|(_, field)| *field);
        if field.is_none() && !name.starts_with("eval_") {
            let fields = FIELDS.map(|(name, _)| name).join(", ");
            return Err(Error::Invalid(format!(
                "`sort` is `{text}`, expected {fields} or a metric such as eval_loss"
            )));
        }
        Ok(Self { name, field, first, is_descending: name != text })
    }

    fn place(&self, views: &Views<'_>, job: &JobSummary) -> Place {
        let key = match self.field {
            Some(field) => field(job),
            None => views.held_out(job).remove(self.name).map(Key::Number),
        };
        let group = match key {
            None => Group::WithoutValue,
            Some(_) if self.field.is_none() && Scores::of(job) != self.first => Group::OtherScores,
            Some(_) => Group::First,
        };
        Place { group, key }
    }

    fn compare(&self, a: &Place, b: &Place) -> Ordering {
        let (first, second) = if self.is_descending { (b, a) } else { (a, b) };
        a.group.cmp(&b.group).then(first.key.partial_cmp(&second.key).unwrap_or(Ordering::Equal))
    }
}

/// Returns whether a job's texts have all of some words in lower case.
fn has_words(views: &Views<'_>, job: &JobSummary, words: &str) -> bool {
    let mut texts = vec![job.id.to_string(), job.name.clone(), job.user.clone()];
    texts.extend(job.agent.iter().map(ToString::to_string));
    let agent = job.agent.as_ref().and_then(|name| views.state().agent(name));
    texts.extend(agent.map(|agent| agent.offer.gpu.name.clone()));
    texts.extend(pipeline_of(views.state(), job.id).map(String::from));
    let own = job.annotation.tags.iter().chain([&job.annotation.note]);
    texts.extend(own.chain(&job.sweep).cloned());
    texts.extend(job.sweep_keys.iter().map(|(key, value)| format!("{key}={value}")));
    let text = texts.join(" ").to_lowercase();
    let is_value = |word: &str| job.sweep_keys.iter().any(|pair| names_number(word, pair));
    words.split_whitespace().all(|word| text.contains(word) || is_value(word))
}

/// Returns whether a word such as `1e-4` or `learning_rate=1e-4` has the number of a key in another notation.
fn names_number(word: &str, (key, value): (&String, &String)) -> bool {
    let number = word.strip_prefix(key.as_str()).and_then(|it| it.strip_prefix('='));
    let [wanted, own] = [number.unwrap_or(word), value].map(|text| text.parse::<f64>().ok());
    wanted.is_some() && wanted == own
}

fn page(views: &Views<'_>, query: &JobsQuery, order: &Order<'_>) -> JobPage {
    let mut filter = JobFilter {
        phases: query.phase.into_iter().collect(),
        after: query.after.map(JobId),
        tags: query.tag.split(',').filter(|tag| !tag.is_empty()).map(Into::into).collect(),
        ..JobFilter::default()
    };
    if query.sort.is_empty() && query.find.is_empty() && query.status.is_none() && query.offset == 0
    {
        return views.page(&JobFilter { limit: query.limit, ..filter });
    }
    let (words, mut found) = (query.find.to_lowercase(), Vec::new());
    loop {
        let JobPage { jobs, next, .. } = views.page(&filter);
        let matching = jobs.iter().filter(|job| words.is_empty() || has_words(views, job, &words));
        let matching =
            matching.filter(|job| query.status.as_ref().is_none_or(|it| *it == job.status.word));
        found.extend(matching.map(|job| (order.place(views, job), job.id)));
        let Some(last) = next else { break };
        filter.after = Some(last);
    }
    // Jobs with equal values stay newest first.
    found.sort_by(|a, b| order.compare(&a.0, &b.0));
    let limit = query.limit.unwrap_or(FOUND_MAX).min(FOUND_MAX) as usize;
    let shown = found.iter().skip(query.offset).take(limit);
    let places: BTreeMap<JobId, usize> = shown.map(|(_, id)| *id).zip(0..).collect();
    let mut jobs = views.summaries(&places.keys().copied().collect());
    jobs.sort_by_key(|job| places[&job.id]);
    JobPage { jobs, total: found.len() as u64, next: None }
}

pub(super) async fn jobs(visit: Visit, Query(query): Query<JobsQuery>) -> JsonReply {
    let read = move |views: &Views<'_>| -> Result<Value, Error> {
        let order = Order::parse(&query.sort, query.scores)?;
        let JobPage { jobs, total, next } = page(views, &query, &order);
        let with_goal = |name: &str| (name.to_owned(), usual_goal(name));
        let mut goals = BTreeMap::from_iter(order.field.is_none().then(|| with_goal(order.name)));
        let line = |job: &JobSummary| {
            let (mut line, metrics) = (job_json(views, job.id, job), views.held_out(job));
            goals.extend(metrics.keys().map(|name| with_goal(name)));
            line["metrics"] = json!(metrics);
            line
        };
        let jobs: Vec<Value> = jobs.iter().map(line).collect();
        Ok(json!({
            "jobs": jobs, "total": total, "next": next, "metrics": goals, "tags": views.tags(),
            "visitor": visitor(views.caller), "now_ms": views.coordinator.clock.now_ms(),
        }))
    };
    Ok(Json(visit.read(read).await??))
}
