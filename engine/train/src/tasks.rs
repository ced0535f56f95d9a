//! Evaluation of a model on tasks: texts, training rows, multiple choice, exact answers and patterns.

mod in_training;
mod read;
mod scores;
mod task;

use std::collections::BTreeMap;
use std::time::Instant;

use fleetune_compute::memory::{self, MemoryLimit};
use fleetune_compute::open_backend;
use fleetune_model::generate::{Generator, Settings};
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{EvalOrder, PeakSource, TrainSummary, TrainerEvent};
use serde_json::json;

pub(crate) use self::in_training::TrainingTasks;
pub use self::in_training::check_metric;
pub use self::read::TaskFile;
pub use self::scores::Scores;
pub use self::task::Task;
use crate::report::publish;
use crate::{EngineError, Observer, Result};

/// Name of the file with the results.
const RESULTS: &str = "results.json";
/// Name of the file with the generated answers.
const ANSWERS: &str = "answers.jsonl";

/// Runs an evaluation order. Its result is a JSON file with the measured values, and a
/// JSONL file with the generated answers.
///
/// # Errors
/// Any [`EngineError`]; [`EngineError::Stopped`] after the observer requested a stop.
pub fn evaluate(order: &EvalOrder, observer: &mut dyn Observer) -> Result<TrainSummary> {
    let begun = Instant::now();
    let TaskFile { tasks, places, notes } = TaskFile::read(&order.data, usize::MAX)?;
    let activations = order.quantization.map(Quantization::activations).unwrap_or_default();
    let ops = open_backend(order.device, 0, activations)?;
    let device = ops.device_name().to_owned();
    if let Some(limit) = order.memory_bytes_limit {
        ops.reserve(limit.0)?;
    }
    let _bound = MemoryLimit::set(order.memory_bytes_limit, ops.counter());
    let (model, adapter) = (&order.model, order.adapter.as_deref());
    let mut answerer = match order.quantization {
        Some(how) => Generator::load_onto(model, adapter, how, ops)?,
        None => Generator::load(model, adapter)?,
    };
    for message in notes.into_iter().chain(answerer.warning().map(str::to_owned)) {
        observer.event(TrainerEvent::Log { message });
    }
    let settings = Settings { max_new_tokens: order.max_new_tokens, ..Settings::default() };
    observer.event(TrainerEvent::Started { step: 0, steps_total: tasks.len() as u64 });
    let (mut scores, mut answers) = (Scores::default(), String::new());
    let phase = Phase::begin("evaluating", tasks.len());
    for (task, place) in tasks.iter().zip(&places) {
        if let Some(answer) = scores.add(&mut answerer, task, &settings).map_err(|e| e.at(place))? {
            answers += &format!("{}\n", json!({"question": task.question(), "answer": answer}));
        }
        phase.advance();
        if observer.stop_requested() {
            return Err(EngineError::Stopped { step: 0 });
        }
    }
    let results: BTreeMap<String, f64> =
        scores.values().into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let summary = publish(&order.out, |folder| {
        let path = folder.join(RESULTS);
        let text = serde_json::to_vec_pretty(&results).map_err(std::io::Error::other);
        text.and_then(|text| std::fs::write(&path, text)).map_err(|e| EngineError::io(&path, e))?;
        if !answers.is_empty() {
            let path = folder.join(ANSWERS);
            std::fs::write(&path, answers).map_err(|e| EngineError::io(&path, e))?;
        }
        Ok(TrainSummary {
            device,
            steps: tasks.len() as u64,
            rows: tasks.len() as u64,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_select_the_metric() {
        let read = |row: serde_json::Value| Task::read(&row);
        assert!(matches!(read(json!({"text": "a"})), Ok(Task::Text(_))));
        let choices = json!({"question": "q", "choices": ["a", "b"], "answer": "b"});
        assert!(matches!(read(choices), Ok(Task::Choice { answer: 1, .. })));
        let exact = json!({"prompt": "q", "answer": "b"});
        assert!(matches!(read(exact), Ok(Task::Exact { .. })));
        assert!(matches!(read(json!({"question": "q"})), Ok(Task::Open { .. })));
        for bad in [
            json!({"question": "q", "choices": ["a"], "answer": 1}),
            json!({"question": "q", "pattern": "("}),
            json!({"rows": 1}),
        ] {
            assert!(read(bad.clone()).is_err(), "{bad}");
        }
    }
}
