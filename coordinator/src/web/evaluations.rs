//! Requests that evaluate versions, or the result of a job, on a new or a stored file.

use std::num::NonZeroU32;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query};
use fleetune_estimate::eval_job::MeasuredWeights;
use fleetune_scheduler::compare::comparable::EvaluationJob;
use fleetune_scheduler::state::Refusal;
use fleetune_shared::eval_files::eval_setting_files;
use fleetune_shared::input_names::{EvalFile, is_image_pack, may_name_plain_text};
use fleetune_shared::job::{EVAL_NEW_TOKENS, name_of_work};
use fleetune_shared::job_evaluation::{LIMIT_FOLLOWS, REFUSES_SPLITS};
use fleetune_shared::model_files::PROMPTING;
use fleetune_shared::recipe::validate::scorers::ScorerList;
use fleetune_shared::registry::VersionId;
use fleetune_shared::stored::prompting::unsaved_prompting;
use fleetune_shared::view::JobView;
use fleetune_shared::{
    Artifact, ArtifactFile, BlobHash, ByteSize, FileName, Input, InputRole, JobId, JobSpec,
    Submission,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::models::model_name;
use super::new_job::submit_all;
use super::{JsonReply, Visit, WebError};
use crate::error::Error;
use crate::registry;
use crate::requests::Views;
use crate::requests::comparison::{Contents, with_settings};

/// Settings of the evaluations of one file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EvaluationQuery {
    /// Numbers, with commas.
    #[serde(default)]
    versions: String,
    /// Name of the file in the body. Its extension tells the format.
    file: Option<FileName>,
    /// Evaluation job whose rows are used in place of a body.
    rows_of: Option<u64>,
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

    /// Returns the rows that the request names, after checking them. Stores nothing.
    async fn rows(&self, visit: &Visit, body: Bytes) -> Result<Rows, Error> {
        match (&self.file, self.rows_of.map(JobId)) {
            (Some(name), None) => {
                check_new_rows(name.as_str(), &body)?;
                Ok(Rows::New(name.clone(), body))
            }
            (None, Some(id)) => {
                let id = visit.readable_job(&id.to_string(), "use its rows").await?;
                let read = move |views: &Views<'_>| {
                    let (blobs, contents) = (&views.coordinator.blobs, &mut Contents::new());
                    views.job(id).map(|job| with_settings(blobs, contents, job))
                };
                let job = visit.read(read).await?.ok_or(Refusal::UnknownJob(id))?;
                stored_rows(&job).map(Rows::Stored)
            }
            _ => Err(Error::Invalid("expected either `file` or `rows_of` in the query".into())),
        }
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

enum Rows {
    New(FileName, Bytes),
    Stored(Vec<Input>),
}

/// Weights that one job evaluates.
pub(super) struct Subject {
    name: String,
    weights: MeasuredWeights,
    /// Prompt format as JSON, with its role, for weights that have saved none.
    format: Option<(InputRole, String)>,
}

impl Subject {
    /// Returns the `result` of a job. The name of the new job begins with `work`.
    pub(super) fn of_result(work: &str, job: &JobView, result: &Artifact) -> Result<Self, Error> {
        let unsaved = unsaved_prompting(result, &job.recipe_json, &job.inputs)
            .map_err(|why| Error::Invalid(format!("the recipe of job {}: {why}", job.id)))?;
        Ok(Self {
            name: name_of_work(work, &job.name),
            weights: MeasuredWeights::of_job(job, result),
            format: unsaved.map(|prompting| (result.input_role(), json!(prompting).to_string())),
        })
    }
}

/// Submits a job for each subject, all with the settings and the rows in `data`.
pub(super) async fn submit(
    visit: &Visit,
    subjects: Vec<Subject>,
    data: &[Input],
    max_new_tokens: u32,
) -> JsonReply {
    let mut specs = Vec::new();
    for Subject { name, weights, format } in subjects {
        let mut inputs = data.to_vec();
        if let Some((role, text)) = format {
            inputs.push(Input { role, ..data_input(visit, PROMPTING, text).await? });
        }
        specs.push(JobSpec { name, ..weights.job(inputs, max_new_tokens, None) });
    }
    let (ids, warnings) =
        submit_all(visit, visit.caller.request_id(), Submission::Jobs(specs)).await?;
    Ok(Json(json!({"ids": ids, "warnings": warnings})))
}

/// Submits an evaluation of each version, all with the same rows and settings.
pub(super) async fn of_versions(
    visit: Visit,
    Path(name): Path<String>,
    Query(query): Query<EvaluationQuery>,
    body: Bytes,
) -> JsonReply {
    let (name, scorers) = (model_name(&name)?, query.builtin_scorers()?);
    let rows = query.rows(&visit, body).await?;
    let (mut subjects, has_scorers) = (Vec::new(), !scorers.entries().is_empty());
    for number in query.numbers()? {
        let id = VersionId { name: name.clone(), number };
        let find = registry::measured_version(&visit.coordinator, &visit.caller, &id, has_scorers);
        let (weights, name) = (Box::pin(find).await?, name_of_work("evaluation", &id.to_string()));
        subjects.push(Subject { name, weights, format: None });
    }
    let data = store(&visit, &query, &scorers, rows).await?;
    Box::pin(submit(&visit, subjects, &data, token_limit(&query))).await
}

/// Submits an evaluation of a training's result, and for an adapter of its base.
pub(super) async fn of_result(
    visit: Visit,
    Path(id): Path<String>,
    Query(query): Query<EvaluationQuery>,
    body: Bytes,
) -> JsonReply {
    let id = visit.readable_job(&id, "use its result").await?;
    if !query.versions.is_empty() {
        return Err(Error::Invalid("a job has no `versions`".into()).into());
    }
    let (scorers, rows) = (query.builtin_scorers()?, query.rows(&visit, body).await?);
    let job = visit.read(move |views| views.job(id)).await?.ok_or(Refusal::UnknownJob(id))?;
    let has_scorers = !scorers.entries().is_empty();
    let find = registry::testable_result(&visit.coordinator, &visit.caller, &job, has_scorers);
    let subject = Subject::of_result("evaluation", &job, Box::pin(find).await?)?;
    let data = store(&visit, &query, &scorers, rows).await?;
    Box::pin(submit(&visit, vec![subject], &data, token_limit(&query))).await
}

fn token_limit(query: &EvaluationQuery) -> u32 {
    query.max_new_tokens.map_or(EVAL_NEW_TOKENS as u32, NonZeroU32::get)
}

/// Stores the settings and any new rows, and returns them as the data of a job.
async fn store(
    visit: &Visit,
    query: &EvaluationQuery,
    scorers: &ScorerList,
    rows: Rows,
) -> Result<Vec<Input>, WebError> {
    let mut options = json!({REFUSES_SPLITS: true});
    if query.max_new_tokens.is_none() {
        options[LIMIT_FOLLOWS] = true.into();
    }
    let mut data = Vec::new();
    for (name, content) in eval_setting_files(Some(options), scorers.entries()) {
        data.push(data_input(visit, name, content.to_string()).await?);
    }
    match rows {
        Rows::New(name, content) => data.push(data_input(visit, name.as_str(), content).await?),
        Rows::Stored(inputs) => data.extend(inputs),
    }
    Ok(data)
}

/// Stores `content`, and returns it as a data file of a job.
pub(super) async fn data_input(
    visit: &Visit,
    name: &str,
    content: impl Into<Vec<u8>>,
) -> Result<Input, WebError> {
    let content: Vec<u8> = content.into();
    let blob = BlobHash(*blake3::hash(&content).as_bytes());
    let name =
        FileName::try_from(name.to_owned()).map_err(|error| Error::Internal(error.to_string()))?;
    let file = ArtifactFile { name, blob, bytes: ByteSize(content.len() as u64) };
    let user = visit.caller.user().cloned();
    Box::pin(visit.coordinator.store_uploads(user, "", vec![(blob, content)])).await?;
    Ok(Input { role: InputRole::Data, file })
}

fn check_new_rows(name: &str, content: &[u8]) -> Result<(), Error> {
    let why = if name.contains('/') || EvalFile::of_data(name).is_some() || is_image_pack(name) {
        "is not a name of rows without a folder"
    } else if may_name_plain_text(name) {
        "may be prose, and the coordinator reads no plain text; give a table the extension .csv, or \
         run `fleetune eval --fleet`"
    } else if content.trim_ascii().is_empty() {
        "is empty"
    } else {
        return Ok(());
    };
    Err(Error::Invalid(format!("the file `{name}` {why}")))
}

/// Returns the files with the rows of an evaluation `job`.
pub(super) fn stored_rows(
    EvaluationJob { job, evaluation }: &EvaluationJob,
) -> Result<Vec<Input>, Error> {
    let rows = Vec::from_iter(evaluation.rows().cloned());
    let why = if !job.kind().makes_scores() {
        "is no evaluation"
    } else if job.files_removed_ms.is_some() {
        "no longer has its files"
    } else if rows.iter().any(|it| may_name_plain_text(it.file.name.as_str()))
        || job.inputs.iter().any(|it| is_image_pack(it.file.name.as_str()))
    {
        "has read plain text or images, which need `fleetune eval --fleet`"
    } else if !evaluation.reads_files_whole() {
        "has read a part of its file, or with options for its format; `fleetune eval --fleet` takes those"
    } else {
        return Ok(rows);
    };
    Err(Error::Invalid(format!("job {} {why}", job.id)))
}
