//! Evaluation of a model on tasks: texts, training rows, multiple choice, answers and scorers.
//!
//! ```text
//!   file ─▶ TaskSet ─▶ Encoded ─▶ Measurement ─▶ Scores, answers ─▶ Rewards, Scorers ─▶ Report
//!              ▲ ModelFormat ▲         ▲ stored weights (Evaluator), or a run's (TrainingTasks)
//! ```

pub mod asking;
mod baselines;
#[cfg(test)]
mod call_tests;
mod cells;
mod classes;
mod divergence;
mod encode;
mod environment;
mod evaluator;
mod fewshot;
pub mod fewshot_draw;
pub mod first_rows;
pub mod images;
mod in_training;
mod item;
pub mod job;
pub mod job_files;
#[cfg(test)]
mod label_tests;
mod measure;
pub mod of_base;
pub mod options;
pub mod read;
#[cfg(test)]
mod recorded;
mod records;
pub mod references;
mod repeats;
mod report;
mod rewards;
mod scored_rows;
pub mod scorers;
mod scores;
mod spoiled;
mod stops;
mod survey;
mod verdict;
mod workload;

pub use self::evaluator::{Candidate, Evaluator};
pub(crate) use self::in_training::{TaskSizing, TrainingTasks};
pub use self::job::{evaluate, evaluate_with};
pub use self::options::EvalOptions;
pub use self::read::TaskSet;
pub use self::report::Report;
pub(crate) use self::report::with_short_runs;
pub(crate) use self::rewards::Rewards;
pub(crate) use self::scorers::try_scorers;
pub use self::scores::Scores;
pub(crate) use self::verdict::is_right_reply;
