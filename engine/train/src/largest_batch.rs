//! Largest micro-batch of a run, which determines its peak memory use.

use fleetune_data::MicroBatch;
use fleetune_estimate::run_plan::RunPlan;
use fleetune_shared::recipe::{Batching, Objective};
use fleetune_shared::{Device, MeasuredBatch, ModelSpec, Recipe, logits_chunk_rows};

/// Size of the micro-batch or sub-batch with the most computed tokens in this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LargestBatch {
    tokens: usize,
    supervised: usize,
    sequences: usize,
    /// Whether a row borrows a prefix.
    is_shared: bool,
    /// Maximum number of micro-batches accumulated in one step.
    accumulated_batches: usize,
}

impl LargestBatch {
    /// Records a micro-batch of a step that has `accumulated_batches` micro-batches.
    pub(super) fn record(&mut self, batch: &MicroBatch, accumulated_batches: usize) {
        let observed = Self {
            tokens: batch.tokens_computed(),
            supervised: batch.supervised(),
            sequences: batch.sequences.len(),
            is_shared: batch.tokens() > batch.tokens_computed(),
            accumulated_batches: 0,
        };
        *self = Self {
            accumulated_batches: self.accumulated_batches.max(accumulated_batches),
            ..(*self).max(observed)
        };
    }

    /// Returns the memory estimate of a run in which every micro-batch has this size.
    ///
    /// Returns `None` if the batch had fewer labelled positions than one logits chunk. The estimate
    /// assumes a full chunk, so the measured peak would be too low to compare with it.
    pub(super) fn measured_batch(
        self,
        model: &ModelSpec,
        recipe: &Recipe,
        device: Device,
        plan: RunPlan,
    ) -> Option<MeasuredBatch> {
        let rows = self.sequences * recipe.objective.completions_per_row();
        let chunk = logits_chunk_rows(recipe.quantization.computes_in_bf16());
        let labelled = self.tokens.saturating_sub(rows).min(chunk);
        let scored = matches!(recipe.objective, Objective::Reward(_));
        if rows == 0 || (self.supervised < labelled && !scored) {
            return None;
        }
        let mut ran = recipe.clone();
        ran.batching =
            Batching { micro_batch: self.sequences, accumulation: self.accumulated_batches };
        ran.data.max_length = self.tokens.div_ceil(rows);
        // A pass with a long common prompt can exceed any sub-batch of such short rows.
        if self.is_shared && fleetune_estimate::pass_tokens(model, &ran, device) < self.tokens {
            return None;
        }
        let estimate = RunPlan { pass_rows: None, ..plan }.estimate(model, &ran, device);
        Some(MeasuredBatch { rows: rows as u64, tokens: self.tokens as u64, estimate })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fleetune_data::Row;
    use fleetune_data::batch::{TokenBatch, TokenRow};

    fn batch(rows: usize, length: usize, prompt: usize) -> MicroBatch {
        let labels = |i| if i < prompt { -100 } else { 1 };
        let row = Row { input_ids: vec![1; length], labels: (0..length).map(labels).collect() };
        let batch = TokenBatch::of(&vec![TokenRow::from(row); rows]).into_holder();
        MicroBatch { sequences: (0..rows).collect(), ..batch }
    }

    fn ran(batches: &[MicroBatch]) -> Option<MeasuredBatch> {
        let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,"num_hidden_layers":2,
            "num_attention_heads":4,"vocab_size":512,"max_position_embeddings":2048,"rms_norm_eps":1e-5}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        let recipe = Recipe::read(
            "model_name_or_path: m\ndataset_name: d\nmax_length: 1024\nper_device_train_batch_size: 4",
        )
        .unwrap();
        let mut largest = LargestBatch::default();
        batches.iter().for_each(|batch| largest.record(batch, 1));
        largest.measured_batch(&model, &recipe, Device::Cpu, RunPlan::default())
    }

    #[test]
    fn short_rows_are_compared_with_an_estimate_for_short_rows() {
        let short = ran(&[batch(4, 50, 0), batch(4, 100, 0), batch(2, 150, 0)]).unwrap();
        assert_eq!((short.rows, short.tokens, short.length()), (4, 400, 100));
        let full = ran(&[batch(4, 1024, 0), batch(4, 100, 0)]).unwrap();
        assert_eq!(full.tokens, 4096);
        assert!(short.estimate.total() < full.estimate.total());
    }

    #[test]
    fn sparse_labels_do_not_calibrate_dense_runs() {
        assert_eq!(ran(&[batch(4, 100, 90)]), None, "40 labels do not fill a chunk of 128");
        assert!(ran(&[batch(4, 100, 50)]).is_some());
        assert_eq!(ran(&[]), None);
    }
}
