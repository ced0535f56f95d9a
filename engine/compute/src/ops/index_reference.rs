//! The operations of an indexer as plain loops in f64, which the kernels of all devices are compared
//! with.

use fleetune_basics::KV_BLOCK_TOKENS;

use super::index::write_keys;
use super::mask::WORD_KEYS;
use super::{DecodeReference, IndexOps, IndexShape};
use crate::Result;
use crate::tensor::slices::{tensor, view};
use crate::tensor::{DType, Device, Tensor};

impl IndexOps for DecodeReference {
    fn index_blocks(&self, blocks: usize, head_dim: usize) -> Result<Tensor> {
        Tensor::zeros((blocks, KV_BLOCK_TOKENS * head_dim), DType::F32, &Device::Cpu)
    }

    fn pool_keys(&self, k: &Tensor, cache: &Tensor, shape: &IndexShape<'_>) -> Result<Tensor> {
        write_keys(k, cache, shape, |_| true)?;
        let (cache, size, group) = (view(cache)?, shape.head_dim, shape.group_tokens);
        let mut means = Vec::new();
        for (span, position) in shape.rows() {
            let tokens = if shape.ends_group(position) { group } else { 0 };
            let element =
                |back: usize, i: usize| f64::from(cache[span.slot(position - back) * size + i]);
            let sum = |i: usize| (0..tokens).map(|back| element(back, i)).sum::<f64>();
            means.extend((0..size).map(|i| (sum(i) / group as f64) as f32));
        }
        tensor(means, k.dims())
    }

    fn select_keys(
        &self,
        q: &Tensor,
        pooled: &Tensor,
        cache: &Tensor,
        shape: &IndexShape<'_>,
    ) -> Result<Option<Tensor>> {
        write_keys(pooled, cache, shape, |position| shape.ends_group(position))?;
        let Some(words) = shape.mask_words() else { return Ok(None) };
        let (rows, size, group) = (q.dim(0)?, shape.head_dim, shape.group_tokens);
        let (q, cache, mut mask) = (view(q)?, view(cache)?, vec![0u32; rows * words]);
        for (row, (span, position)) in shape.rows().enumerate() {
            let score = |index: usize| -> f64 {
                let key = &cache[span.slot((index + 1) * group - 1) * size..][..size];
                let dot = |q: &[f32]| -> f64 {
                    q.iter().zip(key).map(|(q, k)| f64::from(*q) * f64::from(*k)).sum()
                };
                let heads = q.chunks(size).skip(row * shape.heads).take(shape.heads);
                heads.map(|q| dot(q).max(0.0).abs()).sum()
            };
            let complete = (position + 1) / group;
            let mut ranked: Vec<_> = (0..complete).map(|index| (score(index), index)).collect();
            ranked.sort_by(|a, b| b.0.total_cmp(&a.0));
            let best = ranked.iter().take(shape.groups_max);
            let chosen = best.flat_map(|(_, index)| index * group..(index + 1) * group);
            for key in chosen.chain(complete * group..=position) {
                mask[row * words + key / WORD_KEYS] |= 1 << (key % WORD_KEYS);
            }
        }
        Tensor::from_vec(mask, (rows, words), &Device::Cpu).map(Some)
    }
}
