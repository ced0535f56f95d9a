//! Real lengths of timed rows. Work is counted in tokens up to `max_length`, but only real ones take time.

use super::comparison::mean;
use super::timings::WeightedTiming;
use super::work_kind::WorkKey;

/// Share of `max_length` above which rows are taken to grow with it, as cut or packed ones do.
const FULL_SHARE: f64 = 0.5;

/// Geometric means over some timings, in tokens. `max_length` counts as a power of two.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowLength {
    real: f64,
    limit: f64,
}

impl RowLength {
    /// Returns the lengths in timings; `None` if no trainer has counted tokens.
    pub(super) fn of(timings: &[WeightedTiming<'_>]) -> Option<Self> {
        let real = timings.iter().filter_map(|it| {
            let share = it.timing.resident_token_rate()? * it.steps_ms() / 1e3 / it.timing.units;
            Some(((share.min(1.0) * limit_of(it.timing.key)).ln(), it.weight))
        });
        let limits = timings.iter().map(|it| (limit_of(it.timing.key).ln(), it.weight));
        Some(Self { real: mean(real)?.exp(), limit: mean(limits)?.exp() })
    }

    /// Returns the factor on the cost of a unit for work with such rows and its own `max_length`.
    pub(super) fn cost_factor(self, key: WorkKey) -> f64 {
        let share = self.real / self.limit;
        if share > FULL_SHARE { 1.0 } else { (self.real / limit_of(key)).min(1.0) / share }
    }
}

fn limit_of(key: WorkKey) -> f64 {
    key.text.length.upper_bound() as f64
}
