//! Evaluation as a job, whose result is a folder.

use std::collections::BTreeMap;
use std::time::Instant;

use fleetune_compute::memory;
use fleetune_shared::{EvalOrder, PeakSource, TrainSummary, TrainerEvent};
use serde_json::json;

use super::evaluator::{Candidate, Evaluator};
use super::options::EvalOptions;
use super::report::Report;
use crate::report::publish;
use crate::{EngineError, Observer, Result};

/// Name of the file with the results.
const RESULTS: &str = "results.json";

/// Runs an evaluation order. Its result is a JSON file with the measured values, and a
/// JSONL file with the generated answers.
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
    let Report { rows, values, answers } =
        evaluator.measure(candidate, observer, &mut |_, _| {})?;
    let results = BTreeMap::from_iter(values);
    let summary = publish(&order.out, |folder| {
        let write = |name: &str, text: String| {
            let path = folder.join(name);
            std::fs::write(&path, text).map_err(|error| EngineError::io(&path, error))
        };
        write(RESULTS, format!("{:#}", json!(results)))?;
        if !answers.is_empty() {
            write(Report::ANSWERS_FILE, answers.iter().map(|it| format!("{it}\n")).collect())?;
        }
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
