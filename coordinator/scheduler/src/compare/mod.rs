//! Comparison of training jobs, for `fleetune compare` and the web page.
//!
//! ```text
//!   recipes, inputs ──▶ keys ─────┐
//!   evaluations, scores ─▶ metrics ┼─▶ rows, best first ─▶ seeds ─▶ Comparison ─▶ csv
//!   held-out rows, tasks ─▶ warnings                               └─▶ Study ◀─ baselines
//! ```
//!
//! `versions` compares registered versions, which have scores but no job, by the same rules.

pub mod baselines;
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
mod seeds;
pub mod study;
pub mod table;
pub mod versions;
mod warnings;

#[cfg(test)]
mod tests;

pub use self::csv::{csv_table, to_csv};
pub use comparable::name_jobs;
pub use contest::{Contender, Contest};
pub use metrics::usual_goal;
pub use order::UnknownColumn;
pub use report::{Comparison, Measurement, Metric, MetricSource, Row, SeedGroup, Spread};
pub use table::Order;
