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
//! micro-batch. The caller divides them by the number of rows of the whole step. Losses of
//! sampled answers divide by a [`StepSize`] themselves. Names, signs and
//! constants follow TRL, and the tests compare with TRL's values.

mod advantage;
mod answer;
mod clipping;
mod cpo;
mod dpo;
mod grpo;
mod kto;
mod logistic;
mod metrics;
mod online_dpo;
mod orpo;
mod ppo;
mod reward;
mod rloo;
mod sequence;
mod statistics;
mod token;

pub use advantage::{
    grpo_advantages, has_spread, leave_one_out, metrics_of_rewards, weighted_sums,
};
pub use answer::{Answer, PolicyLoss, StepSize};
pub use cpo::cpo;
pub use dpo::dpo;
pub use grpo::{TRAINED_ENTROPY, grpo};
pub use kto::{LabelledCompletion, kto};
pub use metrics::MetricAccumulator;
pub use online_dpo::online_dpo;
pub use orpo::orpo;
pub use ppo::{Episode, Targets, kl_estimate, ppo_policy, ppo_targets, ppo_value};
pub use reward::reward;
pub use rloo::rloo;
pub use sequence::{CompletionLoss, Sequence};
pub use statistics::Moments;
pub(crate) use token::token_loss;
