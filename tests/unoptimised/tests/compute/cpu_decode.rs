//! The CPU kernels of decoding: close to the reference, and equal bit for bit however rows are batched.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use candle_core::quantized::GgmlDType::{
    self, F16, Q2K, Q3K, Q4_0, Q4_1, Q4K, Q5_0, Q5_1, Q5K, Q6K, Q8_0,
};
use fleetune_basics::{Activation, KV_BLOCK_TOKENS};
use fleetune_compute::ops::{
    Backend, BatchedLinear, Bf16Cpu, CpuDecode, DecodeOps, DecodeReference, F32Cpu, KvBlocks,
    LinearTerms, PagedShape, PagedSpan,
};
use fleetune_compute::quant::{
    Bf16, Bf16Tensor, FourBit, FourBitKind, GgufBlocks, Int8, QuantizedMatrix, QuantizedStorage,
    Weight,
};
use fleetune_compute::tensor::slices::{edit, tensor, view};
use fleetune_compute::tensor::{DType, Tensor};
use fleetune_compute::{EngineError, Result};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

const BLOCK_FORMATS: [GgmlDType; 10] = [Q4_0, Q4_1, Q5_0, Q5_1, Q8_0, Q2K, Q3K, Q4K, Q5K, Q6K];

fn random(dims: &[usize], seed: u64) -> Tensor {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let values = (0..dims.iter().product()).map(|_| rng.next_u32() as i32 as f32 / 2f32.powi(31));
    tensor(values.collect(), dims).unwrap()
}

fn bits(tensor: &Tensor) -> Vec<u32> {
    view(tensor).unwrap().iter().map(|value| value.to_bits()).collect()
}

fn rows_of(tensor: &Tensor, rows: &Range<usize>) -> Tensor {
    tensor.narrow(0, rows.start, rows.len()).unwrap()
}

/// Asserts that no difference is larger than `tolerance` times the largest expected value.
#[track_caller]
fn assert_close(found: &Tensor, expected: &Tensor, tolerance: f32, case: &str) {
    assert_eq!(found.dims(), expected.dims(), "{case}");
    let (found, expected) = (view(found).unwrap(), view(expected).unwrap());
    let most = expected.iter().fold(0.0, |most, value| value.abs().max(most));
    for (at, (found, expected)) in found.iter().zip(expected.iter()).enumerate() {
        let close = (found - expected).abs() <= tolerance * most;
        assert!(close, "{case}, element {at}: {found}, expected {expected}");
    }
}

fn stored(storage: impl QuantizedStorage + 'static, width: usize) -> Weight {
    Weight::Quantized(QuantizedMatrix::new(Arc::new(storage), width))
}

/// Returns blocks whose codes and small scales are `byte()`, with factors near 0.01.
fn blocks(kind: GgmlDType, [outs, width]: [usize; 2], mut byte: impl FnMut() -> u8) -> Weight {
    let count = outs * width / kind.block_size() * kind.type_size();
    let mut bytes: Vec<u8> = (0..count).map(|_| byte()).collect();
    let factors: &[usize] = match kind {
        Q2K => &[80, 82],
        Q3K => &[108],
        Q6K => &[208],
        Q4_1 | Q5_1 | Q4K | Q5K => &[0, 2],
        _ => &[0],
    };
    for block in bytes.chunks_exact_mut(kind.type_size()) {
        factors.iter().for_each(|at| block[at + 1] = block[at + 1] & 0x83 | 0x20);
    }
    stored(GgufBlocks::from_bytes(kind, &bytes, outs, width).unwrap(), width)
}

fn random_blocks(kind: GgmlDType, dims: [usize; 2]) -> Weight {
    let mut rng = ChaCha8Rng::seed_from_u64(7);
    blocks(kind, dims, || rng.next_u32() as u8)
}

fn repacked(weight: &Weight) -> Weight {
    F32Cpu.decoding().repack(weight.clone()).unwrap()
}

/// Returns a weight in each format that allows any width.
fn plain_weights(dims @ [_, width]: [usize; 2]) -> Vec<Weight> {
    let dense = random(&dims, 1);
    let values = view(&dense).unwrap().to_vec();
    vec![
        stored(Bf16::encode(&values), width),
        stored(Bf16Tensor(dense.to_dtype(DType::BF16).unwrap()), width),
        stored(FourBit::encode(&values, FourBitKind::Nf4, true), width),
        stored(FourBit::encode(&values, FourBitKind::Fp4, false), width),
        stored(Int8::encode(&values, width), width),
        repacked(&random_blocks(F16, dims)),
        Weight::F32(dense),
    ]
}

fn product(ops: &dyn DecodeOps, x: &Tensor, weight: &Weight) -> Result<Tensor> {
    Ok(ops.linears(x, &[BatchedLinear { weight, bias: None, adapters: Vec::new() }])?.remove(0))
}

/// Returns the terms of LoRA, DoRA with a bias, and IA³ on inputs and on outputs.
fn adapters([outs, width]: [usize; 2]) -> [LinearTerms; 4] {
    let low_rank = |rank| Some([random(&[rank, width], 2), random(&[rank, outs], 3)]);
    let [output_scale, bias] = [4, 5].map(|seed| Some(random(&[outs], seed)));
    [
        LinearTerms { low_rank: low_rank(19), ..LinearTerms::default() },
        LinearTerms { output_scale: output_scale.clone(), ..LinearTerms::default() },
        LinearTerms { input_scale: Some(random(&[width], 6)), ..LinearTerms::default() },
        LinearTerms { low_rank: low_rank(1), input_scale: None, output_scale, bias },
    ]
}

/// Rows of a batch, and those that have one of [`adapters`]. The last run spans two tiles.
const BATCH: usize = 70;
const RUNS: [Range<usize>; 4] = [1..15, 15..16, 18..23, 60..68];

/// Computes the layers of `weights`, with a bias and [`adapters`], for some rows of one batch.
fn adapted(ops: &dyn DecodeOps, weights: &[Weight], rows: &Range<usize>) -> Vec<Tensor> {
    let dims = [weights[0].dims()[0], weights[0].dims()[1]];
    let (terms, bias) = (adapters(dims), random(&dims[..1], 8));
    let within = |row: usize| row.clamp(rows.start, rows.end) - rows.start;
    let runs = RUNS.iter().map(|run| within(run.start)..within(run.end));
    let adapters: Vec<_> = runs.zip(&terms).filter(|(run, _)| !run.is_empty()).collect();
    let layer = |weight| BatchedLinear { weight, bias: Some(&bias), adapters: adapters.clone() };
    let x = rows_of(&random(&[BATCH, dims[1]], 9), rows);
    ops.linears(&x, &weights.iter().map(layer).collect::<Vec<_>>()).unwrap()
}

#[test]
fn repacked_blocks_dequantize_to_the_same_bits() {
    for kind in BLOCK_FORMATS {
        let weight = random_blocks(kind, [37, 512]);
        let Weight::Quantized(panels) = repacked(&weight) else { panic!("{kind:?} became f32") };
        assert!(panels.storage().as_panels().is_some(), "{kind:?}");
        // Three panels, and up to a cache line between sections.
        let file_bytes = 48 * 512 / kind.block_size() * kind.type_size();
        assert!(panels.bytes() <= file_bytes * 104 / 100 + 9 * 64, "{kind:?}");
        let panels = Weight::Quantized(panels);
        assert_eq!(bits(&panels.to_f32().unwrap()), bits(&weight.to_f32().unwrap()), "{kind:?}");
        let gather = |weight| bits(&F32Cpu.embedding(weight, &[36, 0, 17]).unwrap());
        assert_eq!(gather(&panels), gather(&weight), "{kind:?}");
    }
}

#[test]
fn four_bit_codes_dequantize_in_whole_blocks_as_one_by_one() {
    let values = random(&[5 * FourBit::BLOCK + 9], 1);
    for (kind, double) in [(FourBitKind::Nf4, true), (FourBitKind::Fp4, false)] {
        let codes = FourBit::encode(&view(&values).unwrap(), kind, double);
        let mut whole = vec![0.0; codes.count() - FourBit::BLOCK];
        codes.dequantize_into(FourBit::BLOCK, &mut whole).unwrap();
        for (at, found) in (FourBit::BLOCK..).zip(whole) {
            let mut one = [0.0];
            codes.dequantize_into(at, &mut one).unwrap();
            assert_eq!(found.to_bits(), one[0].to_bits(), "{kind:?}, element {at}");
        }
    }
}

#[test]
fn integer_products_are_exact_for_inputs_of_8_bits_even_with_extreme_codes() {
    let dims = [19, 512];
    let x = random(&[4, 512], 1);
    let rounded = |(at, x): (usize, &mut f32)| {
        *x = match (at / 512, at % 32) {
            (0, _) | (2.., 5) => 127.0,
            (1, _) => -127.0,
            _ => (*x * 127.0).round(),
        };
    };
    edit(&x, |x| x.iter_mut().enumerate().for_each(rounded)).unwrap();
    let sets = CpuDecode::for_each_instruction_set(1);
    for kind in BLOCK_FORMATS {
        let extremes = [0, 0x7f, 0x80, 0xff].map(|byte| blocks(kind, dims, || byte));
        for weight in extremes.iter().chain([&random_blocks(kind, dims)]) {
            let expected = product(&DecodeReference, &x, weight).unwrap();
            for ops in &sets {
                let found = product(ops, &x, &repacked(weight)).unwrap();
                assert_close(&found, &expected, 1e-5, &format!("{kind:?} {ops:?}"));
            }
        }
    }
}

#[test]
fn layers_with_adapters_match_the_reference() {
    let blocks = BLOCK_FORMATS.map(|kind| random_blocks(kind, [18, 256]));
    let mut cases = vec![(blocks.each_ref().map(repacked).to_vec(), 1e-2), (blocks.to_vec(), 1e-5)];
    cases.extend([[1, 1], [5, 7], [35, 77]].map(|dims| (plain_weights(dims), 1e-5)));
    for (weights, tolerance) in cases {
        let expected = adapted(&DecodeReference, &weights, &(0..BATCH));
        let found = adapted(F32Cpu.decoding(), &weights, &(0..BATCH));
        for (layer, (found, expected)) in found.iter().zip(&expected).enumerate() {
            assert_close(found, expected, tolerance, &format!("{layer} {:?}", found.dims()));
        }
    }
}

#[test]
fn a_row_has_the_same_bits_in_any_batch_on_any_threads_and_instructions() {
    let panels = BLOCK_FORMATS.map(|kind| repacked(&random_blocks(kind, [275, 256])));
    for weights in [panels.to_vec(), plain_weights([275, 133])] {
        let whole = adapted(F32Cpu.decoding(), &weights, &(0..BATCH));
        for ops in [1, 3].into_iter().flat_map(CpuDecode::for_each_instruction_set) {
            for rows in [0..1, 14..15, 20..21, 65..66, 13..21, 62..64, 3..BATCH] {
                for (layer, found) in adapted(&ops, &weights, &rows).iter().enumerate() {
                    let equal = bits(found) == bits(&rows_of(&whole[layer], &rows));
                    assert!(equal, "layer {layer}, rows {rows:?}, {}", ops.instruction_set());
                }
            }
        }
    }
}

#[test]
fn a_lone_row_has_the_bits_of_a_batch_over_several_blocks() {
    let sets = CpuDecode::for_each_instruction_set(1);
    for kind in BLOCK_FORMATS {
        // A lone row takes eight groups of 32 at a time, so the small blocks leave three over.
        let width = 512 + 3 * kind.block_size();
        let (weight, x) = (repacked(&random_blocks(kind, [19, width])), random(&[2, width], 1));
        let expected = rows_of(&product(F32Cpu.decoding(), &x, &weight).unwrap(), &(1..2));
        for ops in &sets {
            let found = product(ops, &rows_of(&x, &(1..2)), &weight).unwrap();
            assert_eq!(bits(&found), bits(&expected), "{kind:?}, {}", ops.instruction_set());
        }
    }
}

#[test]
fn both_backends_use_the_fastest_instructions() {
    let fastest = CpuDecode::for_each_instruction_set(1)[0].instruction_set();
    for chosen in
        [format!("{:?}", F32Cpu.decoding()), format!("{:?}", Bf16Cpu::default().decoding())]
    {
        assert!(chosen.contains(fastest), "{chosen}, expected {fastest}");
    }
}

#[test]
fn inputs_that_are_not_finite_spoil_their_own_row_only() {
    let weight = repacked(&random_blocks(Q5_0, [16, 64]));
    let mut x = vec![0.0; 4 * 64];
    (x[3], x[64 + 40], x[128]) = (f32::NAN, f32::INFINITY, 1e-42);
    let y = product(F32Cpu.decoding(), &tensor(x, &[4, 64]).unwrap(), &weight).unwrap();
    let y = view(&y).unwrap();
    assert!(y[..32].iter().all(|y| !y.is_finite()) && y[32..].iter().all(|y| *y == 0.0));
}

#[test]
fn norms_and_activations_match_those_of_training() {
    let ops = F32Cpu.decoding();
    let (x, up, weight) = (random(&[70, 333], 1), random(&[70, 333], 2), random(&[333], 3));
    let expected = DecodeReference.norm_rows(&x, &weight, 1e-5).unwrap();
    assert_eq!(bits(&ops.norm_rows(&x, &weight, 1e-5).unwrap()), bits(&expected));
    for activation in [Activation::Silu, Activation::GeluTanh] {
        let expected = DecodeReference.gated_rows(activation, &x, &up).unwrap();
        assert_eq!(bits(&ops.gated_rows(activation, &x, &up).unwrap()), bits(&expected));
    }
}

/// Tokens of the sequence in the tests of attention.
const TOKENS: usize = 53;

fn stale_cache(ops: &dyn DecodeOps, shape: &PagedShape<'_>) -> KvBlocks {
    let cache = ops.kv_blocks(9, shape.kv_heads, shape.head_dim).unwrap();
    for blocks in [&cache.keys, &cache.values] {
        edit(blocks, |all| all.fill(f32::NAN)).unwrap();
    }
    cache
}

/// Attends over one sequence in chunks, each in a pass behind a token of another sequence.
fn attend(ops: &dyn DecodeOps, shape: &PagedShape<'_>, chunk: usize, blocks: [u32; 4]) -> Tensor {
    let cache = stale_cache(ops, shape);
    let sizes = [(shape.heads, 1), (shape.kv_heads, 2), (shape.kv_heads, 3)];
    let qkv = sizes.map(|(heads, seed)| random(&[TOKENS + 1, heads * shape.head_dim], seed));
    let pass = |position: usize| {
        let count = chunk.min(TOKENS - position);
        let [q, k, v] = qkv.each_ref().map(|all| rows_of(all, &(position..position + count + 1)));
        let mut blocks = blocks;
        let first = shape.window.map_or(0, |window| (position + 1).saturating_sub(window));
        blocks[..first / KV_BLOCK_TOKENS].fill(u32::MAX);
        let spans = [
            PagedSpan { rows: 0..1, position: 0, blocks: &[8] },
            PagedSpan { rows: 1..count + 1, position, blocks: &blocks },
        ];
        let shape = PagedShape { spans: &spans, ..shape.clone() };
        rows_of(&ops.paged_attention([&q, &k, &v], &cache, &shape).unwrap(), &spans[1].rows)
    };
    Tensor::cat(&(0..TOKENS).step_by(chunk).map(pass).collect::<Vec<_>>(), 0).unwrap()
}

#[test]
fn attention_matches_the_reference_with_the_same_bits_for_any_chunks_and_blocks() {
    let sets: Vec<_> = [1, 3].into_iter().flat_map(CpuDecode::for_each_instruction_set).collect();
    for (heads, kv_heads, head_dim, window, soft_cap, sinks) in [
        (9, 3, 64, None, None, None),
        (2, 2, 40, Some(20), Some(1.5), None),
        (4, 2, 6, Some(1), None, None),
        (26, 1, 16, Some(16), None, None),
        (6, 2, 12, Some(20), None, Some(&random(&[6], 4))),
        (2, 1, 512, None, None, None),
    ] {
        let shape = PagedShape {
            heads,
            kv_heads,
            head_dim,
            spans: &[],
            window,
            scale: 0.7,
            soft_cap,
            sinks,
            mask: None,
        };
        let whole = attend(F32Cpu.decoding(), &shape, TOKENS, [0, 1, 2, 3]);
        let expected = attend(&DecodeReference, &shape, TOKENS, [0, 1, 2, 3]);
        assert_close(&whole, &expected, 1e-5, &format!("{shape:?}"));
        for ops in &sets {
            for chunk in [1, 7, 16, 17] {
                let equal = bits(&attend(ops, &shape, chunk, [5, 2, 7, 0])) == bits(&whole);
                assert!(equal, "{shape:?} in chunks of {chunk}, {}", ops.instruction_set());
            }
        }
    }
}

#[test]
fn wrong_shapes_are_refused() {
    let ops = F32Cpu.decoding();
    let (x, weight) = (random(&[2, 8], 1), Weight::F32(random(&[4, 8], 2)));
    assert!(product(ops, &random(&[2, 9], 1), &weight).is_err());
    let ([fits, ..], [too_wide, ..]) = (adapters([4, 8]), adapters([5, 8]));
    for adapters in
        [vec![(0..3, &fits)], vec![(0..2, &fits), (1..2, &fits)], vec![(0..1, &too_wide)]]
    {
        assert!(
            ops.linears(&x, &[BatchedLinear { weight: &weight, bias: None, adapters }]).is_err()
        );
    }
    let cache = ops.kv_blocks(2, 1, 8).unwrap();
    let attend = |rows, position, blocks| {
        let spans = &[PagedSpan { rows, position, blocks }];
        let (window, soft_cap, sinks) = (None, None, None);
        let shape = PagedShape {
            heads: 1,
            kv_heads: 1,
            head_dim: 8,
            spans,
            window,
            scale: 1.0,
            soft_cap,
            sinks,
            mask: None,
        };
        ops.paged_attention([&x, &x, &x], &cache, &shape)
    };
    assert!(attend(0..2, 0, &[1]).is_ok());
    assert!(attend(0..2, 0, &[2]).is_err());
    assert!(attend(0..2, 15, &[1]).is_err());
    assert!(attend(0..3, 0, &[1]).is_err());
}

/// A matrix of `[1024, 256]` of which one row cannot be read.
#[derive(Debug)]
struct Broken {
    row: usize,
    panics: bool,
}

impl QuantizedStorage for Broken {
    fn count(&self) -> usize {
        1024 * 256
    }

    fn bytes(&self) -> usize {
        4 * self.count()
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        out.fill(1.0);
        if (from..from + out.len()).contains(&(self.row * 256)) {
            assert!(!self.panics, "a broken row");
            return Err(EngineError::internal("a broken row"));
        }
        Ok(())
    }
}

#[test]
fn errors_and_panics_of_tasks_reach_the_caller_and_the_team_goes_on() {
    let ops = CpuDecode::for_each_instruction_set(3).remove(0);
    let x = tensor(vec![1f32; 256], &[1, 256]).unwrap();
    let with = |row, panics| product(&ops, &x, &stored(Broken { row, panics }, 256));
    for row in [0, 500, 1023] {
        assert!(with(row, false).unwrap_err().to_string().contains("a broken row"));
        assert!(catch_unwind(AssertUnwindSafe(|| with(row, true))).is_err());
        assert_eq!(*view(&with(1024, true).unwrap()).unwrap(), [256.0; 1024]);
    }
}

#[test]
fn callers_on_several_threads_share_a_team_with_more_threads_than_cores() {
    let ops = CpuDecode::for_each_instruction_set(8).remove(0);
    let weight = repacked(&random_blocks(Q8_0, [1024, 256]));
    std::thread::scope(|scope| {
        for seed in 0..4 {
            let (ops, weight) = (&ops, &weight);
            scope.spawn(move || {
                let x = random(&[2, 256], seed);
                let expected = product(F32Cpu.decoding(), &x, weight).unwrap();
                for _ in 0..300 {
                    let found = product(ops, &x, weight).unwrap();
                    assert!(*view(&found).unwrap() == *view(&expected).unwrap());
                }
            });
        }
    });
}
