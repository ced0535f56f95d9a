//! Enums of the recipe values of reinforcement learning, named as in TRL.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Unit that has a probability ratio.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImportanceSampling {
    /// Each token.
    #[default]
    Token,
    /// Each completion, by the geometric mean of its tokens' ratios (GSPO, arXiv 2507.18071).
    Sequence,
}

/// Combination of several rewards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RewardAggregation {
    /// Compares weighted sums within a group.
    #[default]
    SumThenNormalize,
    /// Standardises each reward within its group first (GDPO, arXiv 2601.05242).
    NormalizeThenSum,
}

/// Estimator of the KL divergence from sampled tokens, with `d = ln π_ref − ln π`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KlEstimator {
    /// `−d`.
    #[default]
    K1,
    /// `eᵈ − 1 − d`.
    K3,
}

/// Answers to one prompt that `task: generate` writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Keep {
    /// Each completion, in a row of its own.
    #[default]
    All,
    /// The completion with the highest reward, and among equals the first that ended.
    Best,
    /// One row for preference training, with the best completion as `chosen` and the worst as
    /// `rejected`.
    Pairs,
}
