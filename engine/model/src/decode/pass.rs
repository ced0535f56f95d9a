//! One pass of the model over the tokens of many sequences.

use fleetune_compute::ops::{PagedSpan, StateSpan};
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::view;
use fleetune_data::tokens::Tokens;

use super::cache::PagedCache;
use crate::batch::{Batch, DecodeContext};
use crate::context::Input;
use crate::graph::decode::hidden;
use crate::images::{InputPart, PassImages};
use crate::resident::ResidentAdapter;
use crate::{Model, Result};

/// Tokens of one sequence in a pass.
pub(crate) struct Run<'a> {
    /// Tokens of the sequence up to the last one of this pass.
    pub(crate) text: Tokens<&'a [u32]>,
    /// Position of the first new one: the next token of an answer, or a chunk of a prompt.
    pub(crate) position: usize,
    /// Tokens of the whole sequence so far, which select the frequencies of LongRoPE.
    pub(crate) length: usize,
    /// See [`PagedSpan::blocks`].
    pub(crate) blocks: &'a [u32],
    /// See [`StateSpan::slot`].
    pub(crate) slot: usize,
    pub(crate) adapter: &'a ResidentAdapter,
    /// Number of the last tokens whose logits are wanted.
    pub(crate) logits: usize,
}

impl Run<'_> {
    /// Returns its new tokens.
    fn part(&self) -> InputPart<'_> {
        let tokens = self.text.part(self.position..self.text.len());
        InputPart { before: self.text.part(0..self.position), tokens, length: self.length }
    }
}

impl Model {
    /// Computes `runs`, in which those of one adapter should be neighbours, and writes their keys,
    /// values and states to `cache`. Calls `each` with logits (`[rows, V]`, on the device) and the
    /// run and position of each row, in order. Logits exist for `rows_max` positions at a time.
    /// `cache` must have the rows of the images among the new tokens.
    ///
    /// Returns the index and score of each run of a reward model that ends its sequence without logits.
    pub(crate) fn decode(
        &self,
        runs: &[Run<'_>],
        cache: &PagedCache,
        rows_max: usize,
        mut each: impl FnMut(&Tensor, &[(usize, usize)]) -> Result<()>,
    ) -> Result<Vec<(usize, f32)>> {
        let mut spans = Vec::<PagedSpan<'_>>::new();
        let mut wanted = Vec::new();
        for (number, run) in runs.iter().enumerate() {
            let first = spans.last().map_or(0, |span| span.rows.end);
            let rows = first..first + run.part().tokens.len();
            let last = rows.clone().zip(run.position..).skip(rows.len() - run.logits);
            wanted.extend(last.map(|(row, position)| (row as u32, number, position)));
            spans.push(PagedSpan { rows, position: run.position, blocks: run.blocks });
        }
        let (ops, base) = (self.ops.as_ref(), &self.parameters.base);
        let terms = runs.iter().map(|run| (run.part().tokens.len(), &run.adapter.terms));
        let batch = Batch::new(ops, base, terms);
        let parts = Vec::from_iter(runs.iter().map(Run::part));
        let Input { x, rotaries, images } = self.input(&parts, |ids| batch.embed(ids))?;
        let from_cache = |images: &PassImages| {
            images.placed_by(|run, image| Ok((cache.images.get(runs[run].adapter, image)?, 0)))
        };
        let placed = images.as_ref().map(from_cache).transpose()?.unwrap_or_default();
        placed.write_input(&x)?;
        let slot = |(span, run): (&PagedSpan<'_>, &Run<'_>)| StateSpan {
            rows: span.rows.clone(),
            slot: run.slot,
            starts: run.position == 0,
        };
        let pass = DecodeContext {
            batch,
            rotaries,
            images,
            pad_token_id: self.spec.pad_token_id,
            slots: spans.iter().zip(runs).map(slot).collect(),
            spans,
            texts: runs.iter().map(|run| *run.text).collect(),
            keys: &cache.keys,
            index_keys: &cache.index_keys,
            states: &cache.states,
        };
        let x = hidden(&pass, &self.graph, x, &placed)?;

        for wanted in wanted.chunks(rows_max) {
            let batch = Batch::new(
                ops,
                base,
                wanted.iter().map(|(_, run, _)| (1, &runs[*run].adapter.terms)),
            );
            let rows: Vec<u32> = wanted.iter().map(|(row, ..)| *row).collect();
            let normed = self.norm.decode(&batch, &ops.gather(&x, &rows)?)?;
            let mut places = wanted.iter().map(|(_, run, position)| (*run, *position));
            // Parts differ in width if an adapter has its own vocabulary.
            for logits in batch.linears_in_parts(&[self.head.0], &normed)?.iter().flatten() {
                self.finish_logits(logits)?;
                each(logits, &Vec::from_iter(places.by_ref().take(logits.dim(0)?)))?;
            }
        }
        let mut scores = Vec::new();
        for (number, (run, span)) in runs.iter().zip(&pass.spans).enumerate() {
            let is_due = run.logits == 0 && run.text.len() == run.length;
            let Some(weight) = run.adapter.score.as_ref().filter(|_| is_due) else { continue };
            let batch = Batch::new(ops, base, [(1, &run.adapter.terms)].into_iter());
            let normed = self.norm.decode(&batch, &ops.gather(&x, &[span.rows.end as u32 - 1])?)?;
            let product = |(a, b): (&f32, &f32)| f64::from(*a) * f64::from(*b);
            scores
                .push((number, view(&normed)?.iter().zip(weight).map(product).sum::<f64>() as f32));
        }
        Ok(scores)
    }
}
