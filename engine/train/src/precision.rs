//! Comparisons of bf16 with f32 and of INT8 with floats on the base of a run, before its first step.
//!
//! Some models have activations that bf16 rounds too coarsely, such as attention keys with a large
//! common part. Their gradients are then mostly noise, although the loss looks right.
//!
//! A run leaves INT8 for floats, which fit the same memory. It cannot leave bf16, because its memory
//! was planned and reserved for that type, so it is refused.

use std::sync::Arc;

use fleetune_compute::ops::int8::Products;
use fleetune_compute::ops::{Backend, Cuda, F32Cpu};
use fleetune_compute::tensor::{DType, Device};
use fleetune_data::{Dataset, ModelFormat};
use fleetune_model::Model;
use fleetune_model::input_gradient::input_gradient;
use fleetune_shared::phase::Phase;
use fleetune_shared::result_check::{
    BF16_GRADIENT_ERROR, INT8_GRADIENT_ERROR, bf16_remedy, precision_warning,
};
use fleetune_shared::{FailureKind, ModelSpec, Notice, Recipe};

use crate::checkpoint::Inputs;
use crate::result_cache::{CacheKey, ResultCache};
use crate::step_source::Metrics;
use crate::{EngineError, Observer, Result};

/// The same text for all runs, so that the result belongs to the base alone.
const TEXT: &str = "The ferry left the harbour at six, and most passengers slept through the \
    crossing. When it reached the island, the rain had stopped, and a small crowd was waiting on \
    the pier with bicycles, dogs and boxes of fish.";
/// Most tokens of the row.
const TOKENS_MAX: usize = 48;
/// Tokens without labels in the comparison of INT8, if all rows have prompts. The first position is an
/// attention sink with huge activations. Its prediction can dominate the error, and such rows never train it.
const INT8_PROMPT_TOKENS: usize = 2;
/// Fewest tokens of a row in which each comparison has a label.
pub(crate) const TOKENS_MIN: usize = INT8_PROMPT_TOKENS + 1;

/// An arithmetic of a run, whose gradient is compared with that of a finer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// Activations in bf16 against f32, both with products of floats.
    Bf16,
    /// Products in INT8 against floats, both with the run's activations.
    Int8,
}

impl Comparison {
    /// Returns those that a process makes. A resumed run, which has `earlier` inputs, has made them
    /// already, unless it multiplies in INT8 only from now on.
    pub(crate) fn due(recipe: &Recipe, products: Products, earlier: Option<&Inputs>) -> Vec<Self> {
        let bf16 = recipe.quantization.computes_in_bf16() && earlier.is_none();
        let int8 = products == Products::Int8 && earlier.is_none_or(|it| !it.int8_products);
        [bf16.then_some(Self::Bf16), int8.then_some(Self::Int8)].into_iter().flatten().collect()
    }

    fn activity(self) -> &'static str {
        match self {
            Self::Bf16 => "comparing bfloat16 with float32",
            Self::Int8 => "comparing INT8 with floats",
        }
    }

    /// Returns the relative error by the name of its metric. Computes it unless `cache` has it.
    fn metrics(
        self,
        (row, data): (&[u32], Option<&Dataset>),
        ops: &Arc<dyn Backend>,
        model: &mut Model,
        cache: Option<&ResultCache>,
    ) -> Result<Metrics> {
        let prompt = match (self, data) {
            (Self::Int8, Some(rows)) if !rows.trains_first_prediction()? => INT8_PROMPT_TOKENS,
            _ => 0,
        };
        let entry = cache.map(|cache| {
            let mut key = CacheKey::default();
            key.add((self, row, prompt));
            cache.metrics(key)
        });
        if let Some(cached) = entry.as_ref().and_then(|it| it.read_metrics()) {
            return Ok(cached);
        }
        let _phase = Phase::begin(self.activity(), 0);
        let (metric, products, exact_ops) = match self {
            Self::Bf16 => (BF16_GRADIENT_ERROR, Products::Float, backend_in_f32(&**ops)),
            Self::Int8 => (INT8_GRADIENT_ERROR, Products::Int8, ops.clone()),
        };
        let rounded = input_gradient(model, ops.clone(), products, row, prompt)?;
        let exact = input_gradient(model, exact_ops, Products::Float, row, prompt)?;
        let metrics = Metrics::from([(metric.into(), relative_error(&rounded, &exact))]);
        entry.inspect(|entry| entry.write_metrics(&metrics));
        Ok(metrics)
    }
}

/// Returns the tokens of the comparisons; none for a run without any. Without a tokenizer any ids will do.
pub(crate) fn row(
    (recipe, products): (&Recipe, Products),
    model: &ModelSpec,
    format: Option<&ModelFormat>,
) -> Result<Vec<u32>> {
    if Comparison::due(recipe, products, None).is_empty() {
        return Ok(Vec::new());
    }
    let mut ids = match format.map(ModelFormat::tokenizer) {
        Some(tokenizer) => [tokenizer.prefix_ids(), &tokenizer.encode(TEXT)?].concat(),
        None => TEXT.bytes().map(u32::from).collect(),
    };
    ids.retain(|id| (*id as usize) < model.head_rows());
    // In f32 it then needs no more memory than a row of the run.
    ids.truncate(TOKENS_MAX.min(recipe.data.max_length / 2));
    Ok(ids)
}

/// Outcome of the comparisons.
#[derive(Default)]
pub(crate) struct Findings {
    /// Metrics for the next step, from which the check of the result warns.
    pub(crate) metrics: Metrics,
    /// Whether the run must multiply in floats instead of INT8.
    pub(crate) leaves_int8: bool,
    /// Reason why the run must not train.
    pub(crate) refusal: Option<EngineError>,
}

impl Findings {
    /// Decides what the `metrics` of a comparison mean for a run.
    fn add(
        &mut self,
        recipe: &Recipe,
        comparison: Comparison,
        metrics: Metrics,
        observer: &mut dyn Observer,
    ) {
        let is_finite = metrics.values().all(|error| error.is_finite());
        let fault = if is_finite {
            precision_warning(recipe, &metrics)
        } else {
            Some(format!("{} gave a gradient that is not finite", comparison.activity()))
        };
        let is_allowed = recipe.keys().allows_imprecise_gradient();
        match (fault, comparison) {
            (Some(_), _) if is_allowed && is_finite => self.metrics.extend(metrics),
            // No metric can tell the check of the result.
            (Some(why), _) if is_allowed => observer.notice(Notice::warning(why)),
            (Some(why), Comparison::Bf16) => {
                let why = if is_finite { why } else { format!("{why}; {}", bf16_remedy(recipe)) };
                self.refusal = Some(EngineError::input(format!(
                    "{why}, or keep bfloat16 with `allow_imprecise_gradient: true`"
                )));
            }
            (Some(why), Comparison::Int8) => {
                self.leaves_int8 = true;
                let percent = 100.0 * metrics[INT8_GRADIENT_ERROR];
                let why = if is_finite {
                    format!("`int8_matmul` puts the gradient of this base {percent:.0} % off")
                } else {
                    why
                };
                observer.notice(Notice::note(format!("the run goes on in floats, because {why}")));
            }
            // Whoever asks for INT8 wants to know its cost, also below the limit.
            (None, Comparison::Int8) => self.metrics.extend(metrics),
            (None, Comparison::Bf16) => {}
        }
    }
}

/// Makes `comparisons` on a [`row`].
pub(crate) fn check(
    (recipe, row, data): (&Recipe, &[u32], Option<&Dataset>),
    ops: &Arc<dyn Backend>,
    comparisons: &[Comparison],
    model: &mut Model,
    cache: Option<&ResultCache>,
    observer: &mut dyn Observer,
) -> Result<Findings> {
    let mut findings = Findings::default();
    for &comparison in comparisons {
        let metrics = match comparison.metrics((row, data), ops, model, cache) {
            // The steps themselves may fit.
            Err(why) if why.kind() == FailureKind::OutOfMemory => {
                let text = format!("the run goes on without {}: {why}", comparison.activity());
                observer.notice(Notice::warning(text));
                continue;
            }
            metrics => metrics?,
        };
        cache.inspect(|cache| cache.report(observer));
        findings.add(recipe, comparison, metrics, observer);
        if findings.refusal.is_some() {
            break;
        }
    }
    Ok(findings)
}

/// Returns a backend on the device of `ops` whose activations are f32.
fn backend_in_f32(ops: &dyn Backend) -> Arc<dyn Backend> {
    match ops.device() {
        Device::Cpu => Arc::new(F32Cpu),
        Device::Gpu(gpu) => Arc::new(Cuda::new(gpu, DType::F32)),
    }
}

/// Returns the norm of the difference, relative to that of `exact`.
fn relative_error(rounded: &[f32], exact: &[f32]) -> f64 {
    let square = |x: f32| f64::from(x) * f64::from(x);
    let difference: f64 = rounded.iter().zip(exact).map(|(a, b)| square(a - b)).sum();
    let norm: f64 = exact.iter().copied().map(square).sum();
    (difference / norm.max(f64::MIN_POSITIVE)).sqrt()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::preflight::notes::Notes;

    #[test]
    fn a_gradient_that_is_not_finite_counts_as_spoiled() {
        for (keys, is_spoiled) in [("", true), ("defaults_edition: 1", false)] {
            let recipe = format!("model_name_or_path: m\ndataset_name: d\n{keys}");
            let (recipe, mut found) = (Recipe::read(&recipe).unwrap(), Findings::default());
            for (comparison, name) in
                [(Comparison::Bf16, BF16_GRADIENT_ERROR), (Comparison::Int8, INT8_GRADIENT_ERROR)]
            {
                let metrics = Metrics::from([(name.into(), f64::NAN)]);
                found.add(&recipe, comparison, metrics, &mut Notes::default());
            }
            assert_eq!([found.refusal.is_some(), found.leaves_int8], [is_spoiled; 2], "{keys}");
            assert!(found.metrics.is_empty());
        }
    }
}
