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

    /// Writes the answers to the next prompts, and a checkpoint if one is due.
    pub(super) fn add(
        &mut self,
        answers: &[(Prompt, &Response)],
        scores: &[Rewarded],
        observer: &mut dyn Observer,
    ) -> Result<()> {
        let (group, mut batch) = (self.rows.online.generation.group, Tally::default());
        for (answers, scores) in answers.chunks(group).zip(scores.chunks(group)) {
            let ranks = answers
                .iter()
                .zip(scores)
                .map(|((_, it), scores)| (scores.total, it.end == End::Stop));
            let kept =
                kept(&Vec::from_iter(ranks), self.rows.keep, self.order.recipe.keys().min_reward);
            for (at, ((prompt, response), scores)) in answers.iter().zip(scores).enumerate() {
                let is_kept = kept.contains(&at);
                batch.count(response, scores.total, is_kept);
                self.tally.count(response, scores.total, is_kept);
                if is_kept {
                    let line = self.rows.line(
                        self.done(),
                        prompt,
                        (&response.reply, response.end),
                        scores,
                    )?;
                    self.parts.append(self.state.step, &line)?;
                }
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
        if kept == 0 {
            return Err(EngineError::input(format!(
                "none of the {answers} answers reaches `min_reward`; lower it, or raise `num_generations`"
            )));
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
