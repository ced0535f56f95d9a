//! Findings on a base whose gradient the arithmetic of its run spoils.

use std::collections::BTreeMap;

use crate::Recipe;
use crate::recipe::Quantization;

/// Metric of the first step, if bf16 spoils the gradient of the base.
pub const BF16_GRADIENT_ERROR: &str = "bf16_gradient_error";
/// Relative error from which it does. `bench/reports/outcomes.md` has those of published models.
const BF16_ERROR_MAX: f64 = 0.3;
/// Metric of the first step that multiplies in INT8.
pub const INT8_GRADIENT_ERROR: &str = "int8_gradient_error";
/// Relative error from which INT8 spoils the gradient. `bench/reports/int8.md` has those of published models.
const INT8_ERROR_MAX: f64 = 0.5;

/// Says how a recipe leaves bf16.
#[must_use]
pub fn bf16_remedy(recipe: &Recipe) -> &'static str {
    match recipe.quantization {
        Quantization::AsStored { .. } => "set `compute_dtype: float32`",
        _ => "set `dtype: float32`",
    }
}

/// Returns a warning if `metrics` say that bf16 or INT8 spoils the gradient of the base.
#[must_use]
pub fn precision_warning(recipe: &Recipe, metrics: &BTreeMap<String, f64>) -> Option<String> {
    let percent = |name, most| metrics.get(name).filter(|it| **it > most).map(|it| 100.0 * it);
    let remedy = bf16_remedy(recipe);
    let of_bf16 = percent(BF16_GRADIENT_ERROR, BF16_ERROR_MAX).map(|error| {
        format!(
            "in bfloat16, the gradient of this base is {error:.0} % off that in float32, so the \
             model learns badly; {remedy}"
        )
    });
    let of_int8 = percent(INT8_GRADIENT_ERROR, INT8_ERROR_MAX).map(|error| {
        format!(
            "with INT8 products, the gradient of this base is {error:.0} % off that with floats, \
             so the model may learn worse; set `int8_matmul: false`"
        )
    });
    of_bf16.into_iter().chain(of_int8).reduce(|first, second| format!("{first}; and {second}"))
}
