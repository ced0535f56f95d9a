//! Mean and deviation of rewards.

/// Mean and unbiased variance of some values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Moments {
    /// NaN without values.
    pub mean: f64,
    /// NaN for fewer than two values.
    pub variance: f64,
}

impl Moments {
    /// Computes the moments. Equal values have exactly their mean and a variance of 0.
    #[must_use]
    pub fn of(values: impl IntoIterator<Item = f64>) -> Self {
        let values: Vec<f64> = values.into_iter().collect();
        let (first, count) = (values.first().copied().unwrap_or(f64::NAN), values.len() as f64);
        let mean = first + values.iter().map(|value| value - first).sum::<f64>() / count;
        let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
        Self { mean, variance: if count < 2.0 { f64::NAN } else { squares / (count - 1.0) } }
    }

    /// Computes the moments of the scores that exist.
    #[must_use]
    pub fn of_scores(scores: &[Option<f64>]) -> Self {
        Self::of(scores.iter().flatten().copied())
    }

    /// Returns the standard deviation.
    #[must_use]
    pub fn deviation(self) -> f64 {
        self.variance.sqrt()
    }
}

/// Returns the quantile `share` of `values` with linear interpolation, or `None` without values.
pub(super) fn quantile(mut values: Vec<f64>, share: f64) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    let place = share * values.len().checked_sub(1)? as f64;
    let (below, above) = (values[place.floor() as usize], values[place.ceil() as usize]);
    Some(below + (above - below) * place.fract())
}
