//! Search space of a sweep: the range of each parameter, and points in it.

use super::random::RandomStream;

/// Range of one parameter.
#[derive(Clone, Debug, PartialEq)]
pub enum Domain {
    /// Numbers from `low` to `high`, both included.
    Number {
        /// Lower bound.
        low: f64,
        /// Upper bound.
        high: f64,
        /// Whether samples are uniform in the logarithm.
        log: bool,
        /// Distance between allowed numbers, counted from `low`. `None` allows all.
        step: Option<f64>,
    },
    /// One of several values, by index.
    Choice {
        /// Number of values.
        count: usize,
    },
}

/// Values of all parameters, in the order of the space. Values of a [`Domain::Choice`] are indices.
/// `None` is a parameter that its condition excludes.
pub type Point = Vec<Option<f64>>;

impl Domain {
    /// Returns a random value.
    pub(super) fn sample(&self, draws: &mut RandomStream) -> f64 {
        self.quantile(draws.next())
    }

    /// Returns the value below which a part `u` of all samples lies.
    pub(super) fn quantile(&self, u: f64) -> f64 {
        match self {
            Self::Choice { count } => (u * *count as f64).floor(),
            Self::Number { log, .. } => {
                let (low, high) = self.bounds();
                let x = low + u * (high - low);
                self.rounded(if *log { libm::exp(x) } else { x })
            }
        }
    }

    /// Returns every choice, or the least and the largest number that can be drawn.
    pub(super) fn extremes(&self) -> Vec<f64> {
        match self {
            Self::Choice { count } => (0..*count).map(|index| index as f64).collect(),
            Self::Number { low, high, .. } => vec![*low, *high],
        }
    }

    /// Returns the range in which values are continuous: half a step wider at both ends, and in
    /// logarithms if the range is logarithmic.
    pub(super) fn bounds(&self) -> (f64, f64) {
        match self {
            Self::Choice { count } => (0.0, *count as f64),
            Self::Number { low, high, log, step } => {
                let half = step.unwrap_or(0.0) / 2.0;
                let of = |x: f64| if *log { libm::log(x) } else { x };
                (of(low - half), of(high + half))
            }
        }
    }

    /// Returns the nearest allowed number.
    pub(super) fn rounded(&self, x: f64) -> f64 {
        match self {
            Self::Number { low, high, step: Some(step), .. } => {
                (low + libm::rint((x - low) / step) * step).clamp(*low, *high)
            }
            Self::Number { low, high, .. } => x.clamp(*low, *high),
            Self::Choice { .. } => x,
        }
    }
}
