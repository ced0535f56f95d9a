//! Axes with ticks at round values.

use fleetune_shared::recipe::keys::Key;

use crate::output::{cut_apart, short_key, shortened};

/// Mapping of values to places from 0 to 1.
#[derive(Clone, Debug)]
pub(super) struct Axis {
    /// Ends of the axis; their common logarithms if it is logarithmic.
    low: f64,
    high: f64,
    pub(super) is_logarithmic: bool,
    /// Values with their labels, ascending.
    pub(super) ticks: Vec<(f64, String)>,
}

/// Part of the range of values that is added at each end.
const MARGIN: f64 = 0.05;
/// Largest magnitude of a value, so that the distance between two is finite.
const VALUE_MAX: f64 = 1e300;

impl Axis {
    /// Returns an axis with about `ticks` ticks. It is logarithmic if the largest value is at least
    /// `ratio` times the smallest. NaN and infinite values are ignored.
    pub(super) fn of(values: impl Iterator<Item = f64>, ticks: usize, ratio: f64) -> Self {
        let finite = values.filter(|it| it.is_finite()).map(|it| it.clamp(-VALUE_MAX, VALUE_MAX));
        let ends = finite.map(|it| (it, it)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        let (low, high) = ends.unwrap_or((0.0, 1.0));
        if low > 0.0 && high >= low * ratio {
            return Self::logarithmic(low.log10(), high.log10(), ticks);
        }
        let is_point = high - low <= (high.abs() * 1e-9).max(1e-200);
        let margin = if is_point { (high.abs() * MARGIN).max(0.5) } else { (high - low) * MARGIN };
        // The wide margin of a flat metric would suggest negative values.
        let least = if is_point && low >= 0.0 { 0.0 } else { f64::NEG_INFINITY };
        Self::linear((low - margin).max(least), high + margin, ticks, 0.0)
    }

    /// Returns an axis of whole numbers from 0 to `last`.
    pub(super) fn counting(last: f64, ticks: usize) -> Self {
        Self::linear(0.0, last.max(1.0) * 1.02, ticks, 1.0)
    }

    /// Returns an axis on which each name has its index as its value.
    pub(super) fn named(names: &[String]) -> Self {
        let ticks = names.iter().enumerate().map(|(at, name)| (at as f64, name.clone())).collect();
        Self { low: -0.5, high: names.len().max(1) as f64 - 0.5, is_logarithmic: false, ticks }
    }

    fn linear(low: f64, high: f64, ticks: usize, step_min: f64) -> Self {
        let least = ((high - low) / ticks as f64).max(step_min);
        let power = 10_f64.powf(least.log10().floor());
        let factor = [1.0, 2.0, 5.0].into_iter().find(|factor| factor * power >= least);
        let step = factor.unwrap_or(10.0) * power;
        let exponent = (step.log10() + 1e-9).floor();
        let largest = low.abs().max(high.abs());
        let label = |value: f64| match value {
            0.0 if exponent < -4.0 || largest >= 1e7 => "0".to_owned(),
            _ if (1e-3..1e7).contains(&largest) || exponent.abs() <= 4.0 => {
                format!("{value:.*}", (-exponent).max(0.0) as usize)
            }
            _ => format!("{value:.*e}", (value.abs().log10().floor() - exponent).max(0.0) as usize),
        };
        let multiples = (low / step).ceil() as i64..=(high / step).floor() as i64;
        let ticks = multiples.map(|n| n as f64 * step).map(|value| (value, label(value))).collect();
        Self { low, high, is_logarithmic: false, ticks }
    }

    fn logarithmic(low: f64, high: f64, ticks: usize) -> Self {
        let (low, high) = (low - (high - low) * MARGIN, high + (high - low) * MARGIN);
        let per_decade = ticks as f64 / (high - low);
        let factors: &[u8] = match per_decade {
            3.0.. => &[1, 2, 5],
            2.0.. => &[1, 3],
            _ => &[1],
        };
        let decades = (low.floor() as i32..=high.floor() as i32)
            .filter(|decade| decade % (1.0 / per_decade).ceil() as i32 == 0);
        let is_plain = low >= -2.5 && high < 5.0;
        let tick = |factor: u8, decade: i32| {
            let value = f64::from(factor) * 10_f64.powi(decade);
            let digits = usize::try_from(-decade).unwrap_or(0);
            (
                value,
                if is_plain { format!("{value:.digits$}") } else { format!("{factor}e{decade}") },
            )
        };
        let ticks = decades.flat_map(|decade| factors.iter().map(move |it| tick(*it, decade)));
        let ticks = ticks.filter(|(value, _)| (low..=high).contains(&value.log10())).collect();
        Self { low, high, is_logarithmic: true, ticks }
    }

    /// Writes the ticks with `digits` decimals, and drops those that would be rounded. If none would remain,
    /// the ticks stay as they are.
    pub(super) fn with_digits(mut self, digits: Option<usize>) -> Self {
        let Some(digits) = digits else { return self };
        let exact = |(value, _): &(f64, String)| {
            let label = format!("{value:.digits$}");
            let error = (label.parse::<f64>().ok()? - value).abs();
            (error <= value.abs() * 1e-9).then_some((*value, label))
        };
        let ticks = Vec::from_iter(self.ticks.iter().filter_map(exact));
        if !ticks.is_empty() {
            self.ticks = ticks;
        }
        self
    }

    /// Returns the labels of the ticks in at most `most` characters, with the parts in which they differ.
    pub(super) fn labels(&self, most: usize) -> Vec<String> {
        cut_apart(&Vec::from_iter(self.ticks.iter().map(|(_, label)| label.clone())), most)
    }

    /// Returns the place of a value, from 0 to 1.
    pub(super) fn place(&self, value: f64) -> f64 {
        let value = if self.is_logarithmic { value.log10() } else { value };
        ((value - self.low) / (self.high - self.low)).clamp(0.0, 1.0)
    }

    /// Returns the title of the axis in at most `most` characters. It says if the axis is logarithmic.
    pub(super) fn title(&self, name: &str, most: usize) -> String {
        let scale = if self.is_logarithmic { " (log scale)" } else { "" };
        let is_long_key = name.len() + scale.len() > most && Key::named(name).is_some();
        let name = if is_long_key { short_key(name) } else { name.to_owned() };
        shortened(&(name + scale), most)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    fn labels(axis: &Axis) -> Vec<&str> {
        axis.ticks.iter().map(|(_, label)| label.as_str()).collect()
    }

    #[test]
    fn ticks_are_round() {
        let of = |values: [f64; 2]| Axis::of(values.into_iter(), 5, 20.0);
        assert_eq!(labels(&of([1.51, 2.37])), ["1.6", "1.8", "2.0", "2.2", "2.4"]);
        assert_eq!(labels(&of([2.5e-5, 0.0215])), ["1e-4", "1e-3", "1e-2"]);
        assert_eq!(labels(&of([0.2, 6.0])), ["0.2", "0.5", "1", "2", "5"]);
        assert_eq!(labels(&of([1.1e-5, 4.9e-5])), ["1e-5", "2e-5", "3e-5", "4e-5", "5e-5"]);
        assert_eq!(labels(&Axis::counting(3.0, 8)), ["0", "1", "2", "3"]);
    }

    #[test]
    fn chosen_digits_never_misstate_a_tick() {
        let of = |digits| Axis::of([0.42, 0.63].into_iter(), 7, 20.0).with_digits(Some(digits));
        assert_eq!(labels(&of(3)), ["0.450", "0.500", "0.550", "0.600"]);
        assert_eq!(labels(&of(1)), ["0.5", "0.6"]);
        assert_eq!(labels(&of(0)), ["0.45", "0.50", "0.55", "0.60"]);
    }

    #[test]
    fn narrow_axes_keep_their_key_and_their_values_apart() {
        let axis = Axis::named(&["org/pythia-70m".into(), "org/pythia-410m".into()]);
        assert_eq!(axis.labels(9), ["…thia-70m", "…hia-410m"]);
        assert_eq!(axis.title("model_name_or_path", 12), "model");
    }

    #[test]
    fn a_flat_metric_gets_negative_ticks_only_if_it_is_negative() {
        let first = |value: f64| Axis::of([value; 3].into_iter(), 5, 20.0).ticks[0].0;
        assert_eq!([0.0, 0.25].map(first), [0.0, 0.0]);
        assert!(first(-0.25) < -0.25);
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn any_values_get_a_few_different_ticks(first: f64, second: f64, near in 0.0..1e-6_f64) {
            for values in [[first, second], [first, first * (1.0 + near)], [first, f64::NAN]] {
                let axis = Axis::of(values.into_iter(), 6, 20.0);
                let labels = labels(&axis);
                prop_assert!((1..=8).contains(&labels.len()), "{axis:?}");
                prop_assert!(labels.windows(2).all(|pair| pair[0] != pair[1]), "{axis:?}");
                prop_assert!(!axis.place(first).is_nan() || !first.is_finite(), "{axis:?}");
            }
        }
    }
}
