//! Attention, with and without a mask, against the reference in f64 and finite differences.

use std::time::Duration;

use fleetune_basics::KV_BLOCK_TOKENS;

use super::{elements, gpus, random};
use crate::Result;
use crate::ops::{
    AttentionShape, Backend, Bf16Cpu, DecodeOps, DecodeReference, F32Cpu, PagedShape, PagedSpan,
    Span,
};
use crate::selftest::{self, Size};
use crate::tensor::{DType, Device, Tensor};

/// Query heads, key heads and their width: Gemma 4, Qwen3.5 and Qwen4, gpt-oss, and tiny models.
const HEADS: [[usize; 3]; 9] = [
    [8, 1, 512],
    [32, 2, 512],
    [16, 2, 256],
    [16, 4, 256],
    [64, 8, 64],
    [4, 2, 8],
    [4, 1, 12],
    [3, 3, 20],
    [4, 2, 32],
];

/// Two examples, of `lengths` tokens.
struct Problem {
    heads: [usize; 3],
    lengths: [usize; 2],
    /// `q`, `k`, `v` and the gradient of the output.
    inputs: [Tensor; 4],
    mask: Option<Tensor>,
}

impl Problem {
    fn new(heads: [usize; 3], lengths: [usize; 2]) -> Self {
        let ([q, kv, size], rows) = (heads, lengths[0] + lengths[1]);
        let inputs =
            [(q, 1), (kv, 2), (kv, 3), (q, 4)].map(|(n, seed)| random([rows, n * size], 64, seed));
        Self { heads, lengths, inputs, mask: None }
    }

    /// Returns the problem with a mask that hides whole tiles of keys, first ones too, and single keys.
    fn masked(heads: [usize; 3], lengths: [usize; 2]) -> Self {
        let words = lengths[0].max(lengths[1]).div_ceil(32);
        let mut bits = vec![0u32; (lengths[0] + lengths[1]) * words];
        for (at, row) in lengths.iter().flat_map(|length| 0..*length).zip(bits.chunks_mut(words)) {
            let first = if at % 3 == 0 { at.saturating_sub(2) } else { 0 };
            for key in (first..=at).filter(|key| *key == first || (key * key + at) % 5 < 2) {
                row[key / 32] |= 1 << (key % 32);
            }
        }
        let mask = Tensor::from_slice(&bits, (bits.len() / words, words), &Device::Cpu).unwrap();
        Self { mask: Some(mask), ..Self::new(heads, lengths) }
    }

    fn scale(&self) -> f64 {
        3.0 / (self.heads[2] as f64).sqrt()
    }

    /// Returns the output and the three gradients.
    fn train(&self, ops: &dyn Backend, inputs: &[Tensor; 4]) -> Result<[Tensor; 4]> {
        let ([heads, kv_heads, head_dim], [a, b]) = (self.heads, self.lengths);
        let there = |x: &Tensor| x.to_device(&ops.device()).unwrap();
        let [q, k, v, dout] = inputs.each_ref().map(|x| ops.as_activation(&there(x)).unwrap());
        let (spans, mask) =
            (&[Span::causal(0..a), Span::causal(a..a + b)], self.mask.as_ref().map(there));
        let (window, scale, soft_cap, mask) = (None, self.scale(), None, mask.as_ref());
        let shape =
            AttentionShape { heads, kv_heads, head_dim, spans, window, scale, soft_cap, mask };
        let (out, lse) = ops.attention(&q, &k, &v, &shape)?;
        let (dq, dk, dv) = ops.attention_backward(&dout, &q, &k, &v, &out, &lse, &shape)?;
        Ok([out, dq, dk, dv])
    }

    /// Returns the output from two passes, of which the second has the last token only.
    fn decode(&self, ops: &dyn DecodeOps, device: &Device) -> Result<Tensor> {
        let ([heads, kv_heads, head_dim], [a, b]) = (self.heads, self.lengths);
        let each = a.max(b).div_ceil(KV_BLOCK_TOKENS);
        let blocks: Vec<u32> = (0..2 * each as u32).rev().collect();
        let cache = ops.kv_blocks(blocks.len(), kv_heads, head_dim)?;
        let pass = |from: usize, rows: usize, spans: &[PagedSpan<'_>]| {
            let part = |x: &Tensor| x.narrow(0, from, rows).unwrap().to_device(device).unwrap();
            let ([q, k, v, _], mask) =
                (self.inputs.each_ref().map(part), self.mask.as_ref().map(part));
            let (window, scale, soft_cap, sinks, mask) =
                (None, self.scale(), None, None, mask.as_ref());
            let shape = PagedShape {
                heads,
                kv_heads,
                head_dim,
                spans,
                window,
                scale,
                soft_cap,
                sinks,
                mask,
            };
            ops.paged_attention([&q, &k, &v], &cache, &shape)
        };
        let prompts = [
            PagedSpan { rows: 0..a, position: 0, blocks: &blocks[..each] },
            PagedSpan { rows: a..a + b - 1, position: 0, blocks: &blocks[each..] },
        ];
        let last = [PagedSpan { rows: 0..1, position: b - 1, blocks: &blocks[each..] }];
        Tensor::cat(&[pass(0, a + b - 1, &prompts)?, pass(a + b - 1, 1, &last)?], 0)
    }

    fn check(&self, backends: &[&dyn Backend]) {
        let mut expected = self.train(&F32Cpu, &self.inputs).unwrap();
        expected[0] = self.decode(&DecodeReference, &Device::Cpu).unwrap();
        for ops in backends {
            let tolerance = if ops.activations() == DType::F32 { 1e-5 } else { 2e-2 };
            let decoded = self.decode(ops.decoding(), &ops.device()).unwrap();
            let found = self.train(*ops, &self.inputs).unwrap().into_iter().chain([decoded]);
            for (index, (found, expected)) in found.zip(expected.iter().cycle()).enumerate() {
                let (found, expected) = (elements(&found), elements(expected));
                let limit = tolerance * expected.iter().fold(0.0, |most, x| x.abs().max(most));
                let near = found.iter().zip(&expected).all(|(a, b)| (a - b).abs() <= limit);
                let (heads, device, dtype) = (self.heads, ops.device_name(), ops.activations());
                assert!(near, "result {index} of {heads:?} on {device} in {dtype:?}");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn heads_and_masks_match_the_reference_on_the_cpu() {
    let backends: [&dyn Backend; 2] = [&F32Cpu, &Bf16Cpu::default()];
    for heads in HEADS {
        Problem::new(heads, [3, 35]).check(&backends);
    }
    // Several tiles of keys, and two parts of queries.
    Problem::masked([4, 2, 12], [40, 1100]).check(&backends);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn heads_and_masks_match_the_reference_on_a_gpu() {
    let [f32, bf16] = gpus();
    // The kernels loop over heads, so two for each key head stand for more.
    for [heads, kv_heads, size] in [[2, 1, 512], [1, 1, 264]].into_iter().chain(HEADS[5..].to_vec())
    {
        Problem::new([heads, kv_heads, size], [3, 35]).check(&[&f32, &bf16]);
    }
    Problem::masked([2, 1, 256], [5, 70]).check(&[&bf16]);
    Problem::masked([2, 1, 8], [20, 270]).check(&[&f32]);
}

#[test]
fn gradients_with_a_mask_match_finite_differences() {
    let (problem, step) = (Problem::masked([4, 2, 8], [7, 40]), 1e-2);
    let dot = |a: &Tensor, b: &Tensor| -> f64 {
        elements(a).iter().zip(elements(b)).map(|(a, b)| a * b).sum()
    };
    let results = problem.train(&F32Cpu, &problem.inputs).unwrap();
    for (which, gradient) in results[1..].iter().enumerate() {
        let direction = random(gradient.dims2().unwrap().into(), 64, 5);
        let loss = |step: f64| {
            let mut inputs = problem.inputs.clone();
            inputs[which] = (&inputs[which] + (&direction * step).unwrap()).unwrap();
            dot(&problem.train(&F32Cpu, &inputs).unwrap()[0], &inputs[3])
        };
        let (found, expected) =
            (dot(gradient, &direction), (loss(step) - loss(-step)) / (2.0 * step));
        assert!(
            (found - expected).abs() < 2e-3 * expected.abs(),
            "{which}: {found}, expected {expected}"
        );
    }
}

#[test]
fn a_mask_with_too_few_keys_is_refused() {
    let mask = Some(Tensor::zeros((36, 1), DType::U32, &Device::Cpu).unwrap());
    let problem = Problem { mask, ..Problem::new([1, 1, 8], [34, 2]) };
    let trained = problem.train(&F32Cpu, &problem.inputs).unwrap_err();
    for error in [trained, problem.decode(F32Cpu.decoding(), &Device::Cpu).unwrap_err()] {
        assert!(error.to_string().contains("1 words a row for 34 keys"), "{error}");
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn norms_and_rotations_of_narrow_and_wide_heads_match_the_cpu() {
    let [f32, bf16] = gpus();
    for head_dim in [8, 12, 512] {
        let size =
            Size { tokens: 9, hidden: head_dim, heads: 2, kv_heads: 1, head_dim, ..Size::odd() };
        let cases = selftest::cases::all(&size).unwrap();
        for case in
            cases.iter().filter(|case| case.op.contains("norm") || case.op.starts_with("rotate"))
        {
            for ops in [&f32 as &dyn Backend, &bf16, &Bf16Cpu::default()] {
                let report = selftest::run_case(case, ops, Duration::ZERO).unwrap();
                assert!(report.passed(), "{report:?} with heads of {head_dim}");
            }
        }
    }
}
