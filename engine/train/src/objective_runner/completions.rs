//! Preference objectives on completions.
//!
//! Each sequence of the data set has two examples. These are the chosen and the rejected
//! completion, or a labelled completion and the same prompt with the completion of another row.

use std::path::Path;

use fleetune_compute::memory;
use fleetune_data::Dataset;
use fleetune_data::internal::{TokenBatch, batch_of};
use fleetune_model::internal::{forward_backward_logps, token_logps};
use fleetune_model::{Model, Policy, TokenLogps};
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::{Cpo, Dpo, Kto, KtoLoss};

use super::MicroBatchResult;
use super::reference::Reference;
use crate::Observer;
use crate::objective;
use crate::objective::{CompletionLoss, LabelledCompletion, Sequence};
use crate::{EngineError, Result};

/// Loss function for completions.
#[derive(Clone, Debug)]
pub(super) enum CompletionScoring {
    Dpo(Dpo),
    Kto(Kto),
    Orpo { beta: f64 },
    Cpo(Cpo),
}

/// Objective on the completions of `data`.
pub(crate) struct CompletionObjective<'a> {
    scoring: CompletionScoring,
    data: &'a Dataset,
    pub(super) reference: Reference,
}

/// Examples of a micro-batch with all values that their loss needs.
struct CompletionGroup {
    batch: TokenBatch,
    /// Number of labelled prompt tokens of each example.
    prompts: Vec<usize>,
    /// Reference log-probability of each example; empty for objectives without a reference.
    references: Vec<f64>,
    /// `ln π/π_ref` of completions combined with other rows' prompts.
    mismatched: Vec<f64>,
}

impl<'a> CompletionObjective<'a> {
    pub(super) fn new(scoring: CompletionScoring, data: &'a Dataset) -> Self {
        Self { scoring, data, reference: Reference::Base }
    }

    /// Returns whether the objective uses a reference model.
    fn uses_reference(&self) -> bool {
        matches!(self.scoring, CompletionScoring::Dpo(_) | CompletionScoring::Kto(_))
    }

    /// Computes the reference log-probabilities of all rows, as described at
    /// [`super::ObjectiveRunner::compute_reference`]. Returns the number of rows, or `None` for objectives
    /// without a reference.
    pub(super) fn compute_reference(
        &mut self,
        model: &Model,
        micro_batch: usize,
        observer: &mut dyn Observer,
    ) -> Result<Option<usize>> {
        if !self.uses_reference() {
            return Ok(None);
        }
        let mut rows = Vec::with_capacity(self.data.len());
        let all: Vec<usize> = (0..self.data.len()).collect();
        let phase =
            Phase::begin("computing reference log-probabilities", all.chunks(micro_batch).len());
        for chunk in all.chunks(micro_batch) {
            if observer.stop_requested() {
                return Err(EngineError::Stopped { step: 0 });
            }
            let batch = batch_of(self.data, chunk)?;
            let tokens = token_logps(model, &batch, Policy::Learning, false)?;
            rows.extend_from_slice(self.pairs(&batch, &tokens.logps).as_chunks::<2>().0);
            memory::check()?;
            phase.advance();
        }
        self.reference = Reference::Stored(rows);
        Ok(Some(all.len()))
    }

    pub(super) fn load_reference(&mut self, path: &Path) -> Result<()> {
        if self.uses_reference() {
            self.reference = Reference::load(path, self.data.len())?;
        }
        Ok(())
    }

    pub(super) fn forward_backward(
        &self,
        model: &mut Model,
        batch: &TokenBatch,
        scale: f64,
    ) -> Result<MicroBatchResult> {
        let question = self.completion_group(model, batch)?;
        let collisions = self.uses_weighting();
        let CompletionLoss { loss, metrics, .. } =
            forward_backward_logps(model, &question.batch, collisions, |tokens| {
                let grades = self.loss(&question, &tokens);
                let pulls = grades.gradient.iter().map(|pull| scale * pull).collect();
                Ok((grades, pulls))
            })?;
        Ok(MicroBatchResult { loss, metrics })
    }

    pub(super) fn evaluate(&self, model: &Model, batch: &TokenBatch) -> Result<MicroBatchResult> {
        let question = self.completion_group(model, batch)?;
        let tokens = token_logps(model, &question.batch, Policy::Learning, self.uses_weighting())?;
        let CompletionLoss { loss, metrics, .. } = self.loss(&question, &tokens);
        Ok(MicroBatchResult { loss, metrics })
    }

    fn uses_weighting(&self) -> bool {
        matches!(&self.scoring, CompletionScoring::Dpo(dpo) if dpo.use_weighting)
    }

    fn completion_group(&self, model: &Model, batch: &TokenBatch) -> Result<CompletionGroup> {
        let mut question = CompletionGroup {
            batch: batch.clone(),
            prompts: Vec::new(),
            references: Vec::new(),
            mismatched: Vec::new(),
        };
        match &self.scoring {
            CompletionScoring::Dpo(_) => {
                question.references = match &self.reference {
                    Reference::Base => {
                        let tokens = token_logps(model, batch, Policy::Base, false)?;
                        self.pairs(batch, &tokens.logps)
                    }
                    Reference::Stored(rows) => {
                        batch.sequences.iter().flat_map(|sequence| rows[*sequence]).collect()
                    }
                }
            }
            CompletionScoring::Kto(kto) => {
                question.batch = batch.every_second(0);
                question.references = self.half_references(model, &question.batch, 0)?;
                if kto.loss == KtoLoss::Kto {
                    let others = batch.every_second(1);
                    let tokens = token_logps(model, &others, Policy::Learning, false)?;
                    let references = self.half_references(model, &others, 1)?;
                    let drift = sums(&others, &tokens.logps).zip(references);
                    question.mismatched = drift.map(|(policy, base)| policy - base).collect();
                }
            }
            CompletionScoring::Orpo { .. } => {
                question.prompts = question.batch.label_prompts();
            }
            CompletionScoring::Cpo(_) => {}
        }
        Ok(question)
    }

    /// Returns the reference log-probabilities of one of the two examples of each sequence.
    fn half_references(&self, model: &Model, half: &TokenBatch, which: usize) -> Result<Vec<f64>> {
        match &self.reference {
            Reference::Base => {
                let tokens = token_logps(model, half, Policy::Base, false)?;
                Ok(sums(half, &tokens.logps).collect())
            }
            Reference::Stored(rows) => {
                Ok(half.sequences.iter().map(|sequence| rows[*sequence][which]).collect())
            }
        }
    }

    /// Returns the log-probabilities of both completions of each pair, with the token weights of
    /// the loss.
    fn pairs(&self, batch: &TokenBatch, logps: &[f64]) -> Vec<f64> {
        let tail = match &self.scoring {
            CompletionScoring::Dpo(dpo) => dpo.ld_alpha.unwrap_or(1.0),
            _ => 1.0,
        };
        let mut answers = split_by_example(batch, logps);
        let mut sums = Vec::with_capacity(2 * batch.sequences.len());
        while let (Some(a), Some(b)) = (answers.next(), answers.next()) {
            let shared = a.len().min(b.len());
            sums.extend([a, b].map(|logps| sequence(logps).logp(shared, tail)));
        }
        sums
    }

    fn loss(&self, question: &CompletionGroup, tokens: &TokenLogps) -> CompletionLoss {
        let logps = split_by_example(&question.batch, &tokens.logps);
        let mut collisions = split_by_example(&question.batch, &tokens.collisions);
        let sequences: Vec<Sequence<'_>> = logps
            .enumerate()
            .map(|(at, logps)| Sequence {
                prompt: question.prompts.get(at).copied().unwrap_or(0),
                collisions: collisions.next().unwrap_or_default(),
                reference: question.references.get(at).copied().unwrap_or(0.0),
                ..sequence(logps)
            })
            .collect();
        match &self.scoring {
            CompletionScoring::Dpo(dpo) => objective::dpo(dpo, &sequences),
            CompletionScoring::Kto(kto) => {
                let judged = |(sequence, number): (_, &usize)| LabelledCompletion {
                    sequence,
                    desirable: self.data.desirable(*number),
                };
                let answers: Vec<LabelledCompletion<'_>> =
                    sequences.into_iter().zip(&question.batch.sequences).map(judged).collect();
                objective::kto(kto, &answers, &question.mismatched)
            }
            CompletionScoring::Orpo { beta } => objective::orpo(*beta, &sequences),
            CompletionScoring::Cpo(cpo) => objective::cpo(cpo, &sequences),
        }
    }
}

/// Splits the values of labelled tokens by example. The slices are empty if `tokens` is empty.
fn split_by_example<'t>(batch: &TokenBatch, tokens: &'t [f64]) -> impl Iterator<Item = &'t [f64]> {
    let mut at = 0;
    batch.supervised_each().map(move |labels| {
        let from = at;
        at += labels;
        tokens.get(from..at).unwrap_or_default()
    })
}

fn sums(batch: &TokenBatch, logps: &[f64]) -> impl Iterator<Item = f64> {
    split_by_example(batch, logps).map(|logps| logps.iter().sum())
}

fn sequence(logps: &[f64]) -> Sequence<'_> {
    Sequence { logps, prompt: 0, collisions: &[], reference: 0.0 }
}
