//! The GPU's operations of decoding behind the stand-in driver, compared with their reference.

use std::ops::Range;
use std::sync::Arc;

use candle_core::quantized::{GgmlDType, QTensor};
use fleetune_basics::Activation;
use fleetune_compute::Result;
use fleetune_compute::gpu::Gpu;
use fleetune_compute::ops::{
    Backend, BatchedLinear, Cuda, DecodeOps, DecodeReference, DeferredRows, F32Cpu, LinearTerms,
    Output, PagedShape, PagedSpan, RopeDirection, Rotary,
};
use fleetune_compute::quant::{Bf16, FourBit, FourBitKind, GgufBlocks, Int8, Weight};
use fleetune_compute::selftest;
use fleetune_compute::tensor::{DType, Device, Tensor};
use fleetune_test_support::{in_child_process, stand_in_driver};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::tensors::{self, matrix, on};

fn cuda(activations: DType) -> Cuda {
    Cuda::new(Arc::new(Gpu::open(0, Some(stand_in_driver())).unwrap()), activations)
}

/// Returns both backends, with the difference that their rounding explains.
fn backends() -> [(Cuda, f32); 2] {
    [(cuda(DType::F32), 1e-5), (cuda(DType::BF16), 2e-2)]
}

/// Returns numbers between −1 and 1.
fn random(dims: &[usize], seed: u64) -> Tensor {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let all = (0..dims.iter().product()).map(|_| rng.next_u32() as i32 as f32 / 2f32.powi(31));
    Tensor::from_vec(all.collect(), dims, &Device::Cpu).unwrap()
}

fn elements(tensor: &Tensor) -> Vec<f32> {
    tensor.flatten_all().unwrap().to_vec1().unwrap()
}

#[track_caller]
fn assert_near(found: &Tensor, expected: &Tensor, tolerance: f32, what: &str) {
    assert_eq!([found.dtype(), expected.dtype()], [DType::F32; 2], "{what}");
    tensors::assert_near(found, expected, tolerance, what);
}

fn nf4(rows: usize, width: usize) -> Weight {
    matrix(FourBit::encode(&elements(&random(&[rows, width], 1)), FourBitKind::Nf4, true), width)
}

/// Returns a weight in each format that has such rows. Its magnitude changes every 16 elements.
pub(crate) fn formats(rows: usize, width: usize) -> Vec<(String, Weight)> {
    use GgmlDType::{F16, Q2K, Q3K, Q4_0, Q4_1, Q4K, Q5_0, Q5_1, Q5K, Q6K, Q8_0, Q8K};
    let (mut w, sizes) = (elements(&random(&[rows, width], 1)), random(&[rows * width], 2));
    for (group, size) in w.chunks_mut(16).zip(elements(&sizes)) {
        for w in group {
            *w *= size;
        }
    }
    let dense = Tensor::from_slice(&w, (rows, width), &Device::Cpu).unwrap();
    let mut all = vec![
        ("f32".into(), Weight::F32(dense)),
        ("bf16".into(), matrix(Bf16::encode(&w), width)),
        ("NF4".into(), matrix(FourBit::encode(&w, FourBitKind::Nf4, true), width)),
        ("FP4".into(), matrix(FourBit::encode(&w, FourBitKind::Fp4, false), width)),
        ("int8".into(), matrix(Int8::encode(&w, width), width)),
    ];
    let w = candle_core::Tensor::from_vec(w, (rows, width), &candle_core::Device::Cpu).unwrap();
    for kind in [F16, Q4_0, Q4_1, Q5_0, Q5_1, Q8_0, Q2K, Q3K, Q4K, Q5K, Q6K, Q8K] {
        if width.is_multiple_of(kind.block_size()) {
            let blocks = QTensor::quantize(&w, kind).unwrap();
            let blocks = GgufBlocks::from_bytes(kind, &blocks.data().unwrap(), rows, width);
            all.push((format!("{kind:?}"), matrix(blocks.unwrap(), width)));
        }
    }
    all
}

/// Returns the terms of adapter `number`: LoRA, DoRA and IA³ in turn, of ranks from 1 to 19.
fn terms(ops: &dyn Backend, number: usize, dims: &[usize]) -> LinearTerms {
    let tensor = |dims: &[usize], part: usize| on(ops, &random(dims, (10 * number + part) as u64));
    let dtype = if number.is_multiple_of(2) { ops.activations() } else { DType::F32 };
    let rank = 1 + number * 7 % 19;
    let factor = |side: usize| tensor(&[rank, dims[side]], side).to_dtype(dtype).unwrap();
    LinearTerms {
        low_rank: (number % 3 != 2).then(|| [factor(1), factor(0)]),
        input_scale: (number % 3 == 2).then(|| tensor(&dims[1..], 2)),
        output_scale: (number % 3 == 1).then(|| tensor(&dims[..1], 3)),
        bias: (number % 4 == 1).then(|| tensor(&dims[..1], 4)),
    }
}

/// Computes a layer with a bias and these adapters, between two without either.
fn layers(
    (backend, ops): (&dyn Backend, &dyn DecodeOps),
    x: &Tensor,
    weight: &Weight,
    adapters: &[(Range<usize>, usize)],
) -> Result<Vec<Tensor>> {
    let (weight, bias) =
        (&backend.on_device(weight)?, on(backend, &random(&weight.dims()[..1], 3)));
    let terms: Vec<_> = adapters.iter().map(|it| terms(backend, it.1, weight.dims())).collect();
    let adapters = adapters.iter().map(|(rows, _)| rows.clone()).zip(&terms).collect();
    let plain = BatchedLinear { weight, bias: None, adapters: Vec::new() };
    let adapted = BatchedLinear { weight, bias: Some(&bias), adapters };
    ops.linears(&on(backend, x), &[plain.clone(), adapted, plain])
}

fn compare_layers(rows: usize, name: &str, weight: &Weight, adapters: &[(Range<usize>, usize)]) {
    let x = random(&[rows, weight.dims()[1]], 4);
    let expected = layers((&F32Cpu, &DecodeReference), &x, weight, adapters).unwrap();
    for (cuda, tolerance) in backends() {
        let found = layers((&cuda, cuda.decoding()), &x, weight, adapters).unwrap();
        let what = format!("{rows} rows, {name} {:?} in {:?}", weight.dims(), cuda.activations());
        for (found, expected) in found.iter().zip(&expected) {
            assert_near(found, expected, tolerance, &what);
        }
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn products_with_every_format_match_the_reference() {
    // More steps than warps; rows that end within a step and a block of NF4; rows of no whole chunks.
    for (columns, width, count) in [(21, 1280, 17), (35, 96, 11), (9, 77, 6)] {
        let formats = formats(columns, width);
        assert_eq!(formats.len(), count);
        for (name, weight) in formats {
            compare_layers(3, &name, &weight, &[(0..1, 0), (2..3, 2)]);
        }
    }
    compare_layers(2, "two tiles a block", &nf4(4096 + 5, 160), &[(1..2, 1)]);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn any_number_of_rows_has_adapters_of_any_kind_and_rank() {
    for (name, weight) in &formats(19, 160)[1..3] {
        compare_layers(1, name, weight, &[(0..1, 1)]);
        for rows in [17, 64, 65, 257] {
            compare_layers(rows, name, weight, &[(1..7, 0), (7..8, 5), (10..rows, 1)]);
        }
        // More adapters than a table holds.
        let adapters: Vec<_> = (0..90).map(|i| (1 + 2 * i..2 + 2 * i, i)).collect();
        compare_layers(182, name, weight, &adapters);
    }
    // The last block of a layer has two whole tiles, a part of one, and one beyond the weight.
    compare_layers(257, "four tiles a block", &nf4(1125, 160), &[(1..7, 0), (60..257, 1)]);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_row_has_the_same_bits_alone_and_in_a_batch() {
    let (x, weight) = (random(&[70, 1280], 4), nf4(20, 1280));
    for (cuda, _) in backends() {
        let run = |x: &Tensor, adapters: &[_]| {
            layers((&cuda, cuda.decoding()), x, &weight, adapters).unwrap().swap_remove(1)
        };
        let together = run(&x, &[(0..3, 0), (60..69, 1)]).narrow(0, 66, 1).unwrap();
        assert_eq!(elements(&together), elements(&run(&x.narrow(0, 66, 1).unwrap(), &[(0..1, 1)])));
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_layer_takes_two_launches_and_reads_its_weight_once() {
    let (cuda, weight) = (cuda(DType::BF16), nf4(64, 256));
    let weight = &cuda.on_device(&weight).unwrap();
    let Weight::Quantized(packed) = weight else { panic!("a dense weight") };
    let terms: Vec<_> = (0..64).map(|i| terms(&cuda, 3 * i, weight.dims())).collect();
    let x = on(&cuda, &random(&[64, 256], 4));
    let account = |adapters| {
        cuda.gpu().account(true);
        cuda.linears(&x, &[BatchedLinear { weight, bias: None, adapters }]).unwrap();
        cuda.gpu().account(false).unwrap()
    };
    let (inputs, results) = (64 * 256 * 2, 64 * 64 * 4);
    let bytes = account(Vec::new()).kernels["packed_bf16"].bytes;
    assert_eq!(bytes as usize, packed.bytes() + inputs + results);
    assert_eq!(account((0..64).map(|row| row..row + 1).zip(&terms).collect()).launches(), 2);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn deferred_rows_have_the_bits_of_computed_ones() {
    // Rows of several turns of a block, in the packed product and in a GEMM.
    for ((cuda, _), width) in backends().iter().flat_map(|it| [(it, 2080), (it, 77)]) {
        let weight = &cuda.on_device(&nf4(9, width)).unwrap();
        let lora = terms(cuda, 0, weight.dims());
        let layer = |rows| BatchedLinear { weight, bias: None, adapters: vec![(rows, &lora)] };
        let layers = [0..2, 1..3].map(layer);
        let [x, up] = [1, 2].map(|seed| on(cuda, &random(&[3, width], seed)));
        let factors = Some(on(cuda, &random(&[width], 3)));
        for rows in [
            DeferredRows::normed(x.clone(), factors, 1.0, width, 1e-5),
            DeferredRows::gated(Activation::Silu, x, up),
        ] {
            let [sum, expected] = [4; 2].map(|seed| on(cuda, &random(&[3, 9], seed)));
            let x = rows.clone().compute(cuda).unwrap();
            let alone = |index| cuda.linears(&x, &layers[index..=index]).unwrap().remove(0);
            cuda.add(&expected, &alone(1)).unwrap();
            let found = rows.linears(cuda, &layers, Some(&sum)).unwrap();
            assert_eq!([&found[0], &sum].map(elements), [&alone(0), &expected].map(elements));
        }
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn chunks_of_16_rows_use_tensor_cores_with_one_plan_for_each_window() {
    let cuda = cuda(DType::BF16);
    let cache = cuda.kv_blocks(2, 1, 64).unwrap();
    for (rows, block, kernel) in
        [(15, 0, "paged_attention_8"), (16, 0, "flash_paged_64"), (16, 1, "flash_paged_64")]
    {
        let x = on(&cuda, &random(&[rows, 64], 0));
        let spans = &[PagedSpan { rows: 0..rows, position: 0, blocks: &[block] }];
        cuda.gpu().account(true);
        for window in [None, Some(4), Some(8)].repeat(2) {
            let shape = PagedShape { spans, window, ..heads(1, 1, 64) };
            cuda.paged_attention([&x; 3], &cache, &shape).unwrap();
        }
        let kernels = cuda.gpu().account(false).unwrap().kernels;
        let launches: Vec<_> = kernels.iter().map(|(name, work)| (*name, work.launches)).collect();
        assert_eq!(launches, [("cache_rows", 6), (kernel, 6), ("transfer", 3)]);
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn tensor_cores_with_fp16_match_the_reference() {
    in_child_process(&["FLEETUNE_STAND_IN_CAPABILITY=7.5"], || {
        products_with_every_format_match_the_reference();
        a_row_has_the_same_bits_alone_and_in_a_batch();
        paged_attention_matches_the_reference();
        chunks_of_16_rows_use_tensor_cores_with_one_plan_for_each_window();
    });
}

/// Runs passes of three sequences whose blocks are interleaved. `passes` has the rows of each. The
/// inputs are exact in `dtype`.
fn attend(
    (backend, ops): (&dyn Backend, &dyn DecodeOps),
    shape: &PagedShape<'_>,
    passes: &[[usize; 3]],
    dtype: DType,
) -> Result<Vec<Tensor>> {
    let mut cache = ops.kv_blocks(3 * 40, shape.kv_heads, shape.head_dim)?;
    for stale in [&mut cache.keys, &mut cache.values] {
        let nan = Tensor::from_vec(vec![f32::NAN; stale.elem_count()], stale.dims(), &Device::Cpu)?;
        *stale = on(backend, &nan).to_dtype(stale.dtype())?;
    }
    let mut positions = [0; 3];
    let pass = |(seed, counts): (usize, &[usize; 3])| {
        let blocks = [0, 1, 2].map(|sequence| {
            let first =
                shape.window.map_or(0, |it| (positions[sequence] + 1usize).saturating_sub(it));
            let block =
                |i| if i < first / 16 { u32::MAX } else { (3 * (39 - i) + sequence) as u32 };
            (0..40).map(block).collect::<Vec<_>>()
        });
        let (mut spans, mut rows) = (Vec::new(), 0);
        for i in (0..3).filter(|i| counts[*i] > 0) {
            let (position, blocks) = (positions[i], &blocks[i]);
            spans.push(PagedSpan { rows: rows..rows + counts[i], position, blocks });
            (rows, positions[i]) = (rows + counts[i], position + counts[i]);
        }
        let [q, k, v] = [(shape.heads, 0), (shape.kv_heads, 1), (shape.kv_heads, 2)]
            .map(|(n, i)| random(&[rows, n * shape.head_dim], 3 * seed as u64 + i))
            .map(|x| on(backend, &x.to_dtype(dtype).unwrap().to_dtype(DType::F32).unwrap()));
        let sinks = shape.sinks.map(|sinks| on(backend, sinks));
        let shape = PagedShape { spans: &spans, sinks: sinks.as_ref(), ..*shape };
        ops.paged_attention([&q, &k, &v], &cache, &shape)
    };
    passes.iter().enumerate().map(pass).collect()
}

fn heads(heads: usize, kv_heads: usize, head_dim: usize) -> PagedShape<'static> {
    let scale = 3.0 / (head_dim as f64).sqrt();
    PagedShape {
        heads,
        kv_heads,
        head_dim,
        spans: &[],
        window: None,
        scale,
        soft_cap: None,
        sinks: None,
        mask: None,
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn paged_attention_matches_the_reference() {
    let short: &[_] = &[[15, 1, 0], [1, 17, 3], [1, 1, 1], [1, 0, 1]];
    let long: &[_] = &[[300, 2, 0], [230, 1, 256], [1, 1, 1], [1, 3, 1]];
    for (shape, passes) in [
        (heads(2, 2, 128), short),
        (heads(9, 3, 64), short),
        (heads(12, 1, 96), short),
        (heads(4, 2, 10), short),
        (PagedShape { window: Some(2), soft_cap: Some(1.5), ..heads(2, 1, 256) }, short),
        (heads(8, 1, 512), short),
        (PagedShape { sinks: Some(&random(&[4], 9)), ..heads(4, 2, 16) }, long),
        (PagedShape { window: Some(70), sinks: Some(&random(&[3], 9)), ..heads(3, 1, 40) }, long),
        (PagedShape { window: Some(270), ..heads(1, 1, 8) }, long),
    ] {
        for (cuda, tolerance) in backends() {
            let dtype = cuda.activations();
            let expected = attend((&F32Cpu, &DecodeReference), &shape, passes, dtype).unwrap();
            let found = attend((&cuda, cuda.decoding()), &shape, passes, dtype).unwrap();
            for (pass, (found, expected)) in found.iter().zip(&expected).enumerate() {
                assert_near(found, expected, tolerance, &format!("pass {pass} of {shape:?}"));
            }
        }
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn what_a_kernel_would_read_out_of_bounds_is_refused() {
    let cuda = cuda(DType::F32);
    let refused = |error: Option<fleetune_compute::EngineError>, text: &str| {
        let error = error.expect(text).to_string();
        assert!(error.contains(text), "{error}");
    };
    let (x, weight) = (random(&[4, 32], 0), nf4(8, 32));
    let linear = |x: &Tensor, adapters: &[_]| layers((&cuda, &cuda), x, &weight, adapters).err();
    refused(linear(&x, &[(3..5, 0)]), "rows 3..5, expected within 0..4");
    refused(linear(&x, &[(0..2, 0), (1..3, 1)]), "rows 1..3, expected within 2..4");
    refused(linear(&random(&[4, 64], 0), &[]), "a weight [8, 32] for rows of 64");
    let (x, cache) = (on(&cuda, &x), cuda.kv_blocks(2, 1, 32).unwrap());
    let attention = |rows, position, blocks| {
        let spans = &[PagedSpan { rows, position, blocks }];
        cuda.paged_attention([&x; 3], &cache, &PagedShape { spans, ..heads(1, 1, 32) }).err()
    };
    refused(attention(0..3, 0, &[0]), "spans of 3 rows for 4");
    refused(attention(0..4, 0, &[2]), "0..4 are not in a cache of 2 blocks");
    refused(attention(0..4, 14, &[0]), "0..18 are not in a cache of 2 blocks");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_rest_of_a_pass_stays_f32_on_a_bf16_backend() {
    let angles = elements(&random(&[3 * 4], 5));
    let run = |ops: &dyn Backend| -> Result<[Tensor; 2]> {
        let rotary = Rotary::of(angles.clone(), angles.clone(), 4, 8);
        let table = ops.on_device(&formats(5, 32)[1].1)?;
        let x = (ops.embedding(&table, &[4, 0, 4])? * 1.7)?;
        ops.rotate(&x, &rotary, RopeDirection::Forward)?;
        let normed = ops.decoding().norm_rows(&x, &on(ops, &random(&[32], 6)), 1e-5)?;
        ops.add(&x, &normed)?;
        ops.soft_cap(&x, 2.0)?;
        let halves = [&x.narrow(1, 16, 16)?, &x.narrow(1, 0, 16)?];
        let x = ops.gather(&Tensor::cat(&halves, 1)?, &[2, 1])?;
        let (y, c, m) = (x.copy()?, on(ops, &random(&[1, 3], 7)), on(ops, &random(&[3, 32], 8)));
        ops.add_low_rank(&y.narrow(0, 1, 1)?, &c, &m)?;
        Ok([x, y])
    };
    let (found, expected) = (run(&cuda(DType::BF16)).unwrap(), run(&F32Cpu).unwrap());
    assert_near(&found[0], &expected[0], 1e-5, "without a GEMM");
    assert_near(&found[1], &expected[1], 2e-2, "with a low-rank term");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn another_thread_loads_adapters_while_passes_run() {
    let cuda = cuda(DType::BF16);
    let (x, weight) = (random(&[3, 64], 4), cuda.on_device(&nf4(16, 64)).unwrap());
    let pass = || elements(&layers((&cuda, &cuda), &x, &weight, &[(0..2, 1)]).unwrap()[1]);
    let load = || {
        let [a, _] = terms(&cuda, 4, weight.dims()).low_rank.unwrap();
        elements(&cuda.linear(&a, &weight, None, Output::F32).unwrap())
    };
    let (expected, counter) = ([pass(), load()], cuda.counter().unwrap());
    let before = counter.current();
    std::thread::scope(|scope| {
        scope.spawn(|| (0..30).for_each(|_| assert_eq!(pass(), expected[0])));
        scope.spawn(|| (0..60).for_each(|_| assert_eq!(load(), expected[1])));
    });
    assert_eq!(counter.current(), before);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_gpu_without_tensor_cores_decodes_with_a_cache_in_bf16() {
    in_child_process(&["FLEETUNE_STAND_IN_CAPABILITY=6.1"], || {
        let cuda = cuda(DType::BF16);
        cuda.gpu().account(true);
        selftest::check(&cuda).unwrap();
        let kernels = cuda.gpu().account(false).unwrap().kernels;
        let attention = ["paged_attention_1", "paged_attention_4", "paged_attention_8"];
        for kernel in ["packed_f32", "packed_f32_wide", "arrange_inputs", "expand", "join_parts"]
            .iter()
            .chain(&attention)
        {
            assert!(kernels.contains_key(kernel), "{kernel}");
        }
        assert_eq!(cuda.storage(), DType::BF16);
    });
}
