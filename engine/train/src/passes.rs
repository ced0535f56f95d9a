//! The passes of a step, of an evaluation or for reference log-probabilities, on one GPU.

use fleetune_compute::memory;
use fleetune_data::Loader;
use fleetune_data::batch::TokenBatch;
use fleetune_model::{DropoutState, Model};
use fleetune_shared::recipe::Objective;
use serde::{Deserialize, Serialize};

use crate::objective_runner::{Logps, MicroBatchResult, ObjectiveRunner, Weights};
use crate::step_source::{GradientHook, Halt};
use crate::{Observer, Result};

/// Sums over passes.
pub(crate) type Totals = MicroBatchResult;

/// What passes compute.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Loss of training rows, and `scale` times its gradient. `seed` and `step` give the noise.
    Step { seed: u64, step: u64, scale: f64 },
    /// Loss of held-out rows.
    Validation(Weights),
    /// Reference log-probabilities, by a model that has its initial weights.
    References { of_held_out: bool },
}

impl Task {
    /// Number of the values of [`Self::kind`].
    pub(crate) const KINDS: usize = 3;

    /// Returns a number that tasks of equal speed have in common.
    pub(crate) fn kind(self) -> usize {
        match self {
            Self::Step { .. } => 0,
            Self::Validation(_) => 1,
            Self::References { .. } => 2,
        }
    }

    pub(crate) fn has_gradients(self) -> bool {
        matches!(self, Self::Step { .. })
    }

    /// Returns whether other passes for the same rows change only the rounding. Noise and the balancing of
    /// experts are terms of each pass, and only in steps.
    pub(crate) fn regroups(self, objective: &Objective, has_terms_per_pass: bool) -> bool {
        !(objective.couples_rows() || has_terms_per_pass && self.has_gradients())
    }

    pub(crate) fn is_of_held_out(self) -> bool {
        matches!(self, Self::Validation(_) | Self::References { of_held_out: true })
    }
}

/// Rows that stay on one GPU: a single one, or a whole pass if other passes would change the result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Piece {
    /// Place of their pass in its step, which decides the noise.
    pub(crate) pass: u64,
    pub(crate) sequences: Vec<usize>,
    pub(crate) tokens: usize,
}

/// Owner of the data sets of a run.
pub(crate) trait PassSource<'a> {
    /// Returns the passes of `task`, which call `each` for every complete gradient.
    fn passes<'p>(&'p mut self, task: Task, each: GradientHook<'p>) -> Result<Passes<'p, 'a>>;
}

/// A task on the rows of one data set.
pub(crate) struct Passes<'p, 'a> {
    pub(crate) task: Task,
    pub(crate) runner: &'p mut ObjectiveRunner<'a>,
    /// Arranges rows in passes.
    pub(crate) rows: &'p Loader,
    /// See [`Task::regroups`].
    pub(crate) regroups: bool,
    pub(crate) each: GradientHook<'p>,
}

/// Iterates over the passes of a step with their places.
pub(crate) fn numbered(batches: &[TokenBatch]) -> impl Iterator<Item = (u64, &TokenBatch)> {
    (0..).zip(batches)
}

impl Passes<'_, '_> {
    /// Computes `batches`, each with its place in its step, and adds their results to `totals`.
    pub(crate) fn run<'b>(
        &mut self,
        model: &mut Model,
        batches: impl Iterator<Item = (u64, &'b TokenBatch)>,
        totals: &mut Totals,
        observer: &dyn Observer,
    ) -> Result<(), Halt> {
        for (done, (micro_batch, batch)) in batches.enumerate() {
            match self.task {
                Task::Step { seed, step, scale } => {
                    if done > 0 {
                        Halt::if_requested(observer)?;
                    }
                    self.runner.keep_reference(model, batch, Weights::Trained)?;
                    model.noise = Some(DropoutState { seed, step, micro_batch });
                    totals.merge(self.runner.forward_backward(model, batch, scale, self.each)?);
                    continue;
                }
                Task::Validation(weights) => {
                    totals.merge(self.runner.measure(model, batch, weights)?);
                }
                Task::References { .. } => {
                    self.runner.keep_reference(model, batch, Weights::Initial)?;
                }
            }
            memory::check()?;
            Halt::if_requested(observer)?;
        }
        Ok(())
    }

    /// Divides `batches` into the pieces that different GPUs may compute.
    pub(crate) fn pieces(&self, batches: &[TokenBatch]) -> Result<Vec<Piece>> {
        let mut pieces = Vec::new();
        for (pass, batch) in numbered(batches) {
            let rows_each = if self.regroups { 1 } else { batch.sequences.len() };
            for sequences in batch.sequences.chunks(rows_each) {
                let tokens = self.rows.tokens_computed_of(sequences)?;
                pieces.push(Piece { pass, sequences: sequences.to_vec(), tokens });
            }
        }
        Ok(pieces)
    }

    /// Does [`Self::run`] for `pieces`: in the passes that suit this GPU if it regroups, and else in one
    /// pass each.
    pub(crate) fn run_pieces(
        &mut self,
        model: &mut Model,
        pieces: &[Piece],
        totals: &mut Totals,
        observer: &dyn Observer,
    ) -> Result<(), Halt> {
        if self.regroups {
            let batches = self.rows.passes_of(&Vec::from_iter(sequences_of(pieces)))?;
            return self.run(model, numbered(&batches), totals, observer);
        }
        let batches = pieces.iter().map(|it| self.rows.pass_of(&it.sequences));
        let batches = batches.collect::<Result<Vec<_>, _>>()?;
        self.run(model, pieces.iter().map(|it| it.pass).zip(&batches), totals, observer)
    }

    /// Returns the reference log-probabilities that are known of the rows of `pieces`.
    pub(crate) fn references_of(&self, pieces: &[Piece]) -> Vec<(usize, Logps)> {
        sequences_of(pieces).filter_map(|at| Some((at, self.runner.reference_of(at)?))).collect()
    }

    /// Keeps those that another GPU has computed.
    pub(crate) fn keep_references(&mut self, references: &[(usize, Logps)]) {
        references.iter().for_each(|(at, logps)| self.runner.keep_reference_of(*at, *logps));
    }
}

fn sequences_of(pieces: &[Piece]) -> impl Iterator<Item = usize> {
    pieces.iter().flat_map(|it| &it.sequences).copied()
}
