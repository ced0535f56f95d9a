//! The GPUs of a run: its own, and those of its workers if it has any.

use fleetune_data::Loader;
use fleetune_data::batch::TokenBatch;
use fleetune_model::Model;

use super::lead::{Gain, Workers};
use crate::passes::{Passes, Totals, numbered};
use crate::step_source::Halt;
use crate::{Observer, Result};

/// Steps of a loader in a round without gradients. Each round ends with a wait for the slowest GPU, and a
/// new worker joins only between two.
const ROUND_STEPS: u64 = 8;

/// The default is one GPU.
#[derive(Default)]
pub(crate) struct Gpus(Option<Workers>);

impl Gpus {
    pub(crate) fn with(workers: Workers) -> Self {
        Self(Some(workers))
    }

    pub(crate) fn is_one(&self) -> bool {
        self.0.is_none()
    }

    /// Takes the passes of the next round without gradients from the `steps` that are left of `rows`.
    pub(crate) fn next_round(
        &self,
        rows: &mut Loader,
        steps: &mut u64,
    ) -> Result<Option<Vec<TokenBatch>>> {
        let count = (*steps).min(if self.is_one() { 1 } else { ROUND_STEPS });
        *steps -= count;
        let mut batches = Vec::new();
        for _ in 0..count {
            batches.extend(rows.next_batches()?);
        }
        Ok((count > 0).then_some(batches))
    }

    /// Computes `batches`, and adds their results to `totals`. Returns the gain of a run that may have workers.
    pub(crate) fn run(
        &mut self,
        passes: &mut Passes<'_, '_>,
        model: &mut Model,
        batches: &[TokenBatch],
        totals: &mut Totals,
        observer: &mut dyn Observer,
    ) -> Result<Option<Gain>, Halt> {
        match &mut self.0 {
            Some(workers) => workers.run(passes, model, batches, totals, observer).map(Some),
            None => passes.run(model, numbered(batches), totals, observer).map(|()| None),
        }
    }
}
