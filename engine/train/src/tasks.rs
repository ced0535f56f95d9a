//! Evaluation of a model on tasks: texts, training rows, multiple choice, exact answers and patterns.

mod read;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use fleetune_compute::memory::{self, MemoryLimit};
use fleetune_compute::open_backend;
use fleetune_data::{Conversation, Example};
use fleetune_model::generate::{Generator, Settings};
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{EvalOrder, PeakSource, TrainSummary, TrainerEvent};
use regex::Regex;
use serde_json::{Value, json};

pub use self::read::TaskFile;
use crate::result::publish;
use crate::{EngineError, Observer, Result};

/// Name of the file with the results.
const RESULTS: &str = "results.json";
/// Name of the file with the generated answers.
const ANSWERS: &str = "answers.jsonl";

/// Row of an evaluation file.
#[derive(Debug)]
pub enum Task {
    /// Text whose loss is measured.
    Text(String),
    /// Row in a format of training data. Its loss is measured on the tokens that training learns.
    Example(Example),
    /// Question with several answers, of which the most likely one counts.
    Choice {
        /// The question.
        question: String,
        /// All answers.
        choices: Vec<String>,
        /// Index of the right answer.
        answer: usize,
    },
    /// Question whose generated answer must be equal to this one.
    Exact {
        /// The question.
        question: String,
        /// The right answer.
        answer: String,
    },
    /// Question whose generated answer must match a regular expression.
    Pattern {
        /// The question.
        question: String,
        /// The regular expression.
        pattern: Regex,
    },
    /// Question whose generated answer is only written down.
    Open {
        /// The question.
        question: String,
    },
}

impl Task {
    /// Reads a row. Its columns select the kind of task.
    ///
    /// # Errors
    /// A message with the column that is missing or invalid.
    pub fn read(row: &Value) -> std::result::Result<Self, String> {
        read::task(row.as_object().ok_or("expected a JSON object")?.clone())
    }

    /// Returns the question, if the task has one.
    #[must_use]
    pub fn question(&self) -> Option<&str> {
        match self {
            Self::Text(_) | Self::Example(_) => None,
            Self::Choice { question, .. }
            | Self::Exact { question, .. }
            | Self::Pattern { question, .. }
            | Self::Open { question } => Some(question),
        }
    }

    /// Returns the expected tokens of the longest task, without a tokenizer: one for every two
    /// bytes, and 64 for a chat template.
    #[must_use]
    pub fn tokens_of_longest(tasks: &[Self]) -> u32 {
        let bytes = |task: &Self| match task {
            Self::Text(text) => text.len(),
            Self::Example(example) => example.text_bytes(),
            Self::Choice { question, choices, .. } => {
                question.len() + choices.iter().map(String::len).max().unwrap_or(0)
            }
            _ => task.question().map_or(0, str::len),
        };
        u32::try_from(tasks.iter().map(bytes).max().unwrap_or(0) / 2 + 64).unwrap_or(u32::MAX)
    }

    /// Reads the first `limit` rows of a file, as [`TaskFile::read`] does.
    ///
    /// # Errors
    /// [`EngineError::input`] with the line of an invalid row.
    pub fn read_file(path: &Path, limit: usize) -> Result<Vec<Self>> {
        TaskFile::read(path, limit).map(|file| file.tasks)
    }
}

/// Results of a model.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scores {
    /// Negative log-likelihood of all texts in nats, and their tokens.
    texts: (f64, usize),
    /// Rows, and how many were right by log-likelihood, and by log-likelihood per character.
    choices: (usize, usize, usize),
    /// Rows with a generated answer, and how many were right.
    answers: (usize, usize),
}

impl Scores {
    /// Measures a task. Returns the generated answer, if there is one.
    ///
    /// # Errors
    /// Any [`EngineError`] of the model.
    pub fn add(
        &mut self,
        answerer: &mut Generator,
        task: &Task,
        settings: &Settings,
    ) -> Result<Option<String>> {
        let generated = |answerer: &Generator, question: &str| {
            let conversation = Conversation::question(question);
            answerer.answer(&conversation, settings, |_| {}).map(|answer| answer.text)
        };
        match task {
            Task::Example(example) => {
                let row = example.encode(answerer.tokenizer(), answerer.spec())?;
                let found = answerer.log_likelihood_of(&row)?;
                self.texts.0 -= found.sum;
                self.texts.1 += found.tokens;
            }
            Task::Text(text) => {
                let found = answerer.log_likelihoods(&[("", text)])?[0];
                self.texts.0 -= found.sum;
                self.texts.1 += found.tokens;
            }
            Task::Choice { question, choices, answer } => {
                let spaced: Vec<_> = choices.iter().map(|choice| format!(" {choice}")).collect();
                let texts: Vec<_> =
                    spaced.iter().map(|c| (question.as_str(), c.as_str())).collect();
                let sums = answerer.log_likelihoods(&texts)?;
                let sums: Vec<f64> = sums.iter().map(|found| found.sum).collect();
                let by_length = sums.iter().zip(choices);
                let by_length: Vec<f64> = by_length
                    .map(|(sum, choice)| sum / choice.chars().count().max(1) as f64)
                    .collect();
                self.choices.0 += 1;
                self.choices.1 += usize::from(largest(&sums) == Some(*answer));
                self.choices.2 += usize::from(largest(&by_length) == Some(*answer));
            }
            Task::Exact { question, answer } => {
                self.answers.0 += 1;
                let found = generated(answerer, question)?;
                self.answers.1 += usize::from(found.trim() == answer.trim());
                return Ok(Some(found));
            }
            Task::Pattern { question, pattern } => {
                self.answers.0 += 1;
                let found = generated(answerer, question)?;
                self.answers.1 += usize::from(pattern.is_match(&found));
                return Ok(Some(found));
            }
            Task::Open { question } => return generated(answerer, question).map(Some),
        }
        Ok(None)
    }

    /// Returns the measured values by name. The names are those of lm-evaluation-harness.
    #[must_use]
    pub fn values(&self) -> Vec<(&'static str, f64)> {
        let share = |right: usize, rows: usize| right as f64 / rows as f64;
        let mut values = Vec::new();
        if self.texts.1 > 0 {
            let loss = self.texts.0 / self.texts.1 as f64;
            values.extend([("loss", loss), ("perplexity", loss.exp())]);
        }
        let (rows, right, right_by_length) = self.choices;
        if rows > 0 {
            let by_length = share(right_by_length, rows);
            values.extend([("acc", share(right, rows)), ("acc_norm", by_length)]);
        }
        if self.answers.0 > 0 {
            values.push(("exact_match", share(self.answers.1, self.answers.0)));
        }
        values
    }
}

/// Returns the index of the largest value; of the first one if several are equal.
fn largest(values: &[f64]) -> Option<usize> {
    let indexed = values.iter().enumerate().rev();
    indexed.max_by(|a, b| a.1.total_cmp(b.1)).map(|(index, _)| index)
}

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
        let read = |row: Value| Task::read(&row);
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

    #[test]
    fn the_first_of_equal_choices_counts() {
        assert_eq!(largest(&[-2.0, -1.0, -1.0]), Some(1));
        assert_eq!(largest(&[]), None);
    }
}
