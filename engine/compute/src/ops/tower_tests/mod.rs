//! Tests of the operations of vision towers on the CPU, against plain loops in f64 and their finite
//! differences.

mod rows;
mod two_way;

use super::attention_tests::{elements, random};
use crate::tensor::{DType, Tensor};

/// Step of finite differences.
const STEP: f64 = 1e-6;

/// Asserts that `found` has this dtype and equals `expected`, relative to the largest element.
#[track_caller]
fn assert_near(found: &Tensor, dtype: DType, expected: &[f64]) {
    assert_eq!((found.dtype(), found.elem_count()), (dtype, expected.len()));
    let tolerance = if dtype == DType::F32 { 2e-5 } else { 2e-2 };
    let limit = tolerance * expected.iter().fold(0f64, |most, x| most.max(x.abs()));
    for (index, (found, expected)) in elements(found).iter().zip(expected).enumerate() {
        assert!((found - expected).abs() <= limit, "element {index}: {found}, expected {expected}");
    }
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

/// Asserts that `gradient` (f32) gives the slope of `loss` at `x` in a random direction.
#[track_caller]
fn assert_slope(gradient: &Tensor, x: &[f64], loss: &dyn Fn(&[f64]) -> f64) {
    let direction = elements(&random([1, x.len()], 64, 99));
    let at = |step: f64| loss(&Vec::from_iter(x.iter().zip(&direction).map(|(x, d)| x + step * d)));
    let expected = (at(STEP) - at(-STEP)) / (2.0 * STEP);
    let gradient = elements(gradient);
    let found = dot(&gradient, &direction);
    let limit = 1e-4 * dot(&gradient, &gradient).sqrt();
    assert!((found - expected).abs() < limit, "slope {found}, expected {expected}");
}
