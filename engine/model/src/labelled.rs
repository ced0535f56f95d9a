//! Positions of a micro-batch for which logits are computed.

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::DType;
use fleetune_data::{IGNORED, MicroBatch};
use fleetune_spec::{logits_chunk_rows, progress};

/// Labelled positions and their target tokens.
pub(super) struct Labelled {
    pub(super) rows: Vec<u32>,
    targets: Vec<u32>,
}

impl Labelled {
    pub(super) fn of(batch: &MicroBatch) -> Self {
        Self::selected(batch, |_| true)
    }

    /// Returns those labelled positions that `is_selected` accepts.
    pub(super) fn selected(batch: &MicroBatch, is_selected: impl Fn(usize) -> bool) -> Self {
        let all = batch.targets.iter().enumerate();
        let labelled = all.filter(|(row, target)| **target != IGNORED && is_selected(*row));
        let (rows, targets) = labelled.map(|(row, target)| (row as u32, *target as u32)).unzip();
        Self { rows, targets }
    }

    pub(super) fn chunks(&self, ops: &dyn Backend) -> impl Iterator<Item = (&[u32], &[u32])> {
        let rows = logits_chunk_rows(ops.activations() == DType::BF16);
        let chunks = self.rows.chunks(rows).zip(self.targets.chunks(rows));
        // The iterator advances when the previous chunk is finished.
        chunks.inspect(|_| progress::advance())
    }
}
