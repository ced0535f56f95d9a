//! Importance of parameters by PED-ANOVA (Watanabe et al. 2023): how much the distribution of a
//! parameter among the best trials differs from that among all. Formulas as in Optuna 5.

use super::normal::log_mass;
use super::space::{Domain, Point};

/// Fraction of the trials that count as best.
const BEST: f64 = 0.1;
/// Maximum number of grid points over a range.
const GRID_MAX: usize = 50;
/// Added to densities before a division.
const EPSILON: f64 = 1e-12;

/// Returns the importance of each parameter. They are not normalised. `trials` are points with their
/// values; smaller values are better.
#[must_use]
pub fn importances(space: &[Domain], trials: &[(Point, f64)]) -> Vec<f64> {
    let mut values: Vec<f64> = trials.iter().map(|(_, value)| *value).collect();
    values.sort_by(f64::total_cmp);
    let count = (BEST * values.len() as f64).ceil() as usize;
    let Some(limit) = count.checked_sub(1).and_then(|last| values.get(last)) else {
        return vec![0.0; space.len()];
    };
    let best: Vec<&Point> =
        trials.iter().filter(|(_, value)| value <= limit).map(|(point, _)| point).collect();
    let parameter = |(i, domain): (usize, &Domain)| {
        let of_best: Vec<f64> = best.iter().filter_map(|point| point[i]).collect();
        let of_all: Vec<f64> = trials.iter().filter_map(|(point, _)| point[i]).collect();
        if of_best.is_empty() || of_all.len() < 2 {
            return 0.0;
        }
        let (p, q) = (density(domain, &of_best), density(domain, &of_all));
        let difference: f64 = p
            .iter()
            .zip(&q)
            .map(|(p, q)| (p + EPSILON, q + EPSILON))
            .map(|(p, q)| q * (p / q - 1.0).powi(2))
            .sum();
        // Parameters that only some trials have.
        let share_of_best = of_best.len() as f64 / best.len() as f64;
        let share_of_all = of_all.len() as f64 / trials.len() as f64;
        let part = best.len() as f64 / trials.len() as f64;
        difference * share_of_best * share_of_best / share_of_all * part * part
    };
    space.iter().enumerate().map(parameter).collect()
}

/// Returns a smoothed distribution of the values over the choices or over a grid.
fn density(domain: &Domain, values: &[f64]) -> Vec<f64> {
    let counts = grid(domain, values);
    let seen: Vec<(usize, f64)> =
        counts.iter().copied().enumerate().filter(|(_, count)| *count > 0.0).collect();
    let total = values.len() as f64;
    if let Domain::Choice { count } = domain {
        let kernels = (seen.len() + 1) as f64;
        let own = |choice: usize, (at, weight): &(usize, f64)| {
            let hit = f64::from(u8::from(*at == choice));
            weight * (hit + 1.0 / kernels) / (1.0 + *count as f64 / kernels)
        };
        let of = |choice: usize| {
            let sum: f64 = seen.iter().map(|kernel| own(choice, kernel)).sum();
            (sum + 1.0 / *count as f64) / (total + 1.0)
        };
        return (0..*count).map(of).collect();
    }
    let width = bandwidth(&seen, total);
    let points = counts.len() as f64;
    let kernels = seen.iter().map(|(at, weight)| (*weight, *at as f64, width));
    let kernels: Vec<_> = kernels.chain([(1.0, (points - 1.0) / 2.0, points)]).collect();
    let of = |x: usize| {
        let part = |(weight, centre, width): &(f64, f64, f64)| {
            let mass =
                |low: f64, high: f64| log_mass((low - centre) / width, (high - centre) / width);
            let x = x as f64;
            weight * libm::exp(mass(x - 0.5, x + 0.5) - mass(-0.5, points - 0.5))
        };
        kernels.iter().map(part).sum::<f64>() / (total + 1.0)
    };
    (0..counts.len()).map(of).collect()
}

/// Returns the width of kernels at grid points by Scott's rule.
fn bandwidth(seen: &[(usize, f64)], total: f64) -> f64 {
    let mean = seen.iter().map(|(at, count)| *at as f64 * count).sum::<f64>() / total;
    let squares = seen.iter().map(|(at, count)| count * (*at as f64 - mean).powi(2)).sum::<f64>();
    let deviation = (squares / (total - 1.0).max(1.0)).sqrt();
    let quartile = |is_reached: &dyn Fn(f64) -> bool| {
        let mut sum = 0.0;
        let found = seen.iter().find(|(_, count)| {
            sum += count;
            is_reached(sum)
        });
        found.or(seen.last()).map_or(0.0, |(at, _)| *at as f64)
    };
    let first = (total / 4.0).floor();
    let third = (total * 3.0 / 4.0).floor();
    let between = quartile(&|sum| sum > third) - quartile(&|sum| sum >= first);
    (1.059 * (between / 1.34).min(deviation) * total.powf(-0.2)).max(0.5 / 1.64)
}

/// Counts the values at each choice or grid point.
fn grid(domain: &Domain, values: &[f64]) -> Vec<f64> {
    let Domain::Number { low, high, log, step } = domain else {
        let Domain::Choice { count } = domain else { return Vec::new() };
        let mut counts = vec![0.0; *count];
        values.iter().for_each(|value| counts[*value as usize] += 1.0);
        return counts;
    };
    let points = match (log, step) {
        (true, Some(_)) => libm::log2(high - low + 1.0).ceil() as usize + 1,
        (false, Some(step)) => libm::rint((high - low) / step) as usize + 1,
        (_, None) => GRID_MAX,
    };
    let points = points.clamp(2, GRID_MAX);
    let scaled = |x: f64| if *log { libm::log(x) } else { x };
    let distance = (scaled(*high) - scaled(*low)) / (points - 1) as f64;
    let mut counts = vec![0.0; points];
    for value in values {
        // The lower one of two equally near points.
        let nearest = ((scaled(*value) - scaled(*low)) / distance - 0.5).ceil();
        counts[(nearest.max(0.0) as usize).min(points - 1)] += 1.0;
    }
    counts
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::tests::{domains, point};
    use super::*;

    #[test]
    fn importances_are_those_of_optuna() {
        let text = include_str!("../../../../tests/fixtures/sweeps/importance.json");
        let fixture: Value = serde_json::from_str(text).unwrap();
        let space = domains(&fixture["space"]);
        let trials: Vec<(Point, f64)> = fixture["trials"]
            .as_array()
            .unwrap()
            .iter()
            .map(|trial| {
                let values = point(&fixture["space"], &trial["params"]);
                (values, trial["value"].as_f64().unwrap())
            })
            .collect();
        let expected = &fixture["ped_anova"][0];
        assert_eq!(expected["target_quantile"], BEST);
        for (name, found) in
            fixture["space"].as_object().unwrap().keys().zip(importances(&space, &trials))
        {
            let expected = expected["raw"][name].as_f64().unwrap();
            assert!((found - expected).abs() < 1e-9, "{name}: {found}, expected {expected}");
        }
    }
}
