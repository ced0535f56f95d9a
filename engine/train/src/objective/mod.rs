//! Loss functions of sequence log-probabilities, with their gradients.
//!
//! ```text
//!   model ─▶ log-probabilities of labelled tokens ─▶ objective ─▶ loss, gradient, metrics
//!     ▲                                                                    │
//!     └────────────── backward pass, which recomputes logits ──────────────┘
//! ```
//!
//! All functions are pure and compute in f64. `model` provides the log-probabilities and propagates
//! the gradients, and `train` runs the optimizer steps. Losses are **sums** over the rows of a
//! micro-batch. The caller divides them by the number of rows of the whole step. Names, signs and
//! constants follow TRL, and the tests compare with TRL's values.

mod cpo;
mod dpo;
mod kto;
mod logistic;
mod metrics;
mod orpo;
mod reward;
mod sequence;

pub use cpo::cpo;
pub use dpo::dpo;
pub use kto::{LabelledCompletion, kto};
pub use metrics::MetricAccumulator;
pub use orpo::orpo;
pub use reward::reward;
pub use sequence::{CompletionLoss, Sequence};
