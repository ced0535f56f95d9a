//! Result of an evaluation: its metrics, and a record of each answer.

use fleetune_analysis::{Answers, Kind};
use fleetune_data::Question;
use fleetune_model::generate::TextCodec;
use serde_json::{Value, json};

use super::encode::Encoded;
use super::item::{Expected, Item, Texts};
use super::measure::Answered;
use super::rewards::RewardScores;
use super::scores::{Chosen, Scores};
use crate::{EngineError, Result};

pub(super) const MACRO_F1: &str = "macro_f1";

/// Result of one model.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Report {
    /// Number of measured rows.
    pub rows: usize,
    /// Metrics by name.
    pub values: Vec<(String, f64)>,
    /// JSON line for each generated answer and each choice, in the order of the rows.
    pub lines: String,
}

impl Report {
    pub(super) fn new(
        scores: &Scores,
        tasks: &[Encoded],
        answers: &[Answered],
        rewards: Option<&RewardScores>,
        codec: &TextCodec,
    ) -> Result<Self> {
        let (mut generated, mut chosen) =
            (answers.iter().enumerate().peekable(), scores.choices.iter());
        let mut lines = String::new();
        for (task, Encoded { item, .. }) in tasks.iter().enumerate() {
            let mut add = |mut record: Value| {
                record["row_hash"] = json!(item.hash);
                lines += &format!("{record}\n");
            };
            if let Some((at, answer)) = generated.next_if(|(_, it)| it.task == task) {
                let mut record = of_reply(item, answer, codec)?;
                if let Some(RewardScores { totals, by_name, .. }) = rewards {
                    record["reward"] = json!(totals[at]);
                    record["rewards"] = by_name.iter().map(|(name, it)| (name, it[at])).collect();
                }
                add(record);
            }
            if let Some(Texts::Choices { context, choices, answer }) = &item.texts
                && let Some(Chosen { index, log_likelihoods, is_correct, is_correct_norm }) =
                    chosen.next()
            {
                add(json!({
                    "row": task + 1, "kind": Kind::Choice, "question": context,
                    "correct": is_correct, "expected": choices[*answer], "answer": choices[*index],
                    "prompt": context, "choices": choices, "log_likelihoods": log_likelihoods,
                    "correct_norm": is_correct_norm,
                }));
            }
        }
        let answers = Answers::read(lines.as_bytes(), None)
            .map_err(|error| EngineError::input(format!("the answers: {error}")))?;
        let of_labels = answers.analysis().labels.as_ref().map(|it| (MACRO_F1, it.macro_f1));
        let values = scores.values().into_iter().chain(of_labels);
        let values = values.map(|(name, value)| (name.to_owned(), value));
        let values = values.chain(rewards.into_iter().flat_map(means)).collect();
        Ok(Self { rows: tasks.len(), values, lines })
    }
}

fn of_reply(item: &Item, answered: &Answered, codec: &TextCodec) -> Result<Value> {
    let (response, verdict) = (&answered.response, answered.verdict.as_ref());
    let is_pattern = matches!(item.expected, Some(Expected::Pattern(_)));
    let mut record = response.json_after([
        ("row", json!(answered.task + 1)),
        ("kind", json!(if is_pattern { Kind::Pattern } else { Kind::Answer })),
        ("question", json!(item.question.as_ref().map(Question::text))),
        ("correct", json!(verdict.map(|it| it.is_correct))),
        ("expected", json!(verdict.map(|it| &it.expected))),
    ]);
    record["prompt"] = codec.tokenizer().decode(&response.prompt)?.into();
    if let Some(calls) = verdict.map(|it| &it.expected_calls).filter(|it| !it.is_empty()) {
        record["expected_tool_calls"] = json!(calls);
    }
    Ok(record)
}

/// Iterates over the means of the rewards, by TRL's names.
fn means(found: &RewardScores) -> impl Iterator<Item = (String, f64)> {
    let each = found.by_name.iter().map(|(name, it)| (format!("rewards/{name}/mean"), it));
    [("reward".to_owned(), &found.totals)].into_iter().chain(each).filter_map(|(name, scores)| {
        let given = || scores.iter().flatten();
        given().next().map(|_| (name, given().sum::<f64>() / given().count() as f64))
    })
}
