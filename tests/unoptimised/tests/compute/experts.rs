//! The operations of experts of all backends, compared with their reference. Those of a GPU run behind the
//! stand-in driver.

use std::ops::Range;
use std::sync::Arc;

use candle_core::quantized::{GgmlDType, QTensor};
use fleetune_basics::{RouterScores, RoutingRule};
use fleetune_compute::gpu::Gpu;
use fleetune_compute::ops::{
    Backend, Bf16Cpu, Cuda, ExpertOps, ExpertsReference, F32Cpu, GroupedLinear, Output, Router,
    Routes, Routing,
};
use fleetune_compute::quant::{
    Bf16, Bf16Tensor, FourBit, FourBitKind, GgufBlocks, Int8, Mxfp4, Weight,
};
use fleetune_compute::tensor::{DType, Device, Tensor};
use fleetune_test_support::{in_child_process, stand_in_driver};

use crate::tensors::{assert_near, elements, matrix, on};

/// Rows of no expert at the start, in the middle and at the end, and an expert without rows.
const GROUPS: [Range<usize>; 4] = [1..2, 2..2, 2..69, 70..75];

pub(crate) fn gpus() -> [Cuda; 2] {
    let open = || Arc::new(Gpu::open(0, Some(stand_in_driver())).unwrap());
    [DType::F32, DType::BF16].map(|activations| Cuda::new(open(), activations))
}

/// Returns multiples of 1/128 between −1 and 1, which are exact in bf16.
pub(crate) fn random(dims: [usize; 2], mut state: u32) -> Tensor {
    let next = |_| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state as i32 >> 24) as f32 / 128.0
    };
    Tensor::from_vec((0..dims[0] * dims[1]).map(next).collect(), &dims, &Device::Cpu).unwrap()
}

pub(crate) fn mxfp4([rows, width]: [usize; 2]) -> Weight {
    let codes = (0..rows * width / 2).map(|i| (i * i / 7 + i) as u8).collect();
    let scales = (0..rows * width / 32).map(|i| 123 + (i % 3) as u8).collect();
    matrix(Mxfp4::new(codes, scales).unwrap(), width)
}

/// Returns a weight in each format that can have this shape, the dense one first.
fn formats(dims @ [rows, width]: [usize; 2]) -> Vec<Weight> {
    let dense = random(dims, 1);
    let w = elements(&dense);
    let mut all = vec![
        Weight::F32(dense.clone()),
        matrix(FourBit::encode(&w, FourBitKind::Nf4, true), width),
        matrix(Bf16::encode(&w), width),
        matrix(Bf16Tensor(dense.to_dtype(DType::BF16).unwrap()), width),
        matrix(FourBit::encode(&w, FourBitKind::Fp4, false), width),
        matrix(Int8::encode(&w, width), width),
    ];
    all.extend(width.is_multiple_of(32).then(|| mxfp4(dims)));
    for kind in [GgmlDType::F16, GgmlDType::Q8_0, GgmlDType::Q4K] {
        if width.is_multiple_of(kind.block_size()) {
            let blocks = QTensor::quantize(dense.on_cpu().unwrap(), kind).unwrap();
            let blocks = GgufBlocks::from_bytes(kind, &blocks.data().unwrap(), rows, width);
            all.push(matrix(blocks.unwrap(), width));
        }
    }
    all
}

/// Compares the products of `backends` for the first `count` formats of experts `[outs, ins]`.
fn compare(
    backends: &[&dyn Backend],
    groups: &[Range<usize>],
    [outs, ins]: [usize; 2],
    count: usize,
) {
    let (experts, rows) = (groups.len(), groups[groups.len() - 1].end + 1);
    let (x, dy) = (random([rows, ins], 2), random([rows, outs], 3));
    let bias = random([experts, outs], 4);
    for (index, weight) in formats([experts * outs, ins]).iter().take(count).enumerate() {
        let layer = GroupedLinear { weight, bias: Some(&bias), groups };
        let y = ExpertsReference.linear(&x, layer).unwrap();
        let dx = ExpertsReference.linear_dx(&dy, layer).unwrap();
        for ops in backends {
            let dtype = ops.activations();
            let what = format!("format {index} of {outs} × {ins} in {dtype:?}");
            let tolerance = if dtype == DType::F32 { 1e-5 } else { 2e-2 };
            let (weight, bias) = (&ops.on_device(weight).unwrap(), on(*ops, &bias));
            let layer = GroupedLinear { weight, bias: Some(&bias), groups };
            let input = |x: &Tensor| ops.as_activation(&on(*ops, x)).unwrap();
            for (found, expected, dtype) in [
                (ops.experts().linear(&input(&x), layer).unwrap(), &y, dtype),
                (ops.experts().linear_dx(&input(&dy), layer).unwrap(), &dx, dtype),
                (ops.experts().decode(&on(*ops, &x), layer).unwrap(), &y, DType::F32),
            ] {
                assert_eq!(found.dtype(), dtype, "{what}");
                assert_near(&found, expected, tolerance, &what);
            }
        }
    }
    let expected = random([experts * outs, ins], 5);
    ExpertsReference.add_linear_dw(&expected, &dy, &x, groups).unwrap();
    for ops in backends {
        let [dy, x] = [&dy, &x].map(|x| ops.as_activation(&on(*ops, x)).unwrap());
        let sum = on(*ops, &random([experts * outs, ins], 5));
        ops.experts().add_linear_dw(&sum, &dy, &x, groups).unwrap();
        assert_near(&sum, &expected, 1e-6, &format!("dw of {outs} × {ins}"));
    }
}

/// Checks the moves, whose sums are exact, and the refusal of other shapes.
fn compare_moves(ops: &dyn Backend) {
    let (scores, groups) = (RouterScores::Softmax, (1, 1));
    let rule = RoutingRule { experts: 40, chosen: 3, scores, groups, normalise: None, factor: 1.0 };
    let routing = Routing::new(&rule, &elements(&random([21, 40], 1)), None);
    let (found, expected) = (ops.experts(), ExpertsReference);
    for dtype in [DType::F32, DType::BF16] {
        let [x, y] = [21, 63].map(|rows| on(ops, &random([rows, 37], 2).to_dtype(dtype).unwrap()));
        let moves = |ops: &dyn ExpertOps| {
            let [a, b] = [DType::F32, DType::BF16].map(|to| ops.dispatch(&x, &routing, to));
            let all = [a, b, ops.combine(&y, &routing), ops.sum_groups(&y, &routing.groups)];
            all.map(Result::unwrap).map(|t| (t.dims().to_vec(), t.dtype(), elements(&t)))
        };
        assert_eq!(moves(found), moves(&expected));
        assert!(
            found.dispatch(&y, &routing, dtype).is_err() && found.combine(&x, &routing).is_err()
        );
        assert!(found.sum_groups(&x, &routing.groups).is_err());
        let weight = &Weight::F32(on(ops, &random([80, 36], 3)));
        let layer = GroupedLinear { weight, bias: None, groups: &routing.groups };
        assert!(found.linear(&y, layer).is_err() && found.linear_dx(&y, layer).is_err());
        assert!(found.decode(&y, layer).is_err());
    }
}

/// Checks that decoding gives a row the same bits alone and among others.
fn check_batch_invariance(ops: &dyn Backend, weight: &Weight) {
    let x = on(ops, &random([76, weight.dims()[1]], 6));
    let decode = |x: &Tensor, groups| {
        ops.experts().decode(x, GroupedLinear { weight, bias: None, groups }).unwrap()
    };
    let among = decode(&x, &GROUPS).narrow(0, 67, 1).unwrap();
    let alone = decode(&x.narrow(0, 67, 1).unwrap(), &[0..0, 0..0, 0..1, 1..1]);
    assert_eq!(elements(&alone), elements(&among));
}

#[test]
fn the_cpu_matches_the_reference_in_all_formats() {
    let backends: [&dyn Backend; 2] = [&F32Cpu, &Bf16Cpu::default()];
    for shape in [[50, 256], [35, 77], [1, 64], [64, 1], [3, 5], [130, 16]] {
        compare(&backends, &GROUPS, shape, usize::MAX);
    }
    backends.into_iter().for_each(compare_moves);
}

#[test]
fn the_cpu_matches_the_reference_over_several_tiles_and_tasks() {
    let backends: [&dyn Backend; 2] = [&F32Cpu, &Bf16Cpu::default()];
    compare(&backends, &[0..0, 0..5], [1101, 544], 2);
    compare(&backends, &[0..1031, 1031..1033], [20, 33], 2);
}

#[test]
fn results_do_not_depend_on_the_number_of_threads() {
    let (x, weight) = (random([76, 256], 1), &formats([400, 256])[1]);
    let layer = GroupedLinear { weight, bias: None, groups: &GROUPS };
    for ops in [&F32Cpu as &dyn Backend, &Bf16Cpu::default()] {
        let results = [1, 5].map(|threads| {
            rayon::ThreadPoolBuilder::new().num_threads(threads).build().unwrap().install(|| {
                let (y, sum) = (ops.experts().linear(&x, layer).unwrap(), random([400, 256], 2));
                ops.experts().add_linear_dw(&sum, &y, &x, &GROUPS).unwrap();
                [&ops.experts().linear_dx(&y, layer).unwrap(), &y, &sum].map(elements)
            })
        });
        assert!(results[0] == results[1]);
    }
}

#[test]
fn decoding_on_the_cpu_is_batch_invariant_and_reads_repacked_experts() {
    // Experts of 21 rows start within a panel of 16.
    let x = random([76, 256], 2);
    let mut repacked = 0;
    for weight in formats([84, 256]) {
        let weight = &F32Cpu.decoding().repack(weight).unwrap();
        repacked += usize::from(
            matches!(weight, Weight::Quantized(w) if w.storage().as_panels().is_some()),
        );
        check_batch_invariance(&F32Cpu, weight);
        let layer = GroupedLinear { weight, bias: None, groups: &GROUPS };
        let expected = ExpertsReference.linear(&x, layer).unwrap();
        assert_near(&F32Cpu.experts().decode(&x, layer).unwrap(), &expected, 2e-2, "decode");
        assert_near(&F32Cpu.experts().linear(&x, layer).unwrap(), &expected, 1e-5, "linear");
    }
    assert_eq!(repacked, 2);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_gpu_matches_the_reference_in_all_formats() {
    let [exact, rounded] = &gpus();
    for shape in [[9, 256], [19, 37]] {
        compare(&[exact, rounded], &[1..2, 2..2, 3..8], shape, usize::MAX);
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_gpu_matches_the_reference_over_several_tiles_and_for_low_ranks() {
    let [exact, rounded] = &gpus();
    compare(&[exact, rounded], &[0..0, 0..131], [136, 160], 3);
    for shape in [[1, 64], [70, 1], [40, 8]] {
        compare(&[exact, rounded], &GROUPS, shape, 1);
    }
    for ops in [exact, rounded] {
        compare_moves(ops);
        check_batch_invariance(ops, &ops.on_device(&mxfp4([20, 64])).unwrap());
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn tensor_cores_for_fp16_match_the_reference() {
    in_child_process(&["FLEETUNE_STAND_IN_CAPABILITY=7.5"], || {
        let [_, ops] = &gpus();
        ops.gpu().account(true);
        for shape in [[9, 256], [19, 37]] {
            compare(&[ops], &[1..2, 2..2, 3..8], shape, usize::MAX);
        }
        compare(&[ops], &[0..0, 0..131], [136, 160], 3);
        check_batch_invariance(ops, &ops.on_device(&mxfp4([20, 64])).unwrap());
        assert_eq!(ops.gpu().account(false).unwrap().f32_flops(), 0);
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_gpu_multiplies_and_looks_up_mxfp4_as_any_other_weight() {
    let (weight, x, dy) = (mxfp4([40, 96]), random([5, 96], 1), random([5, 40], 2));
    let results = |ops: &dyn Backend| {
        let weight = ops.on_device(&weight).unwrap();
        let y = ops.linear(&on(ops, &x), &weight, None, Output::F32);
        let dx = ops.linear_dx(&on(ops, &dy), &weight, None, Output::F32);
        [y, dx, ops.embedding(&weight, &[39, 0, 7]), weight.to_f32()].map(|t| elements(&t.unwrap()))
    };
    // All sums are exact.
    gpus().iter().for_each(|ops| assert_eq!(results(ops), results(&F32Cpu)));
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_layer_of_gpt_oss_takes_one_launch_and_no_temporary_memory() {
    in_child_process(&["FLEETUNE_STAND_IN_DRY=1"], || {
        let ([other, ops], count) = (gpus(), 32 * 5760 * 2880);
        // The stand-in stops computing when memory first returns to it.
        drop((on(&other, &random([1, 1], 1)), other));
        let before = ops.counter().unwrap().current();
        let stored = Mxfp4::new(vec![0; count / 2], vec![0; count / 32]).unwrap();
        let weight = &ops.on_device(&matrix(stored, 2880)).unwrap();
        let (scores, groups) = (RouterScores::Softmax, (1, 1));
        let rule =
            RoutingRule { experts: 32, chosen: 4, scores, groups, normalise: None, factor: 1.0 };
        let logits = on(&ops, &random([800, 32], 1));
        let (routes, _) = Routes::new(&ops, Router::new(rule, None, None), &logits).unwrap();
        let x = Tensor::zeros((3200, 2880), DType::BF16, &ops.device()).unwrap();
        ops.gpu().account(true);
        routes.linear_dx(&ops, &routes.linear(&ops, &x, weight, None).unwrap(), weight).unwrap();
        let kernels = ops.gpu().account(false).unwrap().kernels;
        assert_eq!((kernels.len(), kernels["grouped_bf16"].launches), (1, 2));
        let needed = (count * 17 / 32 + 3200 * (2 * 2880 + 5760) * 2) as u64;
        let peak = ops.counter().unwrap().peak() - before;
        assert!((needed..needed + (1 << 20)).contains(&peak), "{peak} bytes for {needed}");
    });
}
