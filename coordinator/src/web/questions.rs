//! The request that asks several results one question.

use axum::Json;
use fleetune_shared::JobId;
use fleetune_shared::eval_files::eval_setting_files;
use serde::Deserialize;
use serde_json::{Value, json};

use super::evaluations::{self, Subject, data_input};
use super::{JsonReply, Visit};
use crate::error::Error;
use crate::requests::Views;

/// Maximum number of results that answer one question.
pub const COMPARED_RESULTS_MAX: usize = 4;
/// Maximum length of an answer.
pub const ANSWER_TOKENS_MAX: u32 = 200;
/// Name of the rows of a job that answers a [`Question`].
pub(super) const QUESTION_FILE: &str = "question.jsonl";

/// Question for the results of several jobs.
#[derive(Deserialize)]
pub(super) struct Question {
    jobs: Vec<u64>,
    question: String,
    /// Options of the evaluations, by the keys of their file. The check of the jobs refuses unknown ones.
    options: Option<serde_json::Map<String, Value>>,
    max_new_tokens: Option<u32>,
}

/// Submits a job for each answer, which is its file `answers.jsonl`.
pub(super) async fn ask(
    visit: Visit,
    Json(Question { jobs, question, options, max_new_tokens }): Json<Question>,
) -> JsonReply {
    if !(1..=COMPARED_RESULTS_MAX).contains(&jobs.len()) {
        let message = format!("{} results, expected 1 to {COMPARED_RESULTS_MAX}", jobs.len());
        return Err(Error::Invalid(message).into());
    }
    let max_new_tokens = max_new_tokens.unwrap_or(ANSWER_TOKENS_MAX);
    if !(1..=ANSWER_TOKENS_MAX).contains(&max_new_tokens) {
        let message =
            format!("`max_new_tokens` is {max_new_tokens}, expected 1 to {ANSWER_TOKENS_MAX}");
        return Err(Error::Invalid(message).into());
    }
    let mut results = Vec::new();
    for id in jobs.into_iter().map(JobId) {
        visit.require_read(id, "use its result")?;
        let job = Views::new(&visit.coordinator, &visit.caller).job(id);
        let result = job.as_ref().and_then(|job| Some((job, job.artifact.as_ref()?)));
        let (job, artifact) =
            result.ok_or_else(|| Error::Invalid(format!("job {id} has no result")))?;
        results.push(Subject::of_result("answer", job, artifact)?);
    }
    let row = format!("{}\n", json!({"question": question}));
    let mut data = Vec::new();
    for (name, content) in eval_setting_files(options.map(Value::Object), &[]) {
        data.push(data_input(&visit, name, content.to_string()).await?);
    }
    data.push(data_input(&visit, QUESTION_FILE, row).await?);
    Box::pin(evaluations::submit(&visit, results, &data, max_new_tokens)).await
}
