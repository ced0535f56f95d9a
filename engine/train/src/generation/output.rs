//! All that a run writes: rows, metrics, checkpoints and the result.

use std::fs;
use std::path::Path;
use std::time::Instant;

use fleetune_compute::memory;
use fleetune_data::Prompt;
use fleetune_model::generate::{End, Response};
use fleetune_shared::internal::HasKeys;
use fleetune_shared::{PeakSource, StepMetrics, TrainOrder, TrainSummary, TrainerEvent};
use serde_json::json;

use super::keep::kept;
use super::pairing::{Candidate, PairCounts, Source, Unpaired, choose};
use super::pairs::{Expected, Pairs};
use super::parts::Parts;
use super::rows::Rows;
use super::tally::Tally;
use crate::checkpoint::state::State;
use crate::checkpoint::{self, Inputs};
use crate::scoring::Rewarded;
use crate::{EngineError, Observer, Result, report};

/// File of a checkpoint with the [`Tally`].
const TALLY: &str = "rollout.json";

/// Output folder of a run in progress.
pub(super) struct Output<'a> {
    order: &'a TrainOrder,
    rows: &'a Rows,
    state: State,
    inputs: Inputs,
    device: String,
    parts: Parts,
    tally: Tally,
    /// Time at which this process began to decode, and the tokens before that.
    begun: (Instant, u64),
    /// Time and step of the last checkpoint.
    saved: (Instant, u64),
}

impl<'a> Output<'a> {
    /// Continues at the step of `state`, with the rows of the checkpoint `resumed`.
    pub(super) fn open(
        order: &'a TrainOrder,
        rows: &'a Rows,
        (state, inputs): (State, Inputs),
        resumed: Option<&Path>,
        device: String,
    ) -> Result<Self> {
        let (parts, mut tally) = (Parts::create(&order.out, state.steps_total)?, Tally::default());
        if let Some(folder) = resumed {
            parts.restore(folder, state.step)?;
            tally = checkpoint::read_json(&folder.join(TALLY))?;
        }
        checkpoint::remove_after(&order.out, state.step)?;
        let (begun, saved) = ((Instant::now(), tally.tokens), (Instant::now(), state.step));
        Ok(Self { order, rows, state, inputs, device, parts, tally, begun, saved })
    }

    /// Returns the number of prompts that are done.
    pub(super) fn done(&self) -> usize {
        self.state.step as usize
    }

    /// Writes the answers to the next prompts, and a checkpoint if one is due. `expected` has an
    /// entry for each prompt.
    pub(super) fn add(
        &mut self,
        answers: &[(Prompt, &Response)],
        (scores, probabilities): (&[Rewarded], &[Option<f64>]),
        expected: &[Option<Expected>],
        observer: &mut dyn Observer,
    ) -> Result<()> {
        let (group, mut batch) = (self.rows.online.generation.group, Tally::default());
        let rows = self.rows;
        let groups =
            answers.chunks(group).zip(scores.chunks(group)).zip(probabilities.chunks(group));
        for (((answers, scores), probabilities), expected) in groups.zip(expected) {
            for ((_, response), scores) in answers.iter().zip(scores) {
                batch.count(response, scores.total);
                self.tally.count(response, scores.total);
            }
            if let Some(pairs) = &rows.pairs {
                let outcome = self.write_pair(pairs, answers, scores, expected.as_ref())?;
                batch.pairs.get_or_insert_default().count(outcome);
                self.tally.pairs.get_or_insert_default().count(outcome);
            } else {
                self.write_answers(answers, scores, probabilities)?;
            }
            self.state.step += 1;
        }
        let State { step, steps_total, .. } = self.state;
        observer.event(TrainerEvent::Step(StepMetrics {
            step,
            loss: 0.0,
            grad_norm: 0.0,
            learning_rate: 0.0,
            supervised_tokens: batch.tokens,
            tokens_per_second: self.tokens_per_second(),
            epoch: step as f64 / steps_total as f64,
            extra: batch.metrics(),
        }));
        let (settings, unsaved) = (self.order.recipe.checkpointing, self.saved.0.elapsed());
        let mut steps = step + 1 - batch.answers / group as u64..=step;
        if step < steps_total
            && steps.any(|it| checkpoint::occasion(settings, it, false, unsaved).is_some())
        {
            self.save(observer)?;
        }
        Ok(())
    }

    /// Writes a row for each answer to the next prompt that is kept.
    fn write_answers(
        &mut self,
        answers: &[(Prompt, &Response)],
        scores: &[Rewarded],
        probabilities: &[Option<f64>],
    ) -> Result<()> {
        let ranks =
            answers.iter().zip(scores).map(|((_, it), scores)| (scores.total, it.end == End::Stop));
        let min_reward = self.order.recipe.keys().min_reward;
        for at in kept(&Vec::from_iter(ranks), self.rows.keep, min_reward) {
            let (prompt, response) = &answers[at];
            let answer = (&response.reply, response.end, probabilities[at]);
            let line = self.rows.line(self.done(), prompt, answer, &scores[at])?;
            self.write(&line)?;
        }
        Ok(())
    }

    /// Writes the pair of the next prompt. Returns the source of its chosen answer, or why it has none.
    fn write_pair(
        &mut self,
        pairs: &Pairs,
        answers: &[(Prompt, &Response)],
        scores: &[Rewarded],
        expected: Option<&Expected>,
    ) -> Result<Result<Source, Unpaired>> {
        let mut all = Vec::new();
        for ((_, response), scores) in answers.iter().zip(scores) {
            let source = match response.end {
                End::Stop => Source::Ended,
                End::Length if self.order.recipe.keys().prefix_tokens.is_some() => {
                    Source::Continued
                }
                End::Length => Source::CutOff,
            };
            all.push(Candidate { reply: &response.reply, source, reward: scores.total });
        }
        if let Some(Expected { response, reward }) = expected {
            all.push(Candidate {
                reply: &response.reply,
                source: Source::Expected,
                reward: *reward,
            });
            self.tally.best.offer(*reward, &response.reply.raw);
        }
        let pair = match choose(&all, self.order.recipe.keys().min_reward) {
            Ok(indices) => indices.map(|at| all[at]),
            Err(why) => return Ok(Err(why)),
        };
        let prompt = &answers[0].0;
        let cells = pairs.cells(self.done(), prompt, pair)?;
        let line = self.rows.pair_line(self.done(), prompt, cells)?;
        self.write(&line)?;
        Ok(Ok(pair[0].source))
    }

    fn write(&mut self, line: &str) -> Result<()> {
        self.tally.kept += 1;
        self.parts.append(self.state.step, line)
    }

    /// Writes a checkpoint, unless the last one has all rows.
    pub(super) fn save(&mut self, observer: &mut dyn Observer) -> Result<()> {
        let (out, step) = (&self.order.out, self.state.step);
        if step == self.saved.1 {
            return Ok(());
        }
        let folder = checkpoint::write_with(out, &self.state, &self.inputs, |folder| {
            let path = folder.join(TALLY);
            fs::write(&path, json!(self.tally).to_string())
                .map_err(|e| EngineError::io(&path, e))?;
            self.parts.save(folder, step)?;
            report::save(folder, &self.summary())
        })?;
        observer.event(TrainerEvent::Checkpoint { step, folder });
        self.saved = (Instant::now(), step);
        checkpoint::prune(out, self.order.recipe.checkpointing.save_total_limit, None)
    }

    /// Publishes the rows as the result.
    pub(super) fn finish(self, observer: &mut dyn Observer) -> Result<TrainSummary> {
        let Tally { answers, kept, cut_off, .. } = self.tally;
        if cut_off > 0 {
            let limit = self.rows.online.generation.max_completion_length;
            let message =
                format!("answers that were cut off at {limit} tokens: {cut_off} of {answers}");
            observer.event(TrainerEvent::Log { message });
        }
        let unpaired = self.tally.pairs.and_then(PairCounts::describe);
        if kept == 0 {
            let best = self.tally.best.describe();
            return Err(EngineError::input(match unpaired {
                Some(causes) => format!("no prompt gives a pair; {causes}; {best}"),
                None => format!(
                    "none of the {answers} answers reaches `min_reward`; lower it, or raise \
                     `num_generations`; {best}"
                ),
            }));
        }
        if let Some(message) = unpaired {
            observer.event(TrainerEvent::Log { message });
        }
        let fill =
            |folder: &Path| self.parts.save(folder, self.state.step).map(|()| self.summary());
        let summary = report::publish(&self.order.out, fill)?;
        observer.event(TrainerEvent::Finished { summary: summary.clone() });
        Ok(summary)
    }

    fn tokens_per_second(&self) -> f64 {
        (self.tally.tokens - self.begun.1) as f64 / self.begun.0.elapsed().as_secs_f64()
    }

    fn summary(&self) -> TrainSummary {
        TrainSummary {
            device: self.device.clone(),
            steps: self.state.step,
            tokens: self.tally.tokens,
            rows: self.tally.kept,
            rows_dropped: self.rows.prompts.stats.dropped,
            rows_truncated: self.rows.prompts.stats.truncated,
            seconds: self.begun.0.elapsed().as_secs_f64(),
            tokens_per_second: self.tokens_per_second(),
            memory_bytes_peak: memory::peak(),
            peak_source: PeakSource::Trainer,
            results: self.tally.metrics(),
            ..TrainSummary::default()
        }
    }
}
