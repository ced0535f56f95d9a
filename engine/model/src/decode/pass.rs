//! One pass of the model over the tokens of many sequences.

use fleetune_compute::ops::{Frequencies, PagedSpan, Rotary};
use fleetune_compute::tensor::slices::view;

use super::cache::{LayerCache, PagedCache};
use crate::batch::{Batch, DecodeContext};
use crate::decoder::scaled;
use crate::resident::ResidentAdapter;
use crate::{Model, Result};

/// Tokens of one sequence in a pass.
pub(crate) struct Run<'a> {
    /// The next token of an answer, or a chunk of a prompt.
    pub(crate) ids: &'a [u32],
    /// Position of the first of them.
    pub(crate) position: usize,
    /// Tokens of the whole sequence so far, which select the frequencies of LongRoPE.
    pub(crate) length: usize,
    /// See [`PagedSpan::blocks`].
    pub(crate) blocks: &'a [u32],
    pub(crate) adapter: &'a ResidentAdapter,
    /// Number of the last tokens whose logits are wanted.
    pub(crate) logits: usize,
}

impl Model {
    /// Computes `runs`, in which those of one adapter should be neighbours, and writes their keys and
    /// values to `cache`. Calls `each` with the number of a run, a position and its logits (`[V]`),
    /// in order. Logits exist for `rows_max` positions at a time.
    pub(crate) fn decode(
        &self,
        runs: &[Run<'_>],
        cache: &PagedCache,
        rows_max: usize,
        each: &mut dyn FnMut(usize, usize, &[f32]),
    ) -> Result<()> {
        let (mut spans, mut wanted, mut ids) = (Vec::new(), Vec::new(), Vec::new());
        for (number, run) in runs.iter().enumerate() {
            let rows = ids.len()..ids.len() + run.ids.len();
            let last = rows.clone().zip(run.position..).skip(rows.len() - run.logits);
            wanted.extend(last.map(|(row, position)| (row as u32, number, position)));
            spans.push(PagedSpan { rows, position: run.position, blocks: run.blocks });
            ids.extend(run.ids);
        }
        let (ops, base) = (self.ops.as_ref(), &self.parameters.base);
        let rotary = |frequencies: &Frequencies| {
            let parts = runs.iter().map(|it| (it.position..it.position + it.ids.len(), it.length));
            Rotary::of_parts(frequencies, parts)
        };
        let pass = DecodeContext {
            batch: Batch::new(
                ops,
                base,
                runs.iter().map(|run| (run.ids.len(), &run.adapter.terms)),
            ),
            spec: &self.spec,
            rotary: rotary(&self.frequencies),
            local_rotary: self.local_frequencies.as_ref().map(rotary),
            spans,
        };
        let x = scaled(pass.batch.embed(&ids)?, self.spec.embedding_scale())?;
        for (block, LayerCache::Attention(blocks)) in self.blocks.iter().zip(&cache.layers) {
            fleetune_compute::memory::check()?;
            block.decode(&pass, &x, blocks)?;
        }

        for wanted in wanted.chunks(rows_max) {
            let batch = Batch::new(
                ops,
                base,
                wanted.iter().map(|(_, run, _)| (1, &runs[*run].adapter.terms)),
            );
            let rows: Vec<u32> = wanted.iter().map(|(row, ..)| *row).collect();
            let normed = self.norm.decode(&batch, &ops.gather(&x, &rows)?)?;
            let mut wanted = wanted.iter();
            // Parts differ in width if an adapter has its own vocabulary.
            for logits in batch.linears_in_parts(&[self.head.0], &normed)?.iter().flatten() {
                if let Some(cap) = self.spec.final_logit_softcapping {
                    ops.soft_cap(logits, cap)?;
                }
                let (width, logits) = (logits.dim(1)?, view(logits)?);
                for (logits, (_, run, position)) in logits.chunks_exact(width).zip(&mut wanted) {
                    each(*run, *position, logits);
                }
            }
        }
        Ok(())
    }
}
