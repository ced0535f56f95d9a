//! The choice of keys for indexed attention.

use super::super::case::{Case, Work};
use super::super::random::TensorRng;
use super::EXACT;
use crate::Result;
use crate::ops::mask::allows;
use crate::ops::{IndexShape, PagedSpan};
use crate::tensor::slices::tensor;
use crate::tensor::{Device, Tensor};

/// Returns a mask whose rows have about half of `keys` keys, and always the first.
pub(super) fn random_mask(rows: usize, keys: usize) -> Result<Tensor> {
    let words = keys.div_ceil(32);
    let draws = TensorRng::default().ids(rows * words, 1 << 24);
    let word =
        |(i, draw): (usize, &u32)| draw.wrapping_mul(257) | u32::from(i.is_multiple_of(words));
    let bits: Vec<u32> = draws.iter().enumerate().map(word).collect();
    Tensor::from_vec(bits, (rows, words), &Device::Cpu)
}

/// Returns the case of a prompt, and then of two more tokens beside the first of another sequence.
/// Small integers make every score exact, also in bf16.
pub(super) fn case() -> Result<Case> {
    let (heads, head_dim, prompt) = (5, 8, 15);
    let mut elements = TensorRng::default();
    let mut integers = |width: usize| {
        let draws = elements.ids((prompt + 3) * width, 9);
        tensor(draws.iter().map(|draw| *draw as f32 - 4.0).collect(), &[prompt + 3, width])
    };
    let inputs = vec![integers(heads * head_dim)?, integers(head_dim)?];
    let work = Work::Flops(prompt * prompt * heads * head_dim / 4);
    Ok(Case::new("indexer", EXACT, work, inputs, move |ops, t| {
        let (ops, mut results) = (ops.decoding(), Vec::new());
        let cache = ops.index_blocks(3, head_dim)?;
        let first = [PagedSpan { rows: 0..prompt, position: 0, blocks: &[2] }];
        let second = [
            PagedSpan { rows: 0..2, position: prompt, blocks: &[2, 1] },
            PagedSpan { rows: 2..3, position: 0, blocks: &[0] },
        ];
        for (from, rows, spans) in [(0, prompt, &first[..]), (prompt, 3, &second[..])] {
            let shape = IndexShape { heads, head_dim, group_tokens: 4, groups_max: 2, spans };
            let pooled = ops.pool_keys(&t[1].narrow(0, from, rows)?, &cache, &shape)?;
            if let Some(mask) =
                ops.select_keys(&t[0].narrow(0, from, rows)?, &pooled, &cache, &shape)?
            {
                let words: Vec<u32> = mask.flatten_all()?.to_vec1()?;
                let bits = (0..32 * words.len()).map(|key| f32::from(allows(&words, key)));
                results.push(tensor(bits.collect(), &[32 * words.len()])?);
            }
            results.push(pooled);
        }
        Ok(results)
    }))
}
