//! Test of whether two models differ by more than the choice of rows explains.

use schemars::JsonSchema;
use serde::Serialize;

use crate::answers::{Answers, Metric};
use crate::contrast::Contrast;
use crate::statistics::Share;

/// Difference between the right answers of two models.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Difference {
    /// Metric that is compared.
    #[schemars(with = "serde_json::Value")]
    pub metric: Metric,
    /// Score of the first model, as in [`analysis.scores`](#error-analysis).
    pub first: Share,
    /// [The same](#error-analysis) for the second model.
    pub second: Share,
    /// Rows that only one model gets right; `null` unless both answered the same rows.
    pub paired: Option<Discordant>,
    /// Two-sided p-value of McNemar's exact test if the rows are paired, and else of Fisher's.
    /// Paired rows with repeated prompts get a permutation test.
    pub p_value: f64,
    /// Whether the p-value is 0.05 or more.
    pub within_noise: bool,
    /// The finding in words.
    pub text: String,
}

/// Rows that only one of two models gets right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Discordant {
    /// Those of the first.
    pub only_first: usize,
    /// Those of the second.
    pub only_second: usize,
}

impl Answers {
    /// Compares two models by `metric`, or else by the main one. `None` unless both have it.
    #[must_use]
    pub fn difference(&self, other: &Self, metric: Option<Metric>) -> Option<Difference> {
        let metric = metric.or(self.analysis().metric)?;
        let share = |of: &Self| of.analysis().scores.get(&metric).copied();
        let (first, second) = (share(self)?, share(other)?);
        let Contrast { paired, p_value, within_noise, text, .. } =
            Contrast::named(self, other, metric.name())?;
        let paired = paired.map(|it| Discordant { only_first: it.higher, only_second: it.lower });
        // Shares always have a test.
        let (p_value, within_noise) = p_value.zip(within_noise)?;
        Some(Difference { metric, first, second, paired, p_value, within_noise, text })
    }
}
