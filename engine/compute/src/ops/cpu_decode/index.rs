//! The choice of keys for indexed attention. A task scores and ranks the groups of one row.

use std::cmp::Reverse;

use fleetune_basics::KV_BLOCK_TOKENS;

use super::CpuDecode;
use crate::Result;
use crate::ops::index::write_keys;
use crate::ops::mask::WORD_KEYS;
use crate::ops::reduce::dot;
use crate::ops::{IndexOps, IndexShape, PagedSpan};
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{allocate_with, tensor, view};
use crate::tensor::{DType, Device, Tensor};

simd_dispatch! {
    /// Returns `Σ max(q · key, 0)` over the heads of `q`.
    fn score(q: &[f32], key: &[f32]) -> f32 {
        let mut sum = 0.0;
        for head in q.chunks_exact(key.len()) {
            sum += dot(head, key).max(0.0);
        }
        sum
    }
}

/// Sets the bits of the keys that the query `q` at `position` attends to.
fn select(
    bits: &mut [u32],
    q: &[f32],
    cache: &[f32],
    (span, position): (&PagedSpan<'_>, usize),
    shape: &IndexShape<'_>,
) {
    let (size, group) = (shape.head_dim, shape.group_tokens);
    let mut set = |key: usize| bits[key / WORD_KEYS] |= 1 << (key % WORD_KEYS);
    if !shape.chooses(position + 1) {
        return (0..=position).for_each(set);
    }
    let complete = (position + 1) / group;
    // Numbers that are not negative have the order of their bits.
    let rank = |first: usize| {
        let key = &cache[span.slot(first + group - 1) * size..][..size];
        (Reverse(score(q, key).to_bits()), first)
    };
    let mut ranked: Vec<_> = (0..complete * group).step_by(group).map(rank).collect();
    for (_, first) in ranked.select_nth_unstable(shape.groups_max).0 {
        (*first..*first + group).for_each(&mut set);
    }
    (complete * group..=position).for_each(set);
}

impl IndexOps for CpuDecode {
    fn index_blocks(&self, blocks: usize, head_dim: usize) -> Result<Tensor> {
        let size = KV_BLOCK_TOKENS * head_dim;
        // The system provides a page when it is first written.
        tensor(allocate_with::<f32, ()>(blocks * size, |_| ()).0, &[blocks, size])
    }

    fn pool_keys(&self, k: &Tensor, cache: &Tensor, shape: &IndexShape<'_>) -> Result<Tensor> {
        shape.check(None, k, cache, DType::F32)?;
        write_keys(k, cache, shape, |_| true)?;
        let (cache, size, group) = (view(cache)?, shape.head_dim, shape.group_tokens);
        let mut means = vec![0.0; k.elem_count()];
        let rows = shape.rows().zip(means.chunks_exact_mut(size));
        for ((span, last), mean) in rows.filter(|((_, position), _)| shape.ends_group(*position)) {
            for position in last + 1 - group..=last {
                let key = &cache[span.slot(position) * size..][..size];
                mean.iter_mut().zip(key).for_each(|(sum, key)| *sum += key);
            }
            mean.iter_mut().for_each(|sum| *sum /= group as f32);
        }
        tensor::<f32>(means, k.dims())
    }

    fn select_keys(
        &self,
        q: &Tensor,
        pooled: &Tensor,
        cache: &Tensor,
        shape: &IndexShape<'_>,
    ) -> Result<Option<Tensor>> {
        shape.check(Some(q), pooled, cache, DType::F32)?;
        write_keys(pooled, cache, shape, |position| shape.ends_group(position))?;
        let Some(words) = shape.mask_words() else { return Ok(None) };
        let (width, q, cache) = (q.dim(1)?, view(q)?, view(cache)?);
        let (q, cache, rows) = (&*q, &*cache, shape.rows().collect::<Vec<_>>());
        let mut mask = vec![0u32; rows.len() * words];
        self.team.chunks(&mut mask, words, |at, bits| {
            select(bits, &q[at / words * width..][..width], cache, rows[at / words], shape);
        });
        Tensor::from_vec(mask, (rows.len(), words), &Device::Cpu).map(Some)
    }
}
