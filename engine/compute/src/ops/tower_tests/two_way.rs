//! Attention up to a last key.

use std::ops::Range;

use super::{assert_near, assert_slope, dot, elements, random};
use crate::ops::two_way::TwoWayAttention;
use crate::ops::{
    AttentionShape, Backend, Bf16Cpu, DecodeOps, DecodeReference, F32Cpu, LastKeys, PagedShape,
    PagedSpan, Span,
};
use crate::tensor::{DType, Device, Tensor};

/// One image that covers each span, as in a tower.
const WHOLE: &[[usize; 2]] = &[[0, usize::MAX]];

fn shape_of(heads: [usize; 3], spans: &[Span], window: Option<usize>) -> AttentionShape<'_> {
    let [heads, kv_heads, head_dim] = heads;
    let scale = 3.0 / (head_dim as f64).sqrt();
    AttentionShape { heads, kv_heads, head_dim, spans, window, scale, soft_cap: None, mask: None }
}

fn paged_shape<'a>(shape: &AttentionShape<'a>, spans: &'a [PagedSpan<'a>]) -> PagedShape<'a> {
    let AttentionShape { heads, kv_heads, head_dim, window, scale, soft_cap, mask, .. } = *shape;
    PagedShape { heads, kv_heads, head_dim, spans, window, scale, soft_cap, sinks: None, mask }
}

/// Returns the last keys if each span has `images` from one position to before another.
fn last_keys(spans: &[Span], images: &[[usize; 2]]) -> Vec<u32> {
    let mut last = Vec::new();
    for span in spans {
        for position in span.key_offset()..span.keys() {
            let image = images.iter().find(|[from, to]| (*from..*to).contains(&position));
            last.push(image.map_or(position, |[_, to]| span.keys().min(*to) - 1) as u32);
        }
    }
    last
}

/// Returns `q`, `k`, `v` and the gradient of the output.
fn inputs(shape: &AttentionShape<'_>) -> [Tensor; 4] {
    let span = shape.spans.last().unwrap();
    let queries = [span.q.end, shape.heads * shape.head_dim];
    let keys = [span.k.end, shape.kv_heads * shape.head_dim];
    [random(queries, 64, 1), random(keys, 64, 2), random(keys, 64, 3), random(queries, 64, 4)]
}

/// Returns the output and the log-sum-exp.
fn reference([q, k, v]: [&[f64]; 3], shape: &AttentionShape<'_>, last: &[u32]) -> [Vec<f64>; 2] {
    let size = shape.head_dim;
    let mut out = vec![0f64; q.len()];
    let mut lse = Vec::new();
    for span in shape.spans {
        for (row, position) in span.q.clone().zip(span.key_offset()..) {
            let is_near = |key: usize| shape.window.is_none_or(|window| key + window > position);
            let keys = span.key_rows().enumerate().take(last[row] as usize + 1);
            let rows = Vec::from_iter(keys.filter(|(key, _)| is_near(*key)).map(|(_, row)| row));
            for head in 0..shape.heads {
                let query = (row * shape.heads + head) * size;
                let kv_head = head / (shape.heads / shape.kv_heads);
                let start = |row: usize| (row * shape.kv_heads + kv_head) * size;
                let score = |row: usize| dot(&q[query..][..size], &k[start(row)..]) * shape.scale;
                let weights = Vec::from_iter(rows.iter().map(|row| score(*row).exp()));
                let total: f64 = weights.iter().sum();
                for (row, weight) in rows.iter().zip(&weights) {
                    let pairs = out[query..][..size].iter_mut().zip(&v[start(*row)..]);
                    pairs.for_each(|(out, v)| *out += weight / total * v);
                }
                lse.push(total.ln());
            }
        }
    }
    [out, lse]
}

/// Returns the output, the log-sum-exp and the three gradients.
fn train(ops: &dyn Backend, shape: &AttentionShape<'_>, last: &[u32]) -> [Tensor; 5] {
    let [q, k, v, dout] = inputs(shape).map(|x| ops.as_activation(&x).unwrap());
    let attention = TwoWayAttention::new(ops, last.to_vec()).unwrap();
    let (out, lse) = attention.forward([&q, &k, &v], shape).unwrap();
    let [dq, dk, dv] = attention.backward(&dout, [&q, &k, &v], &out, &lse, shape).unwrap();
    [out, lse, dq, dk, dv]
}

fn check(shape: &AttentionShape<'_>, images: &[[usize; 2]]) {
    let last = last_keys(shape.spans, images);
    let [q, k, v, dout] = inputs(shape).map(|x| elements(&x));
    let qkv = [q.as_slice(), k.as_slice(), v.as_slice()];
    let [out, lse] = reference(qkv, shape, &last);
    let in_f32 = train(&F32Cpu, shape, &last);
    let in_bf16 = train(&Bf16Cpu::default(), shape, &last);
    for (found, dtype) in [(&in_f32, DType::F32), (&in_bf16, DType::BF16)] {
        assert_near(&found[0], dtype, &out);
        assert_near(&found[1], DType::F32, &lse);
    }
    for (which, (gradient, rounded)) in in_f32[2..].iter().zip(&in_bf16[2..]).enumerate() {
        assert_slope(gradient, qkv[which], &|moved| {
            let operands = [0, 1, 2].map(|at: usize| if at == which { moved } else { qkv[at] });
            dot(&reference(operands, shape, &last)[0], &dout)
        });
        assert_near(rounded, DType::BF16, &elements(gradient));
    }
}

#[test]
#[ignore = "slow"]
fn patches_see_their_whole_image() {
    let spans = [Span::causal(0..35), Span::causal(35..36), Span::causal(36..140)];
    for heads in [[3, 3, 12], [2, 2, 72], [4, 2, 64]] {
        check(&shape_of(heads, &spans, None), WHOLE);
    }
}

#[test]
#[ignore = "slow"]
fn images_in_text_work_with_windows_prefixes_and_earlier_keys() {
    let images = [[3, 20], [20, 27], [40, 110]];
    let shared = [Span::causal(0..130), Span { prefix: 0..30, ..Span::causal(130..215) }];
    let cached = [Span { q: 0..80, prefix: 0..0, k: 0..115 }];
    for spans in [&shared[..], &cached[..]] {
        for window in [None, Some(5), Some(24)] {
            check(&shape_of([4, 2, 12], spans, window), &images);
        }
    }
}

#[test]
#[ignore = "slow"]
fn an_image_may_cross_tiles_of_keys_and_parts_of_queries() {
    let spans = [Span::causal(0..1100)];
    check(&shape_of([1, 1, 12], &spans, None), WHOLE);
    check(&shape_of([2, 1, 12], &spans, Some(40)), &[[300, 800], [1000, 1060]]);
}

#[test]
fn own_keys_as_last_keys_give_the_bits_of_causal_attention() {
    let spans = [Span::causal(0..130), Span { prefix: 0..30, ..Span::causal(130..150) }];
    let shape = shape_of([4, 2, 12], &spans, Some(50));
    for ops in [&F32Cpu as &dyn Backend, &Bf16Cpu::default()] {
        let [q, k, v, dout] = inputs(&shape).map(|x| ops.as_activation(&x).unwrap());
        let (out, lse) = ops.attention(&q, &k, &v, &shape).unwrap();
        let (dq, dk, dv) = ops.attention_backward(&dout, &q, &k, &v, &out, &lse, &shape).unwrap();
        let found = train(ops, &shape, &last_keys(&spans, &[]));
        assert_eq!(found.each_ref().map(elements), [&out, &lse, &dq, &dk, &dv].map(elements));
    }
}

/// Two sequences in two passes, which end between images.
#[test]
fn paged_attention_equals_unpaged() {
    let spans = [Span::causal(0..50), Span::causal(50..120)];
    let last = last_keys(&spans, &[[3, 20], [29, 66]]);
    let blocks = Vec::from_iter((0..16u32).rev());
    for (heads, window) in [([4, 2, 12], None), ([4, 2, 12], Some(5)), ([2, 2, 72], Some(20))] {
        let shape = shape_of(heads, &spans, window);
        let [q, k, v, _] = inputs(&shape);
        let [unpaged, ..] = train(&F32Cpu, &shape, &last);
        let cache = F32Cpu.decoding().kv_blocks(16, heads[1], heads[2]).unwrap();
        let plain_cache = DecodeReference.kv_blocks(16, heads[1], heads[2]).unwrap();
        for (position, [a, b]) in [(0, [0..24usize, 50..74]), (24, [24..50, 74..120])] {
            let pick = |all: &Tensor| {
                let part = |rows: &Range<usize>| all.narrow(0, rows.start, rows.len()).unwrap();
                Tensor::cat(&[part(&a), part(&b)], 0).unwrap()
            };
            let paged = [
                PagedSpan { rows: 0..a.len(), position, blocks: &blocks[..8] },
                PagedSpan { rows: a.len()..a.len() + b.len(), position, blocks: &blocks[8..] },
            ];
            let paged = paged_shape(&shape, &paged);
            let last = [&last[a.clone()], &last[b.clone()]].concat();
            let qkv = [pick(&q), pick(&k), pick(&v)];
            let expected = elements(&pick(&unpaged));
            let attention = TwoWayAttention::new(&Bf16Cpu::default(), last.clone()).unwrap();
            let found = attention.paged(qkv.each_ref(), &cache, &paged).unwrap();
            assert_near(&found, DType::F32, &expected);
            let last = LastKeys::new(last);
            let plain = DecodeReference::paged_attention_until(
                qkv.each_ref(),
                &plain_cache,
                &paged,
                Some(&last),
            );
            assert_near(&plain.unwrap(), DType::F32, &expected);
        }
    }
}

#[test]
fn a_mask_may_leave_only_a_later_key() {
    let spans = [Span::causal(0..40)];
    let bits = [0u32, 1 << 7].repeat(40);
    let mask = Tensor::from_slice(&bits, (40, 2), &Device::Cpu).unwrap();
    let shape = AttentionShape { mask: Some(&mask), ..shape_of([1, 1, 12], &spans, None) };
    let [q, k, v, _] = inputs(&shape);
    let expected = elements(&v)[39 * 12..].repeat(40);
    for ops in [&F32Cpu as &dyn Backend, &Bf16Cpu::default()] {
        assert_near(&train(ops, &shape, &[39; 40])[0], ops.activations(), &expected);
    }
    let paged = [PagedSpan { rows: 0..40, position: 0, blocks: &[2, 0, 1] }];
    let cache = F32Cpu.decoding().kv_blocks(3, 1, 12).unwrap();
    let attention = TwoWayAttention::new(&F32Cpu, vec![39; 40]).unwrap();
    let found = attention.paged([&q, &k, &v], &cache, &paged_shape(&shape, &paged)).unwrap();
    assert_near(&found, DType::F32, &expected);
}

#[test]
fn last_keys_that_do_not_fit_the_spans_are_refused() {
    let spans = [Span::causal(0..3)];
    let shape = shape_of([1, 1, 12], &spans, None);
    let [q, k, v, dout] = inputs(&shape);
    let paged = [PagedSpan { rows: 0..3, position: 0, blocks: &[0] }];
    let cache = F32Cpu.decoding().kv_blocks(1, 1, 12).unwrap();
    for (last, text) in [
        (vec![2, 2], "2 last keys for 3 queries"),
        (vec![0, 0, 2], "last key 0 of row 1, expected within 1..3"),
        (vec![2, 1, 2], "last key 1 of row 1, expected within 2..3"),
        (vec![2, 2, 3], "last key 3 of row 2, expected within 2..3"),
    ] {
        let attention = TwoWayAttention::new(&F32Cpu, last).unwrap();
        for error in [
            attention.forward([&q, &k, &v], &shape).err(),
            attention.backward(&dout, [&q, &k, &v], &q, &q, &shape).err(),
            attention.paged([&q, &k, &v], &cache, &paged_shape(&shape, &paged)).err(),
        ] {
            let error = error.unwrap().to_string();
            assert!(error.contains(text), "{error}");
        }
    }
}
