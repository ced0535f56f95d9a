//! All that a run writes: rows, metrics, checkpoints and the result.

use std::fs;
use std::path::Path;
use std::time::Instant;

use fleetune_compute::memory;
use fleetune_data::Prompt;
use fleetune_data::chat::episodes::episode_of;
use fleetune_model::generate::{End, Response};
use fleetune_shared::generation::{PartSize, PartTotals, Tally};
use fleetune_shared::{PeakSource, StepMetrics, TrainOrder, TrainSummary, TrainerEvent};
use serde_json::json;

use super::keep::kept;
use super::pairing::{self, Candidate, Source, Unpaired, choose};
use super::pairs::{Expected, Pairs};
use super::parts::Parts;
use super::rows::Rows;
use crate::answering::sampled_count;
use crate::answering::tools::counts_of;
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
    /// Sums over the part in progress, if the run is one of several.
    of_part: Option<Tally>,
    /// Time at which this process began to decode, and the tokens before that.
    begun: (Instant, u64),
    /// Time and step of the last checkpoint.
    saved: (Instant, u64),
}

impl<'a> Output<'a> {
    /// Continues at the step of `state` with the rows of the checkpoint `resumed`, or begins at `first_part`.
    pub(super) fn open(
        order: &'a TrainOrder,
        rows: &'a Rows,
        (mut state, inputs): (State, Inputs),
        resumed: Option<&Path>,
        device: String,
    ) -> Result<Self> {
        let first_part = order.recipe.keys().first_part;
        let size = match first_part {
            Some(_) => PartSize::on_idle_gpus(state.steps_total, &order.recipe),
            None => PartSize::on_one_gpu(state.steps_total),
        };
        let (parts, mut tally) = (Parts::create(&order.out, size)?, Tally::default());
        if let Some(part) = first_part {
            if resumed.is_some() {
                return Err(EngineError::input(
                    "a run with `first_part` cannot resume; remove the key",
                ));
            }
            state.step = size.start(part);
        }
        if let Some(folder) = resumed {
            parts.restore(folder, state.step)?;
            tally = checkpoint::read_json(&folder.join(TALLY))?;
        }
        checkpoint::remove_after(&order.out, state.step)?;
        let (begun, saved) = ((Instant::now(), tally.tokens), (Instant::now(), state.step));
        let of_part = first_part.map(|_| Tally::default());
        Ok(Self { order, rows, state, inputs, device, parts, tally, of_part, begun, saved })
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
            for ((_, it), scores) in answers.iter().zip(scores) {
                let results = episode_of(&it.reply).map_or(&[][..], |it| &it.result_tokens);
                let sampled = sampled_count(&it.ids, results);
                batch.count(&it.reply.raw, sampled, it.end == End::Length, scores.total);
                batch.tools.add(&counts_of(&it.reply));
            }
            if let Some(pairs) = &rows.pairs {
                if let Some(Expected { response, reward }) = expected {
                    batch.best.offer(*reward, &response.reply.raw);
                }
                let outcome = self.write_pair(pairs, answers, scores, expected.as_ref())?;
                pairing::count(batch.pairs.get_or_insert_default(), outcome);
                batch.kept += u64::from(outcome.is_ok());
            } else {
                batch.kept += self.write_answers(answers, scores, probabilities)?;
            }
            self.state.step += 1;
        }
        std::iter::once(&mut self.tally).chain(&mut self.of_part).for_each(|it| it.add(&batch));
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
        let is_due = match self.of_part {
            Some(_) => self.finish_part()?,
            None => steps.any(|it| checkpoint::occasion(settings, it, false, unsaved).is_some()),
        };
        if is_due && step < steps_total {
            self.save(observer)?;
        }
        Ok(())
    }

    /// Writes the totals of a part if its last prompt is done, and returns whether it is.
    fn finish_part(&mut self) -> Result<bool> {
        let part = self.parts.size.part_of(self.state.step - 1);
        if self.state.step < self.parts.size.start(part + 1) {
            return Ok(false);
        }
        let tally = self.of_part.replace(Tally::default()).unwrap_or_default();
        self.parts.finish(part, &PartTotals { tally, summary: self.summary() }).map(|()| true)
    }

    /// Writes a row for each answer to the next prompt that is kept, and returns their number.
    fn write_answers(
        &self,
        answers: &[(Prompt, &Response)],
        scores: &[Rewarded],
        probabilities: &[Option<f64>],
    ) -> Result<u64> {
        let ranks =
            answers.iter().zip(scores).map(|((_, it), scores)| (scores.total, it.end == End::Stop));
        let min_reward = self.order.recipe.keys().min_reward;
        let mut count = 0;
        for at in kept(&Vec::from_iter(ranks), self.rows.keep, min_reward) {
            let (prompt, response) = &answers[at];
            let answer = (&response.reply, response.end, probabilities[at]);
            let line = self.rows.line(self.done(), prompt, answer, &scores[at])?;
            self.parts.append(self.state.step, &line)?;
            count += 1;
        }
        Ok(count)
    }

    /// Writes the pair of the next prompt. Returns the source of its chosen answer, or why it has none.
    fn write_pair(
        &self,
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
        }
        let pair = match choose(&all, self.order.recipe.keys().min_reward) {
            Ok(indices) => indices.map(|at| all[at]),
            Err(why) => return Ok(Err(why)),
        };
        let prompt = &answers[0].0;
        let cells = pairs.cells(self.done(), prompt, pair)?;
        let line = self.rows.pair_line(self.done(), prompt, cells)?;
        self.parts.append(self.state.step, &line)?;
        Ok(Ok(pair[0].source))
    }

    /// Writes a checkpoint, unless the last one has all rows.
    pub(super) fn save(&mut self, observer: &mut dyn Observer) -> Result<()> {
        let (out, step) = (&self.order.out, self.state.step);
        if step == self.saved.1 {
            return Ok(());
        }
        observer.event(TrainerEvent::Checkpoint { step, folder: self.write_checkpoint()? });
        self.saved = (Instant::now(), step);
        checkpoint::prune(out, self.order.recipe.checkpointing.save_total_limit, None)
    }

    /// Returns the name of the new checkpoint's folder.
    fn write_checkpoint(&self) -> Result<String> {
        checkpoint::write_with(&self.order.out, &self.state, &self.inputs, |folder| {
            let path = folder.join(TALLY);
            fs::write(&path, json!(self.tally).to_string())
                .map_err(|e| EngineError::io(&path, e))?;
            self.parts.save(folder, self.state.step)?;
            report::save(folder, &self.summary())
        })
    }

    /// Publishes the rows as the result, or pauses if the run is one of several.
    pub(super) fn finish(self, observer: &mut dyn Observer) -> Result<TrainSummary> {
        if self.of_part.is_some() {
            let (folder, summary) = (self.write_checkpoint()?, self.summary());
            observer.event(TrainerEvent::Paused { folder, summary: summary.clone() });
            return Ok(summary);
        }
        for message in self.tally.remarks(self.rows.online.generation.max_completion_length) {
            observer.event(TrainerEvent::Log { message });
        }
        if self.tally.kept == 0 {
            return Err(EngineError::input(self.tally.why_none_is_kept()));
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
