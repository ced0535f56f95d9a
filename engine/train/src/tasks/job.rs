//! Evaluation as a job, whose result is a folder.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use fleetune_compute::memory;
use fleetune_compute::ops::Backend;
use fleetune_shared::job_evaluation::FIXED_LIMIT_FILE;
use fleetune_shared::phase::Phase;
use fleetune_shared::result_files::RESULTS_FILE;
use fleetune_shared::score_marks::ScoreMarks;
use fleetune_shared::trained_rows::TrainedRows;
use fleetune_shared::{Artifact, EvalOrder, Notice, PeakSource, TrainSummary, TrainerEvent};
use serde_json::json;

use super::evaluator::{Candidate, Evaluator};
use super::measure::{BASE_PHASE, PHASE};
use super::options::EvalOptions;
use super::records::write_records;
use crate::report::publish;
use crate::result_cache::{CacheKey, KnownHashes, ResultCache, RunKeys};
use crate::{EngineError, Observer, Result};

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
    evaluate_with_cache(order, options, None, &KnownHashes::default(), observer)
}

/// Does the same, and keeps the results of the base in the folder `cache`. The evaluations of a
/// sweep's trials then compute them once on each device. `known` has hashes of the base's files.
///
/// # Errors
/// As [`evaluate`].
pub fn evaluate_with_cache(
    order: &EvalOrder,
    options: &EvalOptions,
    cache: Option<&Path>,
    known: &KnownHashes,
    observer: &mut dyn Observer,
) -> Result<TrainSummary> {
    let begun = Instant::now();
    let adapters = std::slice::from_ref(&order.adapter);
    let candidate = Candidate::read_all(order, options, adapters)?.remove(0);
    let has_unraised_limit = candidate.has_unraised_limit(order, options)?;
    let mut evaluator = Evaluator::load(order, options)?;
    let has_base = order.adapter.is_some() && !options.no_base;
    if let Some(folder) = cache.filter(|_| has_base) {
        match cache_of_base(folder, order, &evaluator.ops, known) {
            Ok(cache) => evaluator.base_cache = Some(cache),
            Err(error) => {
                observer.notice(Notice::warning(format!("{error}; the base is measured anew")));
            }
        }
    }
    let summary = publish(&order.out, |folder| {
        let path = folder.join(Artifact::ANSWERS);
        let report =
            evaluator.measure(candidate, create(&path)?, observer, &mut as_phase(PHASE))?;
        remove_unused(&path, true)?;
        let mut corrections = report.corrections.clone();
        // Tables mark the result, and not its base.
        let own = report.trained_rows.as_ref().filter(|_| options.rows_of_training.is_empty());
        let of_rows = own.map(TrainedRows::mark);
        let result =
            report.spoiled.mark().into_iter().chain(of_rows).reduce(|a, b| format!("{a}; {b}"));
        let mut marks = ScoreMarks { result, ..ScoreMarks::default() };
        if has_base {
            let path = folder.join(Artifact::BASE_ANSWERS);
            let base = evaluator.measure_base(
                &report,
                create(&path)?,
                observer,
                &mut as_phase(BASE_PHASE),
            )?;
            remove_unused(&path, base.is_some())?;
            if let Some(cache) = &evaluator.base_cache {
                cache.report(observer);
                if let hits @ 1.. = cache.take_hits() {
                    let message = format!("{hits} answers of the base are from the cache");
                    observer.event(TrainerEvent::Log { message });
                }
            }
            if let Some(base) = base {
                marks.base = base.spoiled.mark();
                corrections.extend(base.corrections);
                // JSON has no infinity.
                let finite = base.values.into_iter().filter(|(_, value)| value.is_finite());
                write_metrics(&folder.join(Artifact::BASE_RESULTS), &finite.collect())?;
            }
        }
        write_records(folder, &corrections, &marks, report.trained_rows.as_ref())?;
        if has_unraised_limit {
            let path = folder.join(FIXED_LIMIT_FILE);
            let record = format!("{}\n", json!({"max_new_tokens": order.max_new_tokens}));
            fs::write(&path, record).map_err(|error| EngineError::io(&path, error))?;
        }
        let (rows, results) = (report.rows, BTreeMap::from_iter(report.values));
        write_metrics(&folder.join(RESULTS_FILE), &results)?;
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

/// Returns a function that shows the progress of an evaluation in the job's log, until it is dropped.
fn as_phase(name: &'static str) -> impl FnMut(usize, usize) {
    let (mut phase, mut shown) = (None, 0);
    move |done, total| {
        let phase = phase.get_or_insert_with(|| Phase::begin(name, total));
        (shown..done).for_each(|_| phase.advance());
        shown = done;
    }
}

fn cache_of_base(
    folder: &Path,
    order: &EvalOrder,
    ops: &Arc<dyn Backend>,
    known: &KnownHashes,
) -> Result<ResultCache> {
    let mut key = CacheKey::of_machine(&**ops)?;
    key.add_model(&order.model, known)?;
    key.add((order.quantization, order.device, ops.device_name()));
    let keys = RunKeys { passes: key.hash(), answers: key.hash() };
    Ok(ResultCache::new(folder.into(), keys, Arc::clone(ops)).taking_turns())
}

/// Creates a file for writing and reading.
fn create(path: &Path) -> Result<File> {
    File::create_new(path).map_err(|error| EngineError::io(path, error))
}

/// Removes a file of answers that is empty or incomplete.
fn remove_unused(path: &Path, is_complete: bool) -> Result<()> {
    let failed = |error| EngineError::io(path, error);
    if !is_complete || path.metadata().map_err(failed)?.len() == 0 {
        fs::remove_file(path).map_err(failed)?;
    }
    Ok(())
}

fn write_metrics(path: &Path, metrics: &BTreeMap<String, f64>) -> Result<()> {
    fs::write(path, format!("{:#}", json!(metrics))).map_err(|error| EngineError::io(path, error))
}
