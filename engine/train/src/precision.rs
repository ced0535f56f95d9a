//! Comparison of bf16 with f32 on the base of a run, before its first step.
//!
//! Some models have activations that bf16 rounds too coarsely, such as attention keys with a large
//! common part. Their gradients are then mostly noise, although the loss looks right.

use std::sync::Arc;

use fleetune_compute::ops::{Backend, Cuda, F32Cpu};
use fleetune_compute::tensor::{DType, Device};
use fleetune_data::ModelFormat;
use fleetune_model::Model;
use fleetune_model::internal::input_gradient;
use fleetune_shared::internal::{BF16_GRADIENT_ERROR, precision_warning};
use fleetune_shared::phase::Phase;
use fleetune_shared::{FailureKind, ModelSpec, Notice, Recipe};

use crate::result_cache::{CacheKey, ResultCache};
use crate::step_source::Metrics;
use crate::{Observer, Result};

/// The same text for all runs, so that the result belongs to the base alone.
const TEXT: &str = "The ferry left the harbour at six, and most passengers slept through the \
    crossing. When it reached the island, the rain had stopped, and a small crowd was waiting on \
    the pier with bicycles, dogs and boxes of fish.";
/// Most tokens of the row.
const TOKENS_MAX: usize = 48;

/// Returns the tokens of the comparison; none for a run in f32. Without a tokenizer any ids will do.
pub(crate) fn row(
    recipe: &Recipe,
    model: &ModelSpec,
    format: Option<&ModelFormat>,
) -> Result<Vec<u32>> {
    if !recipe.quantization.computes_in_bf16() {
        return Ok(Vec::new());
    }
    let mut ids = match format.map(ModelFormat::tokenizer) {
        Some(tokenizer) => [tokenizer.prefix_ids(), &tokenizer.encode(TEXT)?].concat(),
        None => TEXT.bytes().map(u32::from).collect(),
    };
    ids.retain(|id| (*id as usize) < model.vocab_size);
    // In f32 it then needs no more memory than a row of the run.
    ids.truncate(TOKENS_MAX.min(recipe.data.max_length / 2));
    Ok(ids)
}

/// Compares the two types on a [`row`], and warns if they differ much. Returns the metric that says so, or none.
pub(crate) fn check(
    (recipe, row): (&Recipe, &[u32]),
    ops: &Arc<dyn Backend>,
    model: &mut Model,
    cache: Option<&ResultCache>,
    observer: &mut dyn Observer,
) -> Result<Metrics> {
    let entry = cache.map(|cache| {
        let mut key = CacheKey::default();
        key.add(row);
        cache.metrics(key)
    });
    let metrics = if let Some(cached) = entry.as_ref().and_then(|it| it.read_metrics()) {
        cached
    } else {
        let metrics = match gradient_error(row, ops, model) {
            Ok(error) => Metrics::from([(BF16_GRADIENT_ERROR.into(), error)]),
            // The steps themselves may fit.
            Err(why) if why.kind() == FailureKind::OutOfMemory => {
                let text = format!("bfloat16 is not compared with float32: {why}");
                observer.notice(Notice::warning(text));
                return Ok(Metrics::new());
            }
            Err(why) => return Err(why),
        };
        entry.inspect(|entry| entry.write_metrics(&metrics));
        metrics
    };
    cache.inspect(|cache| cache.report(observer));
    let Some(warning) = precision_warning(recipe, &metrics) else {
        return Ok(Metrics::new());
    };
    observer.notice(Notice::warning(warning));
    Ok(metrics)
}

fn gradient_error(row: &[u32], ops: &Arc<dyn Backend>, model: &mut Model) -> Result<f64> {
    let _phase = Phase::begin("comparing bfloat16 with float32", 0);
    let rounded = input_gradient(model, ops.clone(), row)?;
    let exact = input_gradient(model, backend_in_f32(&**ops), row)?;
    Ok(relative_error(&rounded, &exact))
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
