//! Confidence intervals and exact tests for counts of right answers.

use schemars::JsonSchema;
use serde::Serialize;
use statrs::function::beta::beta_reg;

use crate::prompts::Prompts;

/// Quantile 0.975 of the standard normal distribution.
const Z: f64 = 1.959_963_984_540_054;

/// Value of a score with its 95 % confidence interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Estimate {
    /// Score of all rows.
    pub value: f64,
    /// Number of scored rows.
    pub rows: usize,
    /// Rows that score 1, if the score is a mean and all others score 0; else `null`.
    pub right: Option<usize>,
    /// Lower end of its confidence interval, or `null`: Wilson's if there is `right`, and else of a
    /// bootstrap, which needs two prompts.
    pub low: Option<f64>,
    /// Upper end.
    pub high: Option<f64>,
}

/// Share of right answers, with Wilson's 95 % score interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Share {
    /// Right answers.
    pub right: usize,
    /// All answers.
    pub rows: usize,
    /// Their quotient.
    pub value: f64,
    /// Lower end of the confidence interval.
    pub low: f64,
    /// Its upper end.
    pub high: f64,
}

impl Share {
    /// Returns the share of `right` rows among those of `prompts`; `None` without rows.
    pub(crate) fn of(right: usize, prompts: &Prompts) -> Option<Self> {
        let (rows, rows_per_draw) = (prompts.rows(), prompts.rows_per_draw());
        let n = rows as f64 / rows_per_draw;
        let low = |count: usize| {
            let k = count as f64 / rows_per_draw;
            let half = Z * (k * (n - k) / n + Z * Z / 4.0).sqrt();
            if count == 0 { 0.0 } else { (k + Z * Z / 2.0 - half) / (n + Z * Z) }
        };
        let (value, high) = (right as f64 / rows as f64, 1.0 - low(rows - right));
        (rows > 0).then(|| Self { right, rows, value, low: low(right), high })
    }

    /// Returns it with the counts of independent draws in place of those of the rows of `prompts`.
    pub(crate) fn in_draws(self, prompts: &Prompts) -> Self {
        let draws = (self.rows as f64 / prompts.rows_per_draw()).round();
        Self { right: (self.value * draws).round() as usize, rows: draws as usize, ..self }
    }
}

/// Returns the two-sided p-value of McNemar's exact test, from the rows that only one model gets right.
pub(crate) fn mcnemar(only_first: usize, only_second: usize) -> f64 {
    let rows = only_first + only_second;
    let chance = |count| (ln_choose(rows, count) - rows as f64 * std::f64::consts::LN_2).exp();
    (2.0 * (0..=only_first.min(only_second)).map(chance).sum::<f64>()).min(1.0)
}

/// Returns the two-sided p-value of Fisher's exact test.
pub(crate) fn fisher(first: Share, second: Share) -> f64 {
    let right = first.right + second.right;
    let all = ln_choose(first.rows + second.rows, right);
    let ln_chance = |own| ln_choose(first.rows, own) + ln_choose(second.rows, right - own) - all;
    // The margin keeps a table that is exactly as likely, whatever the rounding.
    let observed = ln_chance(first.right) + 1e-7;
    let tables = (right.saturating_sub(second.rows)..=right.min(first.rows)).map(ln_chance);
    tables.filter(|it| *it <= observed).map(f64::exp).sum::<f64>().min(1.0)
}

/// Returns the chance of `count` or more hits in `draws`, each a hit with the chance `share`. The regularised
/// incomplete beta function extends this binomial tail to counts that are not whole.
pub fn chance_of_at_least(count: f64, draws: f64, share: f64) -> f64 {
    // Metrics of a diverged run can be NaN, which the function refuses.
    if count > 0.0 && draws - count > -1.0 && !share.is_nan() {
        beta_reg(count, draws - count + 1.0, share.clamp(0.0, 1.0))
    } else {
        1.0
    }
}

/// Returns the chance of `count` or fewer hits in `draws`, each a hit with the chance `share`.
pub fn chance_of_at_most(count: f64, draws: f64, share: f64) -> f64 {
    chance_of_at_least(draws - count, draws, 1.0 - share)
}

fn ln_choose(all: usize, chosen: usize) -> f64 {
    let ln_factorial = |n: usize| libm::lgamma(n as f64 + 1.0);
    ln_factorial(all) - ln_factorial(chosen) - ln_factorial(all - chosen)
}
