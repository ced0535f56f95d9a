//! Preference objectives on completions.
//!
//! Each sequence of the data set has two examples. These are the chosen and the rejected
//! completion, or a labelled completion and the same prompt with the completion of another row.

use std::mem::discriminant;
use std::rc::Rc;

use fleetune_compute::memory;
use fleetune_data::Dataset;
use fleetune_data::batch::TokenBatch;
use fleetune_model::{Model, Policy, TokenLogps};
use fleetune_shared::recipe::{Cpo, Dpo, Kto, KtoLoss};

use super::reference::{Logps, Reference};
use super::{MicroBatchResult, Weights};
use crate::objective;
use crate::objective::{CompletionLoss, LabelledCompletion, Sequence};
use crate::result_cache::{CacheKey, Entry, ResultCache};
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
    pub(super) cache: Option<Rc<ResultCache>>,
}

/// Examples of a micro-batch as their loss needs them.
struct CompletionGroup {
    batch: TokenBatch,
    /// Number of labelled prompt tokens of each example.
    prompts: Vec<usize>,
    /// Log-probability of each completion that is combined with another row's prompt.
    mismatched: Vec<f64>,
}

impl<'a> CompletionObjective<'a> {
    pub(super) fn new(scoring: CompletionScoring, data: &'a Dataset) -> Self {
        Self { scoring, data, reference: Reference::default(), cache: None }
    }

    /// See [`super::ObjectiveRunner::keep_reference`].
    pub(super) fn keep_reference(
        &mut self,
        model: &Model,
        batch: &TokenBatch,
        weights: Weights,
    ) -> Result<()> {
        if !self.reference.lacks(&batch.sequences) {
            return Ok(());
        }
        let policy = match weights {
            Weights::Initial => Policy::Learning,
            Weights::Trained if self.reference.pending() == 0 => Policy::Base,
            Weights::Trained => {
                return Err(EngineError::internal("a row's reference was not computed in advance"));
            }
        };
        let entry = self.cache_entry(batch, policy);
        let values = match entry.as_ref().and_then(|it| it.read_references(&batch.sequences)) {
            Some(cached) => cached,
            None => {
                let values = self.compute(model, batch, policy)?;
                self.store(entry.as_ref(), batch, &values)?;
                values
            }
        };
        self.reference.keep(&batch.sequences, &values);
        Ok(())
    }

    /// Returns the cache's entry for the references of `batch`, which `policy` must give.
    fn cache_entry(&self, batch: &TokenBatch, policy: Policy) -> Option<Entry<'_>> {
        let cache = self.cache.as_deref()?;
        let mut pass = CacheKey::default();
        pass.add((discriminant(&self.scoring), policy));
        pass.add_batch(batch);
        Some(cache.references(&self.reference.inputs, pass))
    }

    /// Writes references to the cache, if their pass had enough memory.
    fn store(&self, entry: Option<&Entry<'_>>, batch: &TokenBatch, values: &[Logps]) -> Result<()> {
        if let Some(entry) = entry {
            memory::check()?;
            entry.write_references(&batch.sequences, values, self.data.len());
        }
        Ok(())
    }

    pub(super) fn forward_backward(
        &self,
        model: &mut Model,
        batch: &TokenBatch,
        scale: f64,
    ) -> Result<MicroBatchResult> {
        let references = self.references(model, batch)?;
        let question = self.completion_group(model, batch, Policy::Learning)?;
        let collisions = self.uses_weighting();
        let CompletionLoss { loss, metrics, .. } =
            model.forward_backward_logps(&question.batch, collisions, |tokens| {
                let grades = self.loss(&question, &tokens, &references);
                let pulls = grades.gradient.iter().map(|pull| scale * pull).collect();
                Ok((grades, pulls))
            })?;
        Ok(MicroBatchResult { loss, metrics })
    }

    pub(super) fn evaluate(&self, model: &Model, batch: &TokenBatch) -> Result<MicroBatchResult> {
        let references = self.references(model, batch)?;
        let question = self.completion_group(model, batch, Policy::Learning)?;
        let tokens =
            self.token_logps(model, &question.batch, Policy::Learning, self.uses_weighting())?;
        let CompletionLoss { loss, metrics, .. } = self.loss(&question, &tokens, &references);
        Ok(MicroBatchResult { loss, metrics })
    }

    /// See [`super::ObjectiveRunner::measure`].
    pub(super) fn measure(
        &mut self,
        model: &Model,
        batch: &TokenBatch,
        weights: Weights,
    ) -> Result<MicroBatchResult> {
        if weights == Weights::Trained || !self.reference.lacks(&batch.sequences) {
            self.keep_reference(model, batch, weights)?;
            return self.evaluate(model, batch);
        }
        let entry = self.cache_entry(batch, Policy::Learning);
        let question = self.completion_group(model, batch, Policy::Learning)?;
        let tokens =
            self.token_logps(model, &question.batch, Policy::Learning, self.uses_weighting())?;
        let references = self.by_sequence(&question, &tokens.logps);
        self.store(entry.as_ref(), batch, &references)?;
        self.reference.keep(&batch.sequences, &references);
        let CompletionLoss { loss, metrics, .. } = self.loss(&question, &tokens, &references);
        Ok(MicroBatchResult { loss, metrics })
    }

    /// Computes log-probabilities without gradients, in the arithmetic that policy and reference share.
    fn token_logps(
        &self,
        model: &Model,
        batch: &TokenBatch,
        policy: Policy,
        collisions: bool,
    ) -> Result<TokenLogps> {
        model.token_logps(batch, policy, self.reference.products, collisions)
    }

    fn uses_weighting(&self) -> bool {
        matches!(&self.scoring, CompletionScoring::Dpo(dpo) if dpo.use_weighting)
    }

    fn completion_group(
        &self,
        model: &Model,
        batch: &TokenBatch,
        policy: Policy,
    ) -> Result<CompletionGroup> {
        let mut question =
            CompletionGroup { batch: batch.clone(), prompts: Vec::new(), mismatched: Vec::new() };
        match &self.scoring {
            CompletionScoring::Kto(kto) => {
                question.batch = batch.every_second(0);
                if kto.loss == KtoLoss::Kto {
                    let others = batch.every_second(1);
                    let tokens = self.token_logps(model, &others, policy, false)?;
                    question.mismatched = sums(&others, &tokens.logps).collect();
                }
            }
            CompletionScoring::Orpo { .. } => {
                question.prompts = question.batch.label_prompts();
            }
            CompletionScoring::Dpo(_) | CompletionScoring::Cpo(_) => {}
        }
        Ok(question)
    }

    /// Returns the kept reference of each sequence, or else the values of the base, as for a trial
    /// pass. Empty for objectives without a reference.
    fn references(&self, model: &Model, batch: &TokenBatch) -> Result<Vec<Logps>> {
        if !matches!(self.scoring, CompletionScoring::Dpo(_) | CompletionScoring::Kto(_)) {
            return Ok(Vec::new());
        }
        let kept = self.reference.get(&batch.sequences);
        kept.map_or_else(|| self.compute(model, batch, Policy::Base), Ok)
    }

    /// Computes the log-probabilities of each sequence under `policy`.
    fn compute(&self, model: &Model, batch: &TokenBatch, policy: Policy) -> Result<Vec<Logps>> {
        let question = self.completion_group(model, batch, policy)?;
        let tokens = self.token_logps(model, &question.batch, policy, false)?;
        Ok(self.by_sequence(&question, &tokens.logps))
    }

    /// Sums `logps` for both completions of each sequence, with the token weights of the loss. A
    /// completion that the loss does not use has 0.
    fn by_sequence(&self, question: &CompletionGroup, logps: &[f64]) -> Vec<Logps> {
        let CompletionScoring::Dpo(dpo) = &self.scoring else {
            let others = question.mismatched.iter().copied().chain(std::iter::repeat(0.0));
            return sums(&question.batch, logps).zip(others).map(|(a, b)| [a, b]).collect();
        };
        let tail = dpo.ld_alpha.unwrap_or(1.0);
        let mut answers = split_by_example(&question.batch, logps);
        let mut pairs = Vec::with_capacity(question.batch.sequences.len());
        while let (Some(a), Some(b)) = (answers.next(), answers.next()) {
            let shared = a.len().min(b.len());
            pairs.push([a, b].map(|logps| sequence(logps).logp(shared, tail)));
        }
        pairs
    }

    fn loss(
        &self,
        question: &CompletionGroup,
        tokens: &TokenLogps,
        references: &[Logps],
    ) -> CompletionLoss {
        // KTO's batch has only the first example of each sequence.
        let stride = if matches!(self.scoring, CompletionScoring::Kto(_)) { 2 } else { 1 };
        let logps = split_by_example(&question.batch, &tokens.logps);
        let mut collisions = split_by_example(&question.batch, &tokens.collisions);
        let sequences: Vec<Sequence<'_>> = logps
            .enumerate()
            .map(|(at, logps)| Sequence {
                prompt: question.prompts.get(at).copied().unwrap_or(0),
                collisions: collisions.next().unwrap_or_default(),
                reference: references.as_flattened().get(stride * at).copied().unwrap_or(0.0),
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
                let mismatched = question.mismatched.iter().zip(references);
                let drift = Vec::from_iter(mismatched.map(|(policy, row)| policy - row[1]));
                objective::kto(kto, &answers, &drift)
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
