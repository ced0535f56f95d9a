//! Test of the difference between two configurations, each trained with several seeds.

use serde::{Deserialize, Serialize};
use statrs::distribution::{ContinuousCDF, StudentsT};

use crate::contrast::{SIGNIFICANCE, finding};

/// Outcome of Welch's t-test on the scores of the seeds. It covers the randomness of training, but
/// not the choice of the rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SeedContrast {
    /// First mean less the second.
    pub change: f64,
    /// Two-sided p-value; `None` if neither score varies between seeds.
    pub p_value: Option<f64>,
    /// Whether the p-value is 0.05 or more.
    pub within_noise: Option<bool>,
    /// The finding in words, which start with the name of the score.
    pub text: String,
}

impl SeedContrast {
    /// Tests two samples, each given by its size of two or more, its mean and its sample standard
    /// deviation. The degrees of freedom are those of Welch and Satterthwaite.
    pub fn of(score: &str, samples: [(usize, f64, f64); 2]) -> Self {
        let [(first_n, first_mean, _), (second_n, second_mean, _)] = samples;
        let change = first_mean - second_mean;
        let [first, second] = samples.map(|(n, _, std)| std * std / n as f64);
        let freedom = (first + second).powi(2)
            / (first.powi(2) / (first_n - 1) as f64 + second.powi(2) / (second_n - 1) as f64);
        let error = (first + second).sqrt();
        // The mean of equal values can differ from them by rounding.
        let varies = error > 1e-12 * first_mean.abs().max(second_mean.abs());
        let distribution = StudentsT::new(0.0, 1.0, freedom).ok().filter(|_| varies);
        let p_value = distribution.map(|it| 2.0 * it.sf(change.abs() / error));
        let basis = format!("{first_n} and {second_n} seeds");
        let text = match p_value {
            Some(p_value) => finding(score, change, &basis, p_value),
            None => {
                format!("{score} {change:+.4} is not tested, because no seed changes it ({basis})")
            }
        };
        Self { change, p_value, within_noise: p_value.map(|it| it >= SIGNIFICANCE), text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_p_value_is_that_of_scipy() {
        // `ttest_ind_from_stats(0.8, 0.02, 3, 0.7, 0.05, 5, equal_var=False)`
        let found = SeedContrast::of("acc", [(3, 0.8, 0.02), (5, 0.7, 0.05)]);
        assert!((found.p_value.unwrap() - 0.008_379_314_340_497).abs() < 1e-9, "{found:?}");
        assert_eq!(SeedContrast::of("acc", [(3, 0.8, 0.0), (3, 0.7, 1e-17)]).p_value, None);
    }

    /// Returns how many of 1,000 pairs of configurations differ significantly. The accuracy of each
    /// seed deviates by about 0.03 from its configuration's, and is measured on 200 rows.
    fn significant(difference: f64, seeds: usize) -> usize {
        let mut state = 1_u64;
        let mut uniform = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 11) as f64 / (1_u64 << 53) as f64
        };
        let mut sample = |accuracy: f64| {
            let scores = Vec::from_iter((0..seeds).map(|_| {
                let normal = (0..12).map(|_| uniform()).sum::<f64>() - 6.0;
                ((accuracy + 0.03 * normal) * 200.0).round() / 200.0
            }));
            let mean = scores.iter().sum::<f64>() / seeds as f64;
            let squares: f64 = scores.iter().map(|it| (it - mean).powi(2)).sum();
            (seeds, mean, (squares / (seeds - 1) as f64).sqrt())
        };
        let tests =
            (0..1000).map(|_| SeedContrast::of("acc", [sample(0.7 + difference), sample(0.7)]));
        tests.filter(|it| it.within_noise == Some(false)).count()
    }

    #[test]
    fn equal_configurations_seldom_differ_and_different_ones_often_do() {
        let found = [2, 3, 5].map(|seeds| [0.0, 0.06, 0.09].map(|it| significant(it, seeds)));
        assert!(found.iter().all(|[equal, ..]| *equal <= 70), "{found:?}");
        // The manual gives these figures.
        assert_eq!(found, [[20, 87, 168], [36, 339, 663], [40, 769, 984]]);
    }
}
