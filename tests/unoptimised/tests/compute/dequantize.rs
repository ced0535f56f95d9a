//! Whole weights dequantised on a GPU, behind the stand-in driver.

use fleetune_compute::ops::Backend;
use fleetune_compute::quant::{Absmax, FourBit, FourBitKind, Weight};
use fleetune_compute::tensor::{DType, Tensor};

use crate::experts::{gpus, mxfp4, random};
use crate::gpu_decode::formats;
use crate::tensors::{elements, matrix};

/// Checks the bits in f32 and bf16, and that `kernel` computes the latter.
fn check(name: &str, weight: &Weight, kernel: &str) {
    let [ops, _] = gpus();
    let Weight::Quantized(there) = ops.on_device(weight).unwrap() else { panic!("{name}") };
    let bits = |all: Tensor| Vec::from_iter(elements(&all).into_iter().map(f32::to_bits));
    for dtype in [DType::F32, DType::BF16] {
        ops.gpu().account(true);
        let found = there.storage().dequantized_on_gpu(dtype).unwrap().unwrap();
        let kernels = ops.gpu().account(false).unwrap().kernels;
        assert!(dtype == DType::F32 || kernels.keys().eq([&kernel]), "{name}: {kernels:?}");
        let found = Tensor::from(found).to_cpu().unwrap().into();
        let expected = weight.to_f32().unwrap().to_dtype(dtype).unwrap();
        assert!(bits(found) == bits(expected), "{name} in {dtype:?}");
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn every_format_has_the_bits_of_the_cpu() {
    for (rows, width, kernel) in [(35, 256, "dequantize"), (3, 37, "dequantize_elements")] {
        // The first two are dense.
        formats(rows, width)[2..].iter().for_each(|(name, weight)| check(name, weight, kernel));
    }
    check("MXFP4", &mxfp4([512, 128]), "four_bit");
    for (block, kernel) in
        [(16, "dequantize_elements"), (96, "dequantize_elements"), (128, "four_bit")]
    {
        let count = 256 * block;
        let codes = (0..count / 2).map(|i| (i * i / 7) as u8).collect();
        let absmax =
            Absmax::Plain(elements(&random([256, 1], 1)).iter().map(|x| x.abs()).collect());
        let stored = FourBit::from_parts(FourBitKind::Nf4, block, count, codes, absmax).unwrap();
        check(&format!("blocks of {block}"), &matrix(stored, 64), kernel);
    }
}
