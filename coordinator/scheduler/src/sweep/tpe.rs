//! Tree-structured Parzen estimator (Bergstra et al. 2011), multivariate, with the defaults of
//! Optuna 5.
//!
//! Two densities are estimated, of the best trials and of all others. The next trial is the candidate
//! with the largest ratio of the two.

use std::cmp::Ordering;

use super::normal::{log_density, log_mass, quantile};
use super::random::RandomStream;
use super::space::{Domain, Point};

/// Number of random trials before the first proposal.
pub const STARTUP_TRIALS: usize = 10;
/// Number of candidates of a proposal.
const CANDIDATES: usize = 24;
/// Maximum number of trials that count as good.
const GOOD_MAX: usize = 25;
/// Number of latest trials with full weight.
const RECENT: usize = 25;

/// A trial and what is known of its value. Smaller values are better.
#[derive(Clone, Debug, PartialEq)]
pub struct Observation {
    /// Number of the trial.
    pub number: u64,
    /// Values of its parameters.
    pub point: Point,
    /// Its result so far.
    pub outcome: Outcome,
}

/// Result of a trial.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outcome {
    /// Final value.
    Finished(f64),
    /// Last step with a value, and that value. `None` if the trial ended before its first value.
    Stopped(Option<(u64, f64)>),
    /// No decision yet.
    Running,
}

/// Returns the next point to try. `observations` are all trials of the sweep except failed ones.
///
/// # Panics
/// Never for points that belong to `space`.
#[must_use]
pub fn propose(space: &[Domain], observations: &[Observation], draws: &mut RandomStream) -> Point {
    let ended = count_ended(observations);
    if ended < STARTUP_TRIALS {
        return space.iter().map(|domain| Some(domain.sample(draws))).collect();
    }
    let (good, others) = split(observations, good_count(ended));
    let (good, others) = (Density::new(space, &good), Density::new(space, &others));
    let candidates: Vec<Vec<f64>> = (0..CANDIDATES).map(|_| good.sample(draws)).collect();
    let ratio = |point: &Vec<f64>| good.log(point) - others.log(point);
    let ratios: Vec<f64> = candidates.iter().map(ratio).collect();
    let best = first_largest(&ratios);
    candidates.into_iter().nth(best).unwrap_or_default().into_iter().map(Some).collect()
}

pub(super) fn count_ended(observations: &[Observation]) -> usize {
    observations.iter().filter(|it| it.outcome != Outcome::Running).count()
}

/// Returns the index of the largest value, of the first one if several are equal.
fn first_largest(values: &[f64]) -> usize {
    let indexed = values.iter().enumerate();
    indexed.fold(0, |best, (i, value)| if *value > values[best] { i } else { best })
}

/// Returns how many of `ended` trials count as good: a tenth, rounded up.
fn good_count(ended: usize) -> usize {
    ended.div_ceil(10).min(GOOD_MAX)
}

/// Splits trials into the best `good` and all others, both by number. Running trials count as others,
/// so that parallel trials differ.
fn split(observations: &[Observation], good: usize) -> (Vec<&Observation>, Vec<&Observation>) {
    let mut ended: Vec<_> =
        observations.iter().filter(|it| it.outcome != Outcome::Running).collect();
    ended.sort_by(|a, b| by_outcome(a.outcome, b.outcome).then(a.number.cmp(&b.number)));
    let mut others = ended.split_off(good.min(ended.len()));
    others.extend(observations.iter().filter(|it| it.outcome == Outcome::Running));
    ended.sort_by_key(|it| it.number);
    others.sort_by_key(|it| it.number);
    (ended, others)
}

/// Finished trials come first, by value. Stopped trials follow, those that came furthest first.
fn by_outcome(a: Outcome, b: Outcome) -> Ordering {
    // Adding 0 makes -0 equal to 0.
    let finite_first =
        |a: f64, b: f64| a.is_nan().cmp(&b.is_nan()).then((a + 0.0).total_cmp(&(b + 0.0)));
    match (a, b) {
        (Outcome::Finished(a), Outcome::Finished(b)) => finite_first(a, b),
        (Outcome::Finished(_), _) => Ordering::Less,
        (_, Outcome::Finished(_)) => Ordering::Greater,
        (Outcome::Stopped(Some(a)), Outcome::Stopped(Some(b))) => {
            b.0.cmp(&a.0).then(finite_first(a.1, b.1))
        }
        (Outcome::Stopped(Some(_)), _) => Ordering::Less,
        (_, Outcome::Stopped(Some(_))) => Ordering::Greater,
        _ => Ordering::Equal,
    }
}

/// Returns the weights of `count` observations, oldest first, and of the prior at the end. The sum
/// is 1.
fn weights(count: usize) -> Vec<f64> {
    let old = count.saturating_sub(RECENT);
    let lowest = 1.0 / count.max(1) as f64;
    let mut weights: Vec<f64> = (0..old)
        .map(|i| match old {
            1 => lowest,
            _ => lowest + (1.0 - lowest) * i as f64 / (old - 1) as f64,
        })
        .collect();
    weights.resize(count + 1, 1.0);
    let sum: f64 = weights.iter().sum();
    weights.iter_mut().for_each(|weight| *weight /= sum);
    weights
}

/// Mixture of one kernel for each observation and a prior that covers the whole space.
struct Density<'a> {
    space: &'a [Domain],
    weights: Vec<f64>,
    /// Kernels of each parameter, in the order of `weights`.
    kernels: Vec<Kernels>,
}

enum Kernels {
    /// Normal distributions, cut to the range.
    Normal { centres: Vec<f64>, widths: Vec<f64> },
    /// Probabilities of all choices.
    Choice(Vec<Vec<f64>>),
}

impl<'a> Density<'a> {
    /// Trials that lack a parameter are left out.
    fn new(space: &'a [Domain], observations: &[&Observation]) -> Self {
        let points: Vec<Vec<f64>> =
            observations.iter().filter_map(|it| it.point.iter().copied().collect()).collect();
        let kernels = space.iter().enumerate().map(|(i, domain)| {
            let values: Vec<f64> = points.iter().map(|point| point[i]).collect();
            Kernels::new(domain, &values)
        });
        Self { space, weights: weights(points.len()), kernels: kernels.collect() }
    }

    /// Returns the logarithm of the density at `point`.
    fn log(&self, point: &[f64]) -> f64 {
        let kernel = |(i, weight): (usize, &f64)| {
            let parameters = self.space.iter().zip(&self.kernels).zip(point);
            let logs = parameters.map(|((domain, kernels), value)| kernels.log(domain, i, *value));
            libm::log(*weight) + logs.sum::<f64>()
        };
        let logs: Vec<f64> = self.weights.iter().enumerate().map(kernel).collect();
        let largest = logs.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        largest + libm::log(logs.iter().map(|log| libm::exp(log - largest)).sum())
    }

    /// Returns a random point: all values from the same kernel.
    fn sample(&self, draws: &mut RandomStream) -> Vec<f64> {
        let kernel = draw_index(&self.weights, draws.next(), |sum, draw| sum > draw);
        let parameters = self.space.iter().zip(&self.kernels);
        parameters.map(|(domain, kernels)| kernels.sample(domain, kernel, draws.next())).collect()
    }
}

/// Returns the first index whose cumulated weight reaches the draw.
fn draw_index(weights: &[f64], draw: f64, reaches: impl Fn(f64, f64) -> bool) -> usize {
    let mut sum = 0.0;
    let found = weights.iter().position(|weight| {
        sum += weight;
        reaches(sum, draw)
    });
    found.unwrap_or(weights.len() - 1)
}

impl Kernels {
    fn new(domain: &Domain, values: &[f64]) -> Self {
        match domain {
            Domain::Choice { count } => {
                let prior = 1.0 / (values.len() + 1) as f64;
                let all = 1.0 + *count as f64 * prior;
                let probability = |value: f64, choice: usize| {
                    (f64::from(u8::from(value as usize == choice)) + prior) / all
                };
                let kernel =
                    |value: &f64| (0..*count).map(|choice| probability(*value, choice)).collect();
                let mut kernels: Vec<Vec<f64>> = values.iter().map(kernel).collect();
                kernels.push(vec![1.0 / *count as f64; *count]);
                Self::Choice(kernels)
            }
            Domain::Number { log, .. } => {
                let scaled = |value: &f64| if *log { libm::log(*value) } else { *value };
                normal(values.iter().map(scaled).collect(), domain.bounds())
            }
        }
    }

    /// Returns the logarithm of the density of kernel `i` at `value`.
    fn log(&self, domain: &Domain, i: usize, value: f64) -> f64 {
        match (self, domain) {
            (Self::Choice(kernels), _) => libm::log(kernels[i][value as usize]),
            (Self::Normal { centres, widths }, Domain::Number { log, step, .. }) => {
                let scaled = |x: f64| if *log { libm::log(x) } else { x };
                let distance = |x: f64| (x - centres[i]) / widths[i];
                let (low, high) = domain.bounds();
                let whole = log_mass(distance(low), distance(high));
                let part = match step {
                    Some(step) => log_mass(
                        distance(scaled(value - step / 2.0)),
                        distance(scaled(value + step / 2.0)),
                    ),
                    None => log_density(distance(scaled(value))) - libm::log(widths[i]),
                };
                part - whole
            }
            (Self::Normal { .. }, Domain::Choice { .. }) => f64::NEG_INFINITY,
        }
    }

    /// Returns the value of kernel `i` for a number in `0..1`.
    fn sample(&self, domain: &Domain, i: usize, draw: f64) -> f64 {
        match self {
            Self::Choice(kernels) => draw_index(&kernels[i], draw, |sum, draw| sum >= draw) as f64,
            Self::Normal { centres, widths } => {
                let (low, high) = domain.bounds();
                let distance = |x: f64| (x - centres[i]) / widths[i];
                let x = centres[i] + widths[i] * quantile(draw, distance(low), distance(high));
                let is_log = matches!(domain, Domain::Number { log: true, .. });
                domain.rounded(if is_log { libm::exp(x) } else { x })
            }
        }
    }
}

/// Makes a kernel for each value. Its width is the distance to its neighbours.
fn normal(mut centres: Vec<f64>, (low, high): (f64, f64)) -> Kernels {
    let (count, range) = (centres.len(), high - low);
    let narrowest = range / (count + 2).min(100) as f64;
    let mut order: Vec<usize> = (0..count).collect();
    order.sort_by(|a, b| centres[*a].total_cmp(&centres[*b]));
    let mut widths = vec![0.0; count];
    for (rank, i) in order.iter().enumerate() {
        let left = if rank == 0 { low } else { centres[order[rank - 1]] };
        let right = order.get(rank + 1).map_or(high, |next| centres[*next]);
        let (left, right) = (centres[*i] - left, right - centres[*i]);
        // The ends of the range are neighbours only of a single value.
        let width = match rank {
            _ if count == 1 => left.max(right),
            0 => right,
            _ if rank == count - 1 => left,
            _ => left.max(right),
        };
        widths[*i] = width.clamp(narrowest, range);
    }
    centres.push(f64::midpoint(low, high));
    widths.push(range);
    Kernels::Normal { centres, widths }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::tests::{domains, point};
    use super::*;

    const TOLERANCE: f64 = 1e-9;

    fn fixture() -> Value {
        serde_json::from_str(include_str!("../../../../tests/fixtures/sweeps/tpe.json")).unwrap()
    }

    fn numbers(value: &Value) -> Vec<f64> {
        value.as_array().unwrap().iter().map(|x| x.as_f64().unwrap()).collect()
    }

    fn assert_close(found: &[f64], expected: &[f64], what: &str) {
        assert_eq!(found.len(), expected.len(), "{what}");
        for (found, expected) in found.iter().zip(expected) {
            assert!((found - expected).abs() < TOLERANCE, "{what}: {found}, expected {expected}");
        }
    }

    fn observations(case: &Value) -> Vec<Observation> {
        let sign = if case["direction"] == "maximize" { -1.0 } else { 1.0 };
        let trials = case["trials"].as_array().unwrap().iter();
        let trials = trials.filter(|trial| trial["state"] != "FAIL");
        let outcome = |trial: &Value| match trial["state"].as_str().unwrap() {
            "COMPLETE" => Outcome::Finished(sign * trial["value"].as_f64().unwrap()),
            "RUNNING" => Outcome::Running,
            _ => {
                let reported = trial["reported"].as_object().unwrap().iter();
                let reported = reported.map(|(step, value)| {
                    (step.parse().unwrap(), value.as_f64().map_or(f64::NAN, |v| sign * v))
                });
                Outcome::Stopped(reported.max_by_key(|(step, _)| *step))
            }
        };
        let observation = |trial: &Value| Observation {
            number: trial["number"].as_u64().unwrap(),
            point: point(&case["space"], &trial["params"]),
            outcome: outcome(trial),
        };
        trials.map(observation).collect()
    }

    #[test]
    fn densities_and_proposals_are_those_of_optuna() {
        let fixture = fixture();
        for case in fixture["cases"].as_array().unwrap() {
            let name = case["name"].as_str().unwrap();
            let space = domains(&case["space"]);
            let observations = observations(case);
            let good = case["gamma"].as_u64().unwrap() as usize;
            let parts = split(&observations, good);
            let mut densities = Vec::new();
            for (which, part) in [("below", &parts.0), ("above", &parts.1)] {
                let found: Vec<u64> = part.iter().map(|it| it.number).collect();
                let expected: Vec<u64> = serde_json::from_value(case[which].clone()).unwrap();
                assert_eq!(found, expected, "{name}: {which}");
                let density = Density::new(&space, part);
                let expected = &case[format!("estimator_{which}")];
                assert_close(&density.weights, &numbers(&expected["weights"]), name);
                let points = case["points"].as_array().unwrap().iter();
                let whole = |params| -> Vec<f64> {
                    point(&case["space"], params).into_iter().flatten().collect()
                };
                let logs: Vec<f64> = points.map(|params| density.log(&whole(params))).collect();
                assert_close(&logs, &numbers(&expected["log_pdf"]), name);
                densities.push(density);
            }
            let proposal = &case["proposal"];
            let draws = proposal["draws"].as_array().unwrap().iter().flat_map(numbers).collect();
            let mut draws = RandomStream::from_values(draws);
            let candidates: Vec<Vec<f64>> =
                (0..CANDIDATES).map(|_| densities[0].sample(&mut draws)).collect();
            for (found, expected) in
                candidates.iter().zip(proposal["candidates"].as_array().unwrap())
            {
                for (found, expected) in found.iter().zip(point(&case["space"], expected)) {
                    let expected = expected.unwrap();
                    let error = (found - expected).abs() / expected.abs().max(1e-12);
                    assert!(error < 1e-7, "{name}: {found}, expected {expected}");
                }
            }
            let ratio = |at: &Vec<f64>| densities[0].log(at) - densities[1].log(at);
            let ratios: Vec<f64> = candidates.iter().map(ratio).collect();
            assert_eq!(first_largest(&ratios) as u64, proposal["best"].as_u64().unwrap(), "{name}");
        }
    }

    #[test]
    fn a_tenth_of_the_trials_is_good() {
        for (ended, expected) in fixture()["gamma"].as_object().unwrap() {
            assert_eq!(good_count(ended.parse().unwrap()) as u64, expected.as_u64().unwrap());
        }
    }

    #[test]
    fn masses_and_quantiles_are_those_of_scipy() {
        for row in fixture()["log_gauss_mass"].as_array().unwrap() {
            let [low, high, expected] = numbers(row)[..] else { panic!() };
            let found = log_mass(low, high);
            assert!((found - expected).abs() <= 1e-9 * expected.abs(), "{low}..{high}: {found}");
        }
        for row in fixture()["truncnorm_ppf"].as_array().unwrap() {
            let [q, low, high, expected] = numbers(row)[..] else { panic!() };
            if low <= 0.0 && high >= 0.0 {
                let found = quantile(q, low, high);
                assert!((found - expected).abs() < 1e-7, "{q} in {low}..{high}: {found}");
            }
        }
    }

    fn branin(x: &[f64]) -> f64 {
        use std::f64::consts::PI;
        let (x, y) = (x[0], x[1]);
        let parabola = y - 5.1 / (4.0 * PI * PI) * x * x + 5.0 / PI * x - 6.0;
        parabola * parabola + 10.0 * (1.0 - 1.0 / (8.0 * PI)) * x.cos() + 10.0
    }

    /// Returns the median over twenty seeds of the best value after a hundred trials.
    fn median(propose: impl Fn(&[Domain], &[Observation], &mut RandomStream) -> Point) -> f64 {
        let range = |low, high| Domain::Number { low, high, log: false, step: None };
        let space = [range(-5.0, 10.0), range(0.0, 15.0)];
        let best = |seed| {
            let mut observations = Vec::new();
            for number in 0..100 {
                let point =
                    propose(&space, &observations, &mut RandomStream::new(seed, number, "values"));
                let value = branin(&point.iter().flatten().copied().collect::<Vec<_>>());
                observations.push(Observation { number, point, outcome: Outcome::Finished(value) });
            }
            let values = observations.iter().map(|it| match it.outcome {
                Outcome::Finished(value) => value,
                _ => f64::INFINITY,
            });
            values.fold(f64::INFINITY, f64::min)
        };
        let mut all: Vec<f64> = (0..20).map(best).collect();
        all.sort_by(f64::total_cmp);
        f64::midpoint(all[9], all[10])
    }

    #[test]
    #[ignore = "slow"]
    fn proposals_beat_random_search_and_are_as_good_as_those_of_optuna() {
        let random = |space: &[Domain], _: &[Observation], draws: &mut RandomStream| -> Point {
            space.iter().map(|domain| Some(domain.sample(draws))).collect()
        };
        let (proposed, random) = (median(propose), median(random));
        // Optuna's median after a hundred trials is 0.423, that of random search 0.749.
        assert!(proposed < 0.423 * 1.1, "{proposed}");
        assert!(proposed < random, "{proposed}, random {random}");
    }
}
