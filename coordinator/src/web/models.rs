//! JSON requests about registered models. [`crate::registry`] answers them, as it does for gRPC.
//!
//! The routes are below `/api/registry`, because the hub's clients own `/api/models`.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query};
use fleetune_scheduler::compare::scored::model_warnings;
use fleetune_shared::JobId;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::registry::{
    Alias, AliasMove, AliasRequest, GateJobs, ModelLine, ModelName, ModelRef, ModelView,
    PromoteRequest, RegisterRequest, TestScores, VersionChoice, VersionId, VersionLine,
    VersionSource,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::visitor;
use super::job_list::FOUND_MAX;
use super::{JsonReply, Visit, from_body};
use crate::error::Error;
use crate::registry;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ListQuery {
    /// Words, each of which must be part of the name, the owner, the base or an alias.
    find: String,
    limit: Option<u32>,
    offset: usize,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AliasChange {
    alias: Alias,
    version: Option<u64>,
    #[serde(default)]
    remove: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewVersion {
    job: JobId,
    #[serde(default)]
    note: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GatedChange {
    alias: Alias,
    version: u64,
    from: Option<u64>,
    #[serde(default)]
    tests: Vec<GateJobs>,
}

pub(super) async fn list(visit: Visit, Query(query): Query<ListQuery>) -> JsonReply {
    let mut models = registry::list(&visit.coordinator).await?;
    let find = query.find.to_lowercase();
    models.retain(|model| has_words(model, &find));
    let limit = query.limit.unwrap_or(FOUND_MAX).min(FOUND_MAX) as usize;
    let page = Value::from_iter(models.iter().skip(query.offset).take(limit).map(line_json));
    Ok(Json(json!({
        "models": page, "total": models.len(),
        "visitor": visitor(&visit.caller), "now_ms": visit.coordinator.clock.now_ms(),
    })))
}

pub(super) async fn model(visit: Visit, Path(name): Path<String>) -> JsonReply {
    let view = registry::model(&visit.coordinator, &visit.caller, model_name(&name)?).await?;
    Ok(Json(model_json(&visit, &view)))
}

pub(super) async fn set_alias(visit: Visit, Path(name): Path<String>, body: Bytes) -> JsonReply {
    let AliasChange { alias, version, remove } = from_body(&body)?;
    // A forgotten `version` must neither remove the alias nor move it to the newest version.
    if version.is_some() == remove {
        return Err(
            Error::Invalid("the body: expected either `version` or `remove: true`".into()).into()
        );
    }
    let version = ModelRef { name: model_name(&name)?, choice: version.map(VersionChoice::Number) };
    let request = AliasRequest { version, alias, remove, user: String::new() };
    let view = registry::set_alias(&visit.coordinator, &visit.caller, request).await?;
    Ok(Json(model_json(&visit, &view)))
}

/// Makes the result of a job the next version.
pub(super) async fn register(visit: Visit, Path(name): Path<String>, body: Bytes) -> JsonReply {
    let NewVersion { job, note } = from_body(&body)?;
    let request = RegisterRequest {
        name: model_name(&name)?,
        source: VersionSource::Stored(format!("job:{job}")),
        aliases: Vec::new(),
        note,
        disclose_tools: false,
        user: String::new(),
        dry_run: false,
    };
    let reply = Box::pin(registry::register(&visit.coordinator, &visit.caller, request)).await?;
    Ok(Json(json!({"version": reply.version.number, "equal_to": reply.equal_to})))
}

pub(super) async fn promote(visit: Visit, Path(name): Path<String>, body: Bytes) -> JsonReply {
    let GatedChange { alias, version, from, tests } = from_body(&body)?;
    let version = VersionId { name: model_name(&name)?, number: version };
    let request = PromoteRequest { version, alias, from, tests, user: String::new() };
    let promotion = Box::pin(registry::promote(&visit.coordinator, &visit.caller, request)).await?;
    let mut reply = json!(promotion);
    reply["evidence"] = promotion.tests.iter().map(ToString::to_string).collect();
    Ok(Json(reply))
}

pub(super) fn model_name(text: &str) -> Result<ModelName, Error> {
    text.parse::<ModelName>().map_err(|why| Error::Invalid(why.to_string()))
}

/// `words` are in lower case.
fn has_words(model: &ModelLine, words: &str) -> bool {
    let texts = [model.name.as_str(), &model.owner, &model.base_name];
    let texts = texts.into_iter().chain(model.aliases.keys().map(Alias::as_str));
    let text = Vec::from_iter(texts).join(" ").to_lowercase();
    words.split_whitespace().all(|word| text.contains(word))
}

fn line_json(it: &ModelLine) -> Value {
    json!({
        "name": it.name, "owner": it.owner, "latest": it.latest, "versions": it.versions,
        "kind": it.kind, "base": it.base_name, "aliases": it.aliases, "updated_ms": it.updated_ms,
    })
}

fn model_json(visit: &Visit, view: &ModelView) -> Value {
    let moved = |it: &AliasMove| {
        json!({
            "alias": it.alias, "from": it.from, "to": it.to, "user": it.user, "at_ms": it.at_ms,
            "tests": it.tests, "evidence": Vec::from_iter(it.tests.iter().map(ToString::to_string)),
        })
    };
    json!({
        "name": view.name, "owner": view.owner, "can_change": view.can_change, "aliases": view.aliases,
        "versions": Value::from_iter(view.versions.iter().map(version_json)),
        "history": Value::from_iter(view.history.iter().map(moved)),
        "readable_jobs": readable_jobs(visit, view), "warnings": model_warnings(view),
        "visitor": visitor(&visit.caller), "now_ms": visit.coordinator.clock.now_ms(),
    })
}

/// Returns the jobs behind a model's versions that still exist, and that the visitor may read.
fn readable_jobs(visit: &Visit, view: &ModelView) -> Vec<JobId> {
    let named = view.versions.iter().flat_map(|version| {
        version.tests.iter().map(|test| test.evaluation).chain(version.origin.job)
    });
    let mut jobs = Vec::from_iter(named);
    jobs.sort_unstable();
    jobs.dedup();
    visit.coordinator.state(|state| {
        jobs.retain(|id| state.job(*id).is_some_and(|job| visit.caller.can_read(job)));
    });
    jobs
}

fn version_json(it: &VersionLine) -> Value {
    let test = |test: &TestScores| {
        json!({
            "job": test.evaluation, "data": test.rows_name, "rows": test.rows, "settings": test.settings,
            "scores": scores_json(test.main.as_ref(), &test.values), "base_scores": test.base_values,
            "mark": test.mark, "rows_key": test.given_rows, "kept": !it.tests_not_kept.contains(&test.evaluation),
        })
    };
    json!({
        "version": it.number, "aliases": it.aliases, "author": it.author,
        "registered_ms": it.created_ms, "note": it.note, "from": it.origin.name, "job": it.origin.job,
        "kind": it.kind, "base": it.base_name, "bytes": it.bytes,
        "validation": scores_json(it.main.as_ref(), &it.validation),
        "tests": Value::from_iter(it.tests.iter().rev().map(test)),
    })
}

/// Returns scores as a list, so that they keep the order of every other table.
fn scores_json(main: Option<&MainScore>, values: &BTreeMap<String, f64>) -> Value {
    let score = |(name, value)| json!({"name": name, "value": value});
    MainScore::sorted(main, values).into_iter().map(score).collect()
}
