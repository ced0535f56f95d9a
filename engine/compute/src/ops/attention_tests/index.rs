//! The indexer against its reference. Inputs have few values, so scores are exact and often equal.

use fleetune_basics::KV_BLOCK_TOKENS;

use super::{elements, gpus, random};
use crate::ops::mask::allows;
use crate::ops::{Backend, DecodeReference, F32Cpu, IndexOps, IndexShape, PagedSpan};
use crate::tensor::slices::tensor;
use crate::tensor::{Device, Tensor};

const QWEN4: IndexShape<'static> =
    IndexShape { heads: 4, head_dim: 256, group_tokens: 4, groups_max: 5, spans: &[] };
const ODD: IndexShape<'static> =
    IndexShape { heads: 6, head_dim: 3, group_tokens: 3, groups_max: 2, spans: &[] };

/// Returns the mean keys and the chosen keys of each token of a sequence that arrives in chunks, each
/// behind the first token of another sequence.
fn choose(
    (ops, device): (&dyn IndexOps, &Device),
    shape: &IndexShape<'_>,
    [q, k]: &[Tensor; 2],
    chunk: usize,
) -> (Vec<f64>, Vec<Vec<usize>>) {
    let tokens = q.dim(0).unwrap();
    let blocks: Vec<u32> = (1..=tokens.div_ceil(KV_BLOCK_TOKENS) as u32).rev().collect();
    let cache = ops.index_blocks(blocks.len() + 1, shape.head_dim).unwrap();
    let (mut means, mut chosen) = (Vec::new(), Vec::new());
    for position in (0..tokens).step_by(chunk) {
        let count = chunk.min(tokens - position);
        let [q, k] = [q, k].map(|all| {
            let rows = [all.narrow(0, 0, 1).unwrap(), all.narrow(0, position, count).unwrap()];
            Tensor::cat(&rows, 0).unwrap().to_device(device).unwrap()
        });
        let spans = &[
            PagedSpan { rows: 0..1, position: 0, blocks: &[0] },
            PagedSpan { rows: 1..count + 1, position, blocks: &blocks },
        ];
        let shape = IndexShape { spans, ..*shape };
        means.extend(&elements(&ops.pool_keys(&k, &cache, &shape).unwrap())[shape.head_dim..]);
        // The key of a group's last token stands for the normed and rotated mean.
        let mask = ops.select_keys(&q, &k, &cache, &shape).unwrap();
        assert_eq!(mask.is_some(), shape.chooses(position + count));
        for row in 1..=count {
            let bits = |mask: &Tensor| mask.narrow(0, row, 1)?.flatten_all()?.to_vec1::<u32>();
            chosen.push(match mask.as_ref().map(|mask| bits(mask).unwrap()) {
                Some(bits) => (0..32 * bits.len()).filter(|key| allows(&bits, *key)).collect(),
                None => (0..position + row).collect(),
            });
        }
    }
    (means, chosen)
}

fn check(ops: &dyn Backend, shape: &IndexShape<'_>, tokens: usize, chunks: &[usize]) {
    let inputs =
        [(shape.heads, 1), (1, 2)].map(|(n, seed)| random([tokens, n * shape.head_dim], 2, seed));
    let expected = choose((&DecodeReference, &Device::Cpu), shape, &inputs, tokens);
    for chunk in chunks {
        let found = choose((ops.decoding(), &ops.device()), shape, &inputs, *chunk);
        assert!(found == expected, "{shape:?} in chunks of {chunk}, {:?}", ops.activations());
    }
}

#[test]
fn a_query_keeps_the_best_groups_and_the_unfinished_one() {
    let shape = IndexShape { heads: 2, head_dim: 1, group_tokens: 2, groups_max: 1, spans: &[] };
    let q = tensor([1f32, -1.0].repeat(7), &[7, 2]).unwrap();
    let k = tensor(vec![9f32, 1.0, 9.0, -2.0, 9.0, 2.0, 9.0], &[7, 1]).unwrap();
    let (means, chosen) = choose((&DecodeReference, &Device::Cpu), &shape, &[q, k], 3);
    assert_eq!(means, [0.0, 5.0, 0.0, 3.5, 0.0, 5.5, 0.0]);
    let expected: [&[usize]; 7] =
        [&[0], &[0, 1], &[0, 1, 2], &[2, 3], &[2, 3, 4], &[2, 3], &[2, 3, 6]];
    assert_eq!(chosen, expected);
}

#[test]
fn the_cpu_chooses_as_the_reference_in_any_chunks() {
    for shape in [QWEN4, ODD] {
        check(&F32Cpu, &shape, 70, &[1, 7, 70]);
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_gpu_chooses_as_the_reference_in_any_chunks() {
    let [f32, bf16] = gpus();
    check(&bf16, &QWEN4, 37, &[7]);
    check(&f32, &ODD, 37, &[1, 37]);
}

#[test]
fn missing_blocks_and_wrong_widths_are_refused() {
    let ops = F32Cpu.decoding();
    let (cache, k) = (ops.index_blocks(2, 3).unwrap(), random([2, 3], 2, 1));
    let pool = |position, blocks, k| {
        let spans = &[PagedSpan { rows: 0..2, position, blocks }];
        ops.pool_keys(k, &cache, &IndexShape { spans, ..ODD }).is_ok()
    };
    assert!(pool(0, &[1], &k));
    assert!(!pool(0, &[2], &k) && !pool(15, &[1], &k) && !pool(0, &[1], &cache));
}
