//! Evaluation as a job, whose result is a folder.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use fleetune_compute::memory;
use fleetune_shared::{Artifact, EvalOrder, PeakSource, TrainSummary, TrainerEvent};
use serde_json::json;

use super::evaluator::{Candidate, Evaluator};
use super::options::EvalOptions;
use super::report::Report;
use crate::report::publish;
use crate::{EngineError, Observer, Result};

/// Name of the file with the results.
const RESULTS: &str = "results.json";

/// Runs an evaluation order. Its result is a JSON file with the measured values, and a
/// JSONL file with the answers. The base of an adapter gets two more.
///
/// # Errors
/// Any [`EngineError`]; [`EngineError::Stopped`] after the observer requested a stop.
pub fn evaluate(order: &EvalOrder, observer: &mut dyn Observer) -> Result<TrainSummary> {
    evaluate_with(order, &EvalOptions::default(), observer)
}

/// Runs an evaluation order with options.
///
/// # Errors
/// As [`evaluate`].
pub fn evaluate_with(
    order: &EvalOrder,
    options: &EvalOptions,
    observer: &mut dyn Observer,
) -> Result<TrainSummary> {
    let begun = Instant::now();
    let adapters = std::slice::from_ref(&order.adapter);
    let candidate = Candidate::read_all(order, options, adapters)?.remove(0);
    let mut evaluator = Evaluator::load(order, options)?;
    let report = evaluator.measure(candidate, observer, &mut |_, _| {})?;
    let base = match &order.adapter {
        Some(adapter) => evaluator.measure_base((adapter, &report), observer, &mut |_, _| {})?,
        None => None,
    };
    let summary = publish(&order.out, |folder| {
        if let Some(base) = &base {
            write(base, folder, [Artifact::BASE_RESULTS, Artifact::BASE_ANSWERS])?;
        }
        let (rows, results) = (report.rows, write(&report, folder, [RESULTS, Artifact::ANSWERS])?);
        Ok(TrainSummary {
            device: evaluator.device_name.clone(),
            steps: rows as u64,
            rows: rows as u64,
            seconds: begun.elapsed().as_secs_f64(),
            memory_bytes_peak: memory::peak(),
            peak_source: PeakSource::Trainer,
            results,
            ..TrainSummary::default()
        })
    })?;
    observer.event(TrainerEvent::Finished { summary: summary.clone() });
    Ok(summary)
}

/// Writes the metrics and any answers to the files `names`, and returns the metrics.
fn write(report: &Report, folder: &Path, names: [&str; 2]) -> Result<BTreeMap<String, f64>> {
    let results = BTreeMap::from_iter(report.values.clone());
    let texts = [&format!("{:#}", json!(results)), &report.lines];
    for (name, text) in names.into_iter().zip(texts).filter(|(_, text)| !text.is_empty()) {
        let path = folder.join(name);
        std::fs::write(&path, text).map_err(|error| EngineError::io(&path, error))?;
    }
    Ok(results)
}
