//! Result of an evaluation: its metrics, and a record of each answer.

use fleetune_data::Question;
use fleetune_model::generate::TextCodec;
use serde_json::{Value, json};

use super::encode::Encoded;
use super::measure::Answered;
use super::rewards::RewardScores;
use super::scores::Scores;
use crate::Result;

/// Result of one model.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Report {
    /// Number of measured rows.
    pub rows: usize,
    /// Metrics by name.
    pub values: Vec<(String, f64)>,
    /// Object for each generated answer, in the order of the rows.
    pub answers: Vec<Value>,
}

impl Report {
    /// Name of the file with the answers among the results of a job.
    pub const ANSWERS_FILE: &str = "answers.jsonl";

    pub(super) fn new(
        scores: &Scores,
        tasks: &[Encoded],
        answers: &[Answered],
        codec: &TextCodec,
    ) -> Result<Self> {
        let record = |Answered { task, response, verdict }: &Answered| {
            let verdict = verdict.as_ref();
            let mut record = response.json_after([
                ("row", json!(task + 1)),
                ("question", json!(tasks[*task].item.question.as_ref().map(Question::text))),
                ("correct", json!(verdict.map(|it| it.is_correct))),
                ("expected", json!(verdict.map(|it| &it.expected))),
            ]);
            record["prompt"] = codec.tokenizer().decode(&response.prompt)?.into();
            if let Some(calls) = verdict.map(|it| &it.expected_calls).filter(|it| !it.is_empty()) {
                record["expected_tool_calls"] = json!(calls);
            }
            Ok(record)
        };
        Ok(Self {
            rows: tasks.len(),
            values: scores.values().into_iter().map(|(name, value)| (name.into(), value)).collect(),
            answers: answers.iter().map(record).collect::<Result<_>>()?,
        })
    }

    /// Adds the scores to the answers, and their means to the metrics by TRL's names.
    pub(super) fn add_rewards(&mut self, found: &RewardScores) {
        for (at, record) in self.answers.iter_mut().enumerate() {
            record["reward"] = json!(found.totals[at]);
            record["rewards"] = found.by_name.iter().map(|(name, it)| (name, it[at])).collect();
        }
        let each = found.by_name.iter().map(|(name, it)| (format!("rewards/{name}/mean"), it));
        for (name, scores) in [("reward".to_owned(), &found.totals)].into_iter().chain(each) {
            let given = || scores.iter().flatten();
            let mean = || given().sum::<f64>() / given().count() as f64;
            self.values.extend(given().next().map(|_| (name, mean())));
        }
    }
}
