//! Tests of bans, with kernels that the stand-in driver breaks.

use fleetune_basics::{Device, Dtype};
use fleetune_test_support::{in_child_process, stand_in_driver};

use super::*;
use crate::gpu::fault::BANNED_WORDS;
use crate::open_backend;

fn behind_stand_in(variables: &[&str], body: impl FnOnce()) {
    let libraries = format!("LD_LIBRARY_PATH={}", stand_in_driver().parent().unwrap().display());
    in_child_process(&[&[libraries.as_str()], variables].concat(), body);
}

/// Opens the GPU, and returns the banned kernels and the refused operations. All others must pass.
fn losses(activations: Dtype) -> (Vec<String>, Vec<&'static str>) {
    let ops = open_backend(Device::Cuda, 0, activations).unwrap();
    let crate::tensor::Device::Gpu(gpu) = ops.device() else { panic!("no GPU") };
    let mut reports = run(&*ops, &Size::small(), Duration::ZERO).unwrap();
    reports.extend(run_other_kernels(&*ops).unwrap());
    reports.retain(|report| !report.passed());
    for failure in reports.iter().filter_map(Report::failure) {
        assert!(failure.contains(BANNED_WORDS), "{failure}");
    }
    (gpu.bans().into_keys().collect(), reports.iter().map(|report| report.op).collect())
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_wrong_kernel_costs_only_the_operations_that_need_it() {
    behind_stand_in(&["FLEETUNE_STAND_IN_BROKEN=lion,entropies,transfer"], || {
        let (banned, refused) = losses(Dtype::Float32);
        assert_eq!(banned, ["entropies", "lion", "transfer"]);
        assert_eq!(refused, ["entropies", "Lion"]);
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn opening_bans_a_wrong_layer_norm_or_gelu() {
    behind_stand_in(&["FLEETUNE_STAND_IN_BROKEN=layer_norm,pointwise_gelu"], || {
        let (banned, refused) = losses(Dtype::Float32);
        assert_eq!(banned, ["layer_norm", "pointwise_gelu"]);
        assert_eq!(refused, ["gelu, exact", "layer_norm"]);
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn plain_twins_replace_wrong_kernels() {
    let broken = "draw_tokens,flash_256,gemm_nt,grouped_bf16_dw,packed_bf16";
    behind_stand_in(&[&format!("FLEETUNE_STAND_IN_BROKEN={broken}")], || {
        let (banned, refused) = losses(Dtype::Bfloat16);
        assert!(refused.is_empty(), "{refused:?} without {banned:?}");
        assert!(broken.split(',').all(|kernel| banned.contains(&kernel.into())), "{banned:?}");
        // These kernels are compared only together with a broken one.
        let is_partner = |kernel: &str| kernel.ends_with("_256") || kernel.ends_with("_logits");
        assert!(banned.iter().all(|it| broken.contains(it) || is_partner(it)), "{banned:?}");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_wrong_fused_product_costs_no_other_kernel() {
    let broken = "gemm_nn_gated,gemm_nn_tn,gemm_nt_gated,gemm_nt_gated_four_bit";
    behind_stand_in(&[&format!("FLEETUNE_STAND_IN_BROKEN={broken}")], || {
        let (banned, refused) = losses(Dtype::Bfloat16);
        assert_eq!((banned.join(","), refused), (broken.into(), Vec::new()));
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_kernel_that_faults_is_named_for_the_next_process() {
    behind_stand_in(&["FLEETUNE_STAND_IN_BROKEN=lion!"], || {
        let error = open_backend(Device::Cuda, 0, Dtype::Float32).err().unwrap().to_string();
        assert!(error.contains("set FLEETUNE_BANNED_KERNELS=lion to"), "{error}");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_listed_kernel_is_never_launched_nor_are_those_that_it_leaves_unchecked() {
    let variables =
        ["FLEETUNE_STAND_IN_BROKEN=adafactor_rows!", "FLEETUNE_BANNED_KERNELS=adafactor_rows"];
    behind_stand_in(&variables, || {
        let (banned, refused) = losses(Dtype::Float32);
        assert!(banned.iter().all(|kernel| kernel.starts_with("adafactor")), "{banned:?}");
        assert_eq!((banned.len(), refused), (6, vec!["Adafactor"]));
    });
}

#[test]
fn only_kernels_can_be_listed() {
    use super::screening::listed_kernels;
    assert_eq!(
        listed_kernels("FLEETUNE_BANNED_KERNELS", "four_bit, cublas,").unwrap(),
        ["four_bit", "cublas"]
    );
    assert_eq!(
        listed_kernels("FLEETUNE_BANNED_KERNELS", "factor_scales").unwrap(),
        ["factor_scales"]
    );
    let error =
        listed_kernels("FLEETUNE_BANNED_KERNELS", "lion,four_bitt").unwrap_err().to_string();
    assert!(error.contains("FLEETUNE_BANNED_KERNELS lists `four_bitt`"), "{error}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_gpu_that_computes_nothing_is_not_used() {
    let mut gpu = crate::gpu::Gpu::open(0, Some(stand_in_driver())).unwrap();
    gpu.disabled = Some(crate::gpu::ALL);
    let error = screen(&Cuda::new(gpu.into(), DType::F32)).unwrap_err().to_string();
    assert!(error.starts_with("this GPU computes wrong results"), "{error}");
}
