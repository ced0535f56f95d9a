//! Result of an evaluation: its metrics, and a record of each answer.

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read, Seek, Write};

use fleetune_analysis::answers::tool_counts;
use fleetune_analysis::labels::MACRO_F1;
use fleetune_analysis::spoiled::SpoiledRows;
use fleetune_analysis::tool_use::{ToolCounts, is_tool_metric};
use fleetune_analysis::{Answers, Kind};
use fleetune_data::Question;
use fleetune_data::tokens::ImageRun;
use fleetune_model::generate::{End, TextCodec};
use fleetune_shared::score_rules::Correction;
use fleetune_shared::trained_rows::TrainedRows;
use serde_json::{Map, Value, json};

use super::asking::Asking;
use super::baselines::Baselines;
use super::encode::Encoded;
use super::item::{Expected, Item, Texts};
use super::measure::{Answered, SharedResponses};
use super::rewards::RewardScores;
use super::scorers::Scored;
use super::scores::{Chosen, Scores};
use crate::{EngineError, Result};

/// Result of one model.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// Number of measured rows.
    pub rows: usize,
    /// Metrics by name. Those of scorers come first, in their order.
    pub values: Vec<(String, f64)>,
    /// Rows that the weights were trained on, if the file has any.
    pub trained_rows: Option<TrainedRows>,
    /// Places of those that are left out.
    pub(super) left_out: BTreeSet<usize>,
    /// Way in which the model was asked.
    pub(super) asking: Asking,
    /// Hash of the measured rows.
    pub(super) digest: blake3::Hash,
    pub(super) spoiled: SpoiledRows,
    pub(super) corrections: BTreeSet<Correction>,
    pub(super) tool_counts: ToolCounts,
}

impl Report {
    /// Returns whether a metric says how good the model is. The metrics of tools only count its calls.
    pub(super) fn has_scores(&self) -> bool {
        self.values.iter().any(|(name, _)| !is_tool_metric(name))
    }
}

/// Builder of a report. It writes a JSON line for each answer and each choice to `lines`, and keeps
/// only totals and the responses that later rows share.
pub(super) struct Recorder<'a, F> {
    pub(super) scores: Scores,
    pub(super) shared: SharedResponses,
    /// Number of answers that did not end and are not right.
    pub(super) cut_off: usize,
    /// Number of those whose first line is empty, or whose expected answer has several lines.
    pub(super) cut_off_without_first_line: usize,
    corrections: BTreeSet<Correction>,
    rows: usize,
    has_images: bool,
    digest: blake3::Hasher,
    baselines: &'a Baselines,
    codec: &'a TextCodec,
    lines: F,
}

impl<'a, F: Read + Write + Seek> Recorder<'a, F> {
    pub(super) fn new(codec: &'a TextCodec, baselines: &'a Baselines, lines: F) -> Self {
        Self {
            scores: Scores::default(),
            shared: SharedResponses::new(),
            cut_off: 0,
            cut_off_without_first_line: 0,
            corrections: BTreeSet::from_iter(baselines.correction()),
            rows: 0,
            has_images: false,
            digest: blake3::Hasher::new(),
            baselines,
            codec,
            lines,
        }
    }

    /// Records the next tasks, which [`Self::scores`] has counted.
    pub(super) fn add(
        &mut self,
        tasks: &[Encoded],
        answers: &[Answered],
        rewards: Option<&RewardScores>,
        scores: &[Scored],
    ) -> Result<()> {
        let mut generated = answers.iter().enumerate().peekable();
        let mut chosen = std::mem::take(&mut self.scores.chosen).into_iter();
        for (task, encoded) in tasks.iter().enumerate() {
            let Encoded { item, prompt, corrections, .. } = encoded;
            let is_corrected = |score: &str| corrections.iter().any(|it| it.changes(score));
            self.corrections.extend(corrections);
            self.rows += 1;
            self.has_images |= !item.images.is_empty();
            self.digest.update(item.hash.as_bytes());
            if let Some((at, answer)) = generated.next_if(|(_, it)| it.task == task) {
                self.count_cut_off(answer);
                let runs = prompt.as_ref().map_or(&[][..], |prompt| prompt.image_runs());
                let mut record = of_reply(self.rows, item, answer, runs, self.codec)?;
                // The analysis takes such a row for a long answer, and so for no usual label.
                if let Some(limit) = encoded.tokens_needed.and(encoded.raised_limit) {
                    record["token_limit"] = json!(limit);
                }
                if let Some(RewardScores { totals, by_name, .. }) = rewards {
                    record["reward"] = json!(totals[at]);
                    record["rewards"] = by_name.iter().map(|(name, it)| (name, it[at])).collect();
                }
                if !scores.is_empty() {
                    record["scores"] = scores.iter().map(|it| (&it.name, it.scores[at])).collect();
                }
                let counts = |it: &Scored| {
                    it.counts[at].as_ref().map(|counts| (it.name.clone(), json!(counts)))
                };
                let counts = Map::from_iter(scores.iter().filter_map(counts));
                if !counts.is_empty() {
                    record["score_counts"] = counts.into();
                }
                record["corrected"] = json!(is_corrected("exact_match"));
                self.baselines.add_to(&mut record, item, answer.is_first)?;
                self.write(item, record)?;
            }
            if let Some(Texts::Choices { context, choices, answer }) = item.choices()
                && let Some(Chosen { index, log_likelihoods, is_correct, is_correct_norm }) =
                    chosen.next()
            {
                let record = json!({
                    "row": self.rows, "kind": Kind::Choice, "question": context.text(),
                    "correct": is_correct, "expected": choices[*answer], "answer": choices[index],
                    "prompt": item.asked(context).text(), "choices": choices,
                    "log_likelihoods": log_likelihoods, "correct_norm": is_correct_norm,
                    "corrected": is_corrected("acc"),
                });
                self.write(item, record)?;
            }
        }
        Ok(())
    }

    fn count_cut_off(&mut self, Answered { response, verdict, .. }: &Answered) {
        if response.end != End::Length || verdict.as_ref().is_some_and(|it| it.is_correct) {
            return;
        }
        let first_line = response.reply.content.lines().next().unwrap_or_default();
        let expects_lines = verdict.as_ref().is_some_and(|it| it.expected.contains('\n'));
        self.cut_off += 1;
        self.cut_off_without_first_line +=
            usize::from(first_line.trim().is_empty() || expects_lines);
    }

    fn write(&mut self, item: &Item, mut record: Value) -> Result<()> {
        record["row_hash"] = json!(item.hash);
        if !item.images.is_empty() {
            record["images"] = item.images.iter().map(|(_, reference)| reference.clone()).collect();
        }
        self.lines.write_all(format!("{record}\n").as_bytes()).map_err(storage_error)
    }

    /// Returns the metrics of all recorded tasks.
    pub(super) fn finish(mut self) -> Result<Report> {
        self.lines.rewind().map_err(storage_error)?;
        let answers = Answers::read(BufReader::new(self.lines), None).map_err(storage_error)?;
        let of_labels = answers.analysis().labels.as_ref().map(|it| (MACRO_F1, it.macro_f1));
        let [mut values, of_rewards] = answers.scored_values();
        for (name, value) in self.scores.values().into_iter().chain(of_labels) {
            // `exact_match` can be among the scorers.
            if values.iter().all(|(own, _)| own != name) {
                values.push((name.to_owned(), value));
            }
        }
        values.extend(of_rewards);
        let tool_counts = tool_counts(&answers);
        values.extend(tool_counts.metrics().map(|(name, value)| (name.to_owned(), value)));
        let digest = self.digest.finalize();
        let vision = if self.has_images { Some(self.codec.format().vision()?) } else { None };
        Ok(Report {
            rows: self.rows,
            values,
            trained_rows: None,
            left_out: BTreeSet::new(),
            asking: Asking::of(self.codec.format(), vision),
            digest,
            spoiled: answers.spoiled_rows(),
            corrections: self.corrections,
            tool_counts,
        })
    }
}

fn storage_error(error: io::Error) -> EngineError {
    if error.kind() == io::ErrorKind::InvalidData {
        return EngineError::input(format!("the answers: {error}"));
    }
    EngineError::io(std::path::Path::new(fleetune_shared::Artifact::ANSWERS), error)
}

/// Returns the ids of a prompt with only the first token of each of its `runs`.
pub(crate) fn with_short_runs(ids: &[u32], runs: &[ImageRun]) -> Vec<u32> {
    let mut kept = ids.to_vec();
    for run in runs.iter().rev() {
        kept.drain(run.tokens.start + 1..run.tokens.end);
    }
    kept
}

fn of_reply(
    row: usize,
    item: &Item,
    answered: &Answered,
    runs: &[ImageRun],
    codec: &TextCodec,
) -> Result<Value> {
    let (response, verdict) = (&answered.response, answered.verdict.as_ref());
    let is_pattern = matches!(item.expected, Some(Expected::Pattern(_)));
    let mut record = response.json_after([
        ("row", json!(row)),
        ("kind", json!(if is_pattern { Kind::Pattern } else { Kind::Answer })),
        ("question", json!(item.question.as_ref().map(Question::text))),
        ("correct", json!(answered.is_correct)),
        ("expected", json!(verdict.map(|it| &it.expected))),
    ]);
    if let Some(probability) = answered.probability {
        record["probability"] = json!(probability);
    }
    if !answered.spoilers.is_empty() {
        record["spoiled"] = json!(answered.spoilers);
    }
    if let Some(Expected::AnyOf(texts)) = &item.expected {
        record["accepted"] = json!(texts);
    }
    record["prompt"] = codec.tokenizer().decode(&with_short_runs(&response.prompt, runs))?.into();
    if let Some(calls) = verdict.map(|it| &it.expected_calls).filter(|it| !it.is_empty()) {
        record["expected_tool_calls"] = json!(calls);
    }
    Ok(record)
}
