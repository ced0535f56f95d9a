//! Spot checks, on the cases of the self-test and with kernels that do nothing.

use std::collections::BTreeSet;

use super::*;
use crate::gpu::fault::{BANNED_WORDS, handle_fault, latest_fault, pending_fault};
use crate::gpu::late_bans::take_late_bans;
use crate::gpu::{Fault, fast_kernels};

/// Kernels that have one block at any size, so that the self-test checks all there is.
const SINGLE_BLOCK: [&str; 2] = ["adafactor_factors", "adafactor_size"];

/// Returns a backend with spot checks, on which the kernel `disabled` does nothing.
fn checking(activations: DType, disabled: Option<&'static str>) -> Cuda {
    let mut gpu = stand_in();
    gpu.disabled = disabled;
    gpu.begin_spot_checks().unwrap();
    Cuda { cublas: OnceLock::from(None), ..Cuda::new(Arc::new(gpu), activations) }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn correct_kernels_pass_at_every_call() {
    in_child_process(&["FLEETUNE_SPOT_CHECKS=all"], || {
        for activations in FLOATS {
            let cuda = checking(activations, None);
            selftest::check(&cuda).unwrap();
            for report in selftest::run(&cuda, &Size::odd(), Duration::ZERO).unwrap() {
                assert!(report.passed(), "{report:?} in {activations:?}");
            }
            assert_eq!(cuda.gpu.bans(), [].into());
        }
    });
}

/// A spot check alone must notice it: the verdict of the case only tells whether the twin was right.
#[test]
#[ignore = "needs a C++ compiler"]
fn every_kernel_is_caught_and_a_fast_one_is_replaced() {
    let mut unnoticed = crate::gpu::kernels();
    unnoticed.retain(|kernel| !SINGLE_BLOCK.contains(&kernel.as_str()));
    let fast = BTreeSet::from_iter(fast_kernels());
    let size = Size { tokens: 9, ..Size::small() };
    let cases = || {
        let special = selftest::cases::special_shapes().unwrap();
        let images = selftest::cases::for_images().unwrap();
        let int8 = selftest::cases::for_int8().unwrap();
        selftest::cases::all(&size).unwrap().into_iter().chain(special).chain(images).chain(int8)
    };
    for activations in FLOATS {
        let mut try_each_kernel = |reports: &dyn Fn(&Cuda) -> Vec<selftest::Report>| {
            let cuda = cuda(activations);
            cuda.gpu.account(true);
            cuda.gpu.rehearse(|| reports(&cuda));
            for kernel in cuda.gpu.account(false).unwrap().kernels.into_keys() {
                if !unnoticed.contains(kernel) {
                    continue;
                }
                let cuda = checking(activations, Some(kernel));
                let reports = reports(&cuda);
                if cuda.gpu.allows(kernel) {
                    continue;
                }
                unnoticed.remove(kernel);
                let mut failures = reports.iter().filter(|report| !report.passed());
                match failures.find_map(|report| report.outcome.as_ref().err()) {
                    None => assert!(reports.iter().all(selftest::Report::passed), "{reports:?}"),
                    Some(error) => {
                        assert!(!fast.contains(kernel), "{kernel} has a twin: {error}");
                        assert_eq!(pending_fault(&cuda.gpu), Some(Fault::Banned), "{error}");
                        assert!(error.contains(BANNED_WORDS), "{error}");
                        assert!(error.contains("on stand-in on the CPU, "), "{error}");
                    }
                }
            }
        };
        // A case keeps its weights on the first GPU that it runs on.
        for (index, first) in cases().enumerate() {
            let first = std::cell::Cell::new(Some(first));
            try_each_kernel(&|cuda| {
                let case = first.take().or_else(|| cases().nth(index)).unwrap();
                vec![selftest::run_case(&case, cuda, Duration::ZERO).unwrap()]
            });
        }
        try_each_kernel(&|cuda| selftest::optimizer::reports(cuda));
    }
    assert!(unnoticed.is_empty(), "no check missed {unnoticed:?}");
}

/// No kernel runs for the large sum, so it is quick.
#[test]
#[ignore = "needs a C++ compiler"]
fn work_can_start_again_after_a_sum_that_was_too_large_to_keep() {
    in_child_process(&[], || {
        let cuda = checking(DType::BF16, Some("gemm_nt"));
        let add_product = |side: usize| {
            let ones = GpuTensor::upload(&cuda.gpu, &vec![bf16::ONE; side * 8], (side, 8))?;
            let sum = GpuTensor::zeros(&cuda.gpu, (side, side), DType::F32)?;
            cuda.multiply(GemmLayout::Nt, (&ones, (&ones).into()), None, &sum, true).map(|()| sum)
        };
        let error = add_product(8200).unwrap_err().to_string();
        assert!(error.ends_with("_BANNED_KERNELS=gemm_nt"), "{error}");
        assert!(!handle_fault(&cuda.gpu, Fault::Banned));
        assert_eq!([pending_fault(&cuda.gpu), latest_fault()], [Some(Fault::Spoilt); 2]);
        assert!(handle_fault(&cuda.gpu, Fault::Spoilt));
        assert_eq!([pending_fault(&cuda.gpu), latest_fault()], [None; 2]);
        assert!(!error.contains(BANNED_WORDS), "the job must not avoid this GPU");
        assert_eq!(take_late_bans(), ["gemm_nt".to_owned()].into());
        let sum = Tensor::from(add_product(130).unwrap()).flatten_all().unwrap();
        assert_eq!(sum.to_vec1::<f32>().unwrap(), [8.0; 130 * 130]);
        assert_eq!(take_late_bans(), [].into());
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_twins_alone_pass_the_self_test() {
    in_child_process(&["FLEETUNE_BANNED_KERNELS=fast"], || {
        let cuda = Cuda::new(Arc::new(stand_in()), DType::BF16);
        selftest::screen(&cuda).unwrap();
        assert_eq!(Vec::from_iter(cuda.gpu.bans().into_keys()), fast_kernels());
        cuda.gpu.account(true);
        selftest::check(&cuda).unwrap();
        assert_eq!(cuda.gpu.account(false).unwrap().tensor_core_flops(), 0);
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_nan_in_a_later_token_is_not_blamed_on_the_gpu() {
    let cuda = checking(DType::BF16, None);
    let mut elements = Vec::from_iter((0..12 * 64).map(|i| bf16::from_f32((i as f32).sin())));
    elements[5 * 64] = bf16::NAN;
    let x = Tensor::from_vec(elements, (12, 64), &cuda.device()).unwrap();
    let spans = &[crate::ops::Span::causal(0..12)];
    let (window, soft_cap, mask) = (None, None, None);
    let shape = AttentionShape {
        heads: 1,
        kv_heads: 1,
        head_dim: 64,
        spans,
        window,
        scale: 0.125,
        soft_cap,
        mask,
    };
    let (out, lse) = cuda.attention(&x, &x, &x, &shape).unwrap();
    cuda.attention_backward(&x, &x, &x, &x, &out, &lse, &shape).unwrap();
    assert_eq!(cuda.gpu.bans(), [].into());
}

/// The first step of a warm-up moves nothing, and later ones move bf16 by less than its resolution.
#[test]
#[ignore = "needs a C++ compiler"]
fn an_optimizer_is_checked_by_its_first_change() {
    for (dtype, disabled) in
        FLOATS.into_iter().flat_map(|it| [(it, None), (it, Some("adafactor_apply"))])
    {
        let cuda = checking(DType::F32, disabled);
        let wave = Vec::from_iter((0..4096).map(|i| (i as f32).sin()));
        let grads = Tensor::from_slice(&wave, (64, 64), &cuda.device()).unwrap();
        let values = grads.copy().unwrap().to_dtype(dtype).unwrap();
        let moment = Adafactor::zeros(&[64, 64], &cuda.device()).unwrap();
        let outcomes = [(1, 0.0), (2, 1e-4)].map(|(number, learning_rate)| {
            let step = Step { number, learning_rate, weight_decay: 0.0, grad_factor: 1.0 };
            cuda.adafactor(&step, Rounding::new(1, number, "w"), &values, &grads, &moment).is_ok()
        });
        assert_eq!(outcomes, [true, disabled.is_none()], "{dtype:?}");
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_prefix_is_checked_although_longer_rows_were() {
    let cuda = checking(DType::BF16, None);
    let elements = Vec::from_iter((0..12 * 64).map(|i| bf16::from_f32((i as f32).sin())));
    let x = Tensor::from_vec(elements, (12, 64), &cuda.device()).unwrap();
    let is_checked = |borrowers: usize| {
        let own = 12 - borrowers;
        let tail = |at: usize| crate::ops::Span { q: at..at + 1, prefix: 0..5, k: at..at + 1 };
        let mut spans = vec![crate::ops::Span::causal(0..own)];
        spans.extend((own..12).map(tail));
        let shape = AttentionShape {
            heads: 1,
            kv_heads: 1,
            head_dim: 64,
            spans: &spans,
            window: None,
            scale: 0.125,
            soft_cap: None,
            mask: None,
        };
        let passed = || crate::gpu::spot_check::spot_checks_passed(&cuda.gpu);
        let before = passed();
        cuda.attention(&x, &x, &x, &shape).unwrap();
        passed() > before
    };
    assert_eq!([0, 0, 1, 1, 4, 2].map(is_checked), [true, false, true, false, true, false]);
}
