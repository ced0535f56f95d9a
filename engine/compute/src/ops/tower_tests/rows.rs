//! Pointwise functions and LayerNorm.

use std::f64::consts::PI;

use super::{STEP, assert_near, assert_slope, dot, elements, random};
use crate::ops::layer_norm::{
    decode_layer_norm, layer_norm, layer_norm_backward, layer_norm_dweight,
};
use crate::ops::pointwise::{decode_pointwise, pointwise, pointwise_backward};
use crate::ops::{Backend, Bf16Cpu, F32Cpu, Pointwise};
use crate::tensor::slices::tensor;
use crate::tensor::{DType, Tensor};

const EPS: f64 = 1e-6;

fn exact(f: Pointwise, x: f64) -> f64 {
    match f {
        Pointwise::GeluTanh => {
            0.5 * x * (1.0 + ((2.0 / PI).sqrt() * (x + 0.044_715 * x.powi(3))).tanh())
        }
        // Φ(x) = 1/2 + φ(x) · (x + x³/3 + x⁵/(3 · 5) + …).
        Pointwise::Gelu => {
            let mut term = x * (-0.5 * x * x).exp() / (2.0 * PI).sqrt();
            let mut below = 0.5;
            for n in 1..200u32 {
                below += term;
                term *= x * x / f64::from(2 * n + 1);
            }
            x * below
        }
        Pointwise::Clamp { min, max } => x.clamp(f64::from(min), f64::from(max)),
    }
}

fn slope(f: Pointwise, x: f64) -> f64 {
    (exact(f, x + STEP) - exact(f, x - STEP)) / (2.0 * STEP)
}

fn row(values: &[f32]) -> Tensor {
    tensor(values.to_vec(), &[1, values.len()]).unwrap()
}

#[test]
fn gelu_and_its_derivative_are_exact_to_a_millionth() {
    let x = row(&Vec::from_iter((-10_000..10_000i16).map(|i| f32::from(i) / 1000.0)));
    let ones = row(&vec![1.0; x.elem_count()]);
    let y = elements(&pointwise(&F32Cpu, Pointwise::Gelu, &x).unwrap());
    let dx = elements(&pointwise_backward(&F32Cpu, Pointwise::Gelu, &x, &ones).unwrap());
    for ((x, y), dx) in elements(&x).into_iter().zip(y).zip(dx) {
        assert!((y - exact(Pointwise::Gelu, x)).abs() < 1e-6, "{y} at {x}");
        assert!((dx - slope(Pointwise::Gelu, x)).abs() < 1e-6, "slope {dx} at {x}");
    }
}

#[test]
fn pointwise_functions_keep_the_dtypes_of_their_operands() {
    // More than one task.
    let x = (random([130, 131], 64, 1) * 4f64).unwrap();
    let dy = random([130, 131], 64, 2);
    for f in [Pointwise::GeluTanh, Pointwise::Gelu, Pointwise::Clamp { min: -1.3, max: 2.1 }] {
        let y = Vec::from_iter(elements(&x).into_iter().map(|x| exact(f, x)));
        let pairs = elements(&x).into_iter().zip(elements(&dy));
        let dx = Vec::from_iter(pairs.map(|(x, dy)| dy * slope(f, x)));
        for x_dtype in [DType::F32, DType::BF16] {
            let x = x.to_dtype(x_dtype).unwrap();
            assert_near(&pointwise(&Bf16Cpu::default(), f, &x).unwrap(), x_dtype, &y);
            for dtype in [DType::F32, DType::BF16] {
                let dy = dy.to_dtype(dtype).unwrap();
                assert_near(&pointwise_backward(&F32Cpu, f, &x, &dy).unwrap(), dtype, &dx);
            }
        }
    }
}

#[test]
fn a_clamp_passes_gradients_at_its_bounds_and_keeps_nan() {
    let x = row(&[-2.0, -1.0, 0.5, 3.0, 4.0, f32::NAN]);
    let dy = row(&[f32::INFINITY, 2.0, 3.0, 4.0, 5.0, 6.0]);
    let f = Pointwise::Clamp { min: -1.0, max: 3.0 };
    let y = elements(&pointwise(&F32Cpu, f, &x).unwrap());
    assert_eq!(y[..5], [-1.0, -1.0, 0.5, 3.0, 3.0]);
    assert!(y[5].is_nan());
    let dx = elements(&pointwise_backward(&F32Cpu, f, &x, &dy).unwrap());
    assert_eq!(dx, [0.0, 2.0, 3.0, 4.0, 0.0, 0.0]);
    let open = Pointwise::Clamp { min: f32::NEG_INFINITY, max: f32::INFINITY };
    assert_eq!(elements(&pointwise(&F32Cpu, open, &dy).unwrap()), elements(&dy));
}

/// Returns the output of LayerNorm, and the statistics.
fn normed(x: &[f64], weight: &[f64], bias: &[f64]) -> [Vec<f64>; 2] {
    let width = weight.len() as f64;
    let mut y = Vec::new();
    let mut statistics = Vec::new();
    for x in x.chunks(weight.len()) {
        let mean = x.iter().sum::<f64>() / width;
        let variance = x.iter().map(|x| (x - mean).powi(2)).sum::<f64>() / width;
        let rstd = 1.0 / (variance + EPS).sqrt();
        y.extend(x.iter().zip(weight).zip(bias).map(|((x, w), b)| (x - mean) * rstd * w + b));
        statistics.extend([mean, rstd]);
    }
    [y, statistics]
}

#[test]
fn layer_norm_matches_the_reference_and_adds_its_gradient() {
    // The second has more than one task, and a mean that would cancel its variance in f32.
    for (dims, mean, x_dtype) in [([3, 12], 0.5f64, DType::BF16), ([230, 72], 40.0, DType::F32)] {
        let x = (random(dims, 64, 1) + mean).unwrap().to_dtype(x_dtype).unwrap();
        let dy = random(dims, 64, 2);
        let [weight, bias] =
            [3, 4].map(|seed| random([1, dims[1]], 64, seed).flatten_all().unwrap());
        let reference = |x: &[f64]| normed(x, &elements(&weight), &elements(&bias));
        let [expected_y, expected_statistics] = reference(&elements(&x));

        let (_, statistics) = layer_norm(&F32Cpu, &x, &weight, &bias, EPS).unwrap();
        assert_eq!(statistics.dims(), [dims[0], 2]);
        assert_near(&statistics, DType::F32, &expected_statistics);
        let gradient = dy.zeros_like().unwrap();
        layer_norm_backward(&F32Cpu, &dy, &x, &weight, &statistics, &gradient).unwrap();
        assert_slope(&gradient, &elements(&x), &|x| dot(&reference(x)[0], &elements(&dy)));

        let earlier = random(dims, 64, 5);
        let sum = elements(&(&gradient + &earlier).unwrap());
        for ops in [&F32Cpu as &dyn Backend, &Bf16Cpu::default()] {
            let (y, statistics) = layer_norm(ops, &x, &weight, &bias, EPS).unwrap();
            assert_near(&y, ops.activations(), &expected_y);
            let dy = ops.as_activation(&dy).unwrap();
            let dweight = layer_norm_dweight(ops, &dy, &x, EPS).unwrap();
            assert_slope(&dweight, &elements(&weight), &|weight| {
                dot(&normed(&elements(&x), weight, &elements(&bias))[0], &elements(&dy))
            });
            for dtype in [DType::F32, DType::BF16] {
                let dx = earlier.to_dtype(dtype).unwrap().copy().unwrap();
                layer_norm_backward(ops, &dy, &x, &weight, &statistics, &dx).unwrap();
                assert_near(&dx, dtype, &sum);
            }
        }
    }
}

#[test]
fn decoding_has_the_bits_of_training_in_f32() {
    // More than one task.
    let x = random([230, 72], 64, 1);
    let [weight, bias] = [3, 4].map(|seed| random([1, 72], 64, seed).flatten_all().unwrap());
    let ops = Bf16Cpu::default();
    let found = decode_layer_norm(&ops, &x, &weight, &bias, EPS).unwrap();
    let (expected, _) = layer_norm(&F32Cpu, &x, &weight, &bias, EPS).unwrap();
    assert_eq!(elements(&found), elements(&expected));
    for f in [Pointwise::Gelu, Pointwise::GeluTanh] {
        let found = decode_pointwise(&ops, f, &x).unwrap();
        assert_eq!(elements(&found), elements(&pointwise(&F32Cpu, f, &x).unwrap()));
    }
}

#[test]
fn operands_that_do_not_fit_are_refused() {
    let x = random([2, 4], 64, 1);
    let weight = random([1, 4], 64, 2).flatten_all().unwrap();
    let short = weight.narrow(0, 0, 3).unwrap();
    let undefined = Pointwise::Clamp { min: f32::NAN, max: 1.0 };
    for (error, text) in [
        (pointwise(&F32Cpu, undefined, &x).err(), "bounds NaN and 1"),
        (pointwise(&F32Cpu, Pointwise::Gelu, &x.t().unwrap()).err(), "strided"),
        (pointwise_backward(&F32Cpu, Pointwise::Gelu, &x, &weight).err(), "the gradient"),
        (layer_norm(&F32Cpu, &x, &short, &weight, EPS).err(), "weight"),
        (layer_norm(&F32Cpu, &x, &weight, &short, EPS).err(), "bias"),
        (layer_norm_backward(&F32Cpu, &x, &x, &weight, &x, &x).err(), "statistics"),
    ] {
        let error = error.unwrap().to_string();
        assert!(error.contains(text), "{error}");
    }
}
