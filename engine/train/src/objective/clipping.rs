//! The clipped surrogate loss of PPO (arXiv 1707.06347), which GRPO and RLOO use too.

use super::answer::indicator;
use super::{MetricAccumulator, Moments};

/// Bounds of a probability ratio.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clipping {
    pub(super) low: f64,
    pub(super) high: f64,
    /// Largest ratio whatever the advantage.
    pub(super) cap: f64,
}

impl Clipping {
    /// Returns the bounds `1 − below` and `1 + above`.
    pub(super) fn around_one(below: f64, above: f64) -> Self {
        Self { low: 1.0 - below, high: 1.0 + above, cap: f64::INFINITY }
    }

    /// Returns `−min(ratio · advantage, clip(ratio) · advantage)` and its derivative by `ln ratio`.
    pub(super) fn loss(self, ratio: f64, advantage: f64) -> (f64, f64) {
        let plain = ratio.min(self.cap) * advantage;
        let clipped = ratio.clamp(self.low, self.high) * advantage;
        let follows = if plain <= clipped {
            ratio <= self.cap
        } else {
            (self.low..=self.high).contains(&ratio)
        };
        (-plain.min(clipped), if follows { -ratio * advantage } else { 0.0 })
    }

    /// Adds the shares of clipped ratios of one answer to `metrics`.
    pub(super) fn record(self, metrics: &mut MetricAccumulator, ratios: &[f64], advantage: f64) {
        let low = || ratios.iter().map(|it| indicator(*it < self.low && advantage < 0.0));
        let high =
            || ratios.iter().map(|it| indicator(it.min(self.cap) > self.high && advantage > 0.0));
        metrics.add("clip_ratio/low_mean", low());
        metrics.add("clip_ratio/high_mean", high());
        metrics.add("clip_ratio/region_mean", low().zip(high()).map(|(low, high)| low + high));
        if !ratios.is_empty() {
            metrics.add_to_minimum("clip_ratio/low_min", Moments::of(low()).mean);
            metrics.add_to_maximum("clip_ratio/high_max", Moments::of(high()).mean);
        }
    }
}
