//! JSON requests about registered models. [`crate::registry`] answers them, as it does for gRPC.
//!
//! The routes are below `/api/registry`, because the hub's clients own `/api/models`.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query};
use fleetune_scheduler::compare::scored::model_warnings;
use fleetune_shared::eval_files::eval_setting_files;
use fleetune_shared::input_names::{EvalFile, is_image_pack, may_name_plain_text};
use fleetune_shared::job::{EVAL_NEW_TOKENS, name_of_work};
use fleetune_shared::job_evaluation::LIMIT_FOLLOWS;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::recipe::validate::scorers::ScorerList;
use fleetune_shared::registry::{
    Alias, AliasMove, AliasRequest, GateJobs, ModelLine, ModelName, ModelRef, ModelView,
    PromoteRequest, RegisterRequest, TestScores, VersionChoice, VersionId, VersionLine,
    VersionSource,
};
use fleetune_shared::{FileName, JobId, JobSpec, Submission};
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{data_input, visitor};
use super::job_list::FOUND_MAX;
use super::new_job::submit_all;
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

/// Settings of the evaluations of a file, which is the body.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EvaluationQuery {
    /// Numbers, with commas.
    versions: String,
    /// Its extension tells the format.
    file: FileName,
    /// Names, with commas.
    #[serde(default)]
    scorers: String,
    max_new_tokens: Option<NonZeroU32>,
}

impl EvaluationQuery {
    fn numbers(&self) -> Result<Vec<u64>, Error> {
        let numbers = self.versions.split(',').map(str::parse).collect::<Result<Vec<u64>, _>>();
        match numbers {
            Ok(numbers) if numbers.len() <= 2 => Ok(numbers),
            _ => Err(Error::Invalid(format!(
                "`versions` is `{:.40}`, expected one or two numbers with a comma",
                self.versions
            ))),
        }
    }

    fn rows_name(&self) -> Result<&str, Error> {
        let name = self.file.as_str();
        if name.contains('/') || EvalFile::of_data(name).is_some() || is_image_pack(name) {
            let why = format!("`file` is `{name}`, expected a name of rows without a folder");
            return Err(Error::Invalid(why));
        }
        if may_name_plain_text(name) {
            return Err(Error::Invalid(format!(
                "`file` is `{name}`, and this route reads no plain text; `fleetune eval --fleet` does"
            )));
        }
        Ok(name)
    }

    fn builtin_scorers(&self) -> Result<ScorerList, Error> {
        if self.scorers.is_empty() {
            return Ok(ScorerList::default());
        }
        let list = ScorerList::read(self.scorers.split(',').map(Value::from).collect())
            .map_err(|why| Error::Invalid(why.to_string()))?;
        if let Some(other) = list.scorers().iter().find(|it| !it.is_builtin()) {
            let why = format!("{}: this route takes only built-in scorers", other.title());
            return Err(Error::Invalid(why));
        }
        Ok(list)
    }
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

/// Submits an evaluation of each version, all with the same rows and settings.
pub(super) async fn evaluate(
    visit: Visit,
    Path(name): Path<String>,
    Query(query): Query<EvaluationQuery>,
    rows: Bytes,
) -> JsonReply {
    let (name, file, scorers) = (model_name(&name)?, query.rows_name()?, query.builtin_scorers()?);
    let (mut versions, has_scorers) = (Vec::new(), !scorers.entries().is_empty());
    for number in query.numbers()? {
        let id = VersionId { name: name.clone(), number };
        let find = registry::measured_version(&visit.coordinator, &visit.caller, &id, has_scorers);
        let weights = Box::pin(find).await?;
        versions.push((id, weights));
    }
    let options = query.max_new_tokens.is_none().then(|| json!({LIMIT_FOLLOWS: true}));
    let mut data = Vec::new();
    for (name, content) in eval_setting_files(options, scorers.entries()) {
        data.push(data_input(&visit, name, content.to_string()).await?);
    }
    data.push(data_input(&visit, file, rows).await?);
    let max_new_tokens = query.max_new_tokens.map_or(EVAL_NEW_TOKENS as u32, NonZeroU32::get);
    let mut specs = Vec::new();
    for (id, weights) in versions {
        let spec = weights.job(data.clone(), max_new_tokens, None);
        specs.push(JobSpec { name: name_of_work("evaluation", &id.to_string()), ..spec });
    }
    let (ids, warnings) =
        submit_all(&visit, visit.caller.request_id(), Submission::Jobs(specs)).await?;
    Ok(Json(json!({"ids": ids, "warnings": warnings})))
}

pub(super) async fn promote(visit: Visit, Path(name): Path<String>, body: Bytes) -> JsonReply {
    let GatedChange { alias, version, from, tests } = from_body(&body)?;
    let version = VersionId { name: model_name(&name)?, number: version };
    let request = PromoteRequest { version, alias, from, tests, user: String::new() };
    let promotion = Box::pin(registry::promote(&visit.coordinator, &visit.caller, request)).await?;
    Ok(Json(json!(promotion)))
}

fn model_name(text: &str) -> Result<ModelName, Error> {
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
            "mark": test.mark, "kept": !it.tests_not_kept.contains(&test.evaluation),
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
