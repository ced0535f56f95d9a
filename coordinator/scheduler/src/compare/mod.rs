//! Comparison of training jobs, for `fleetune compare` and the web page.
//!
//! ```text
//!   recipes, inputs ──▶ keys ─────┐
//!   evaluations, scores ─▶ metrics ┼─▶ rows, best first ─▶ seeds ─▶ Comparison ─▶ csv
//!   conditions ─▶ verdict: what ranks                              └─▶ Study ◀─ baselines
//! ```
//!
//! A registered version is a row too. It has scores but no job, so `scored` measures it.

pub mod baselines;
mod column_names;
pub mod columns;
pub mod comparable;
pub mod contest;
pub mod csv;
pub mod direction;
mod files;
mod keys;
mod metrics;
pub mod order;
mod replaced;
mod report;
pub mod run;
pub mod scored;
mod seeds;
pub mod short_table;
pub mod study;
pub mod table;
pub(crate) mod trainings;
pub mod value_texts;
mod verdict;
pub mod wording;

#[cfg(test)]
mod tests;

pub use self::csv::{csv_table, to_csv};
pub use comparable::name_jobs;
pub use contest::{Contender, Contest};
pub(crate) use metrics::cost;
pub use metrics::{measures_last_weights, usual_goal};
pub use order::UnknownColumn;
pub use report::{
    Comparison, Contestant, Measurement, Metric, MetricSource, Row, SeedGroup, Spread,
};
pub use table::Order;
