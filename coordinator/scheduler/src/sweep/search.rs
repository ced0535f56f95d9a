//! Search space of a recipe's sweep, and the values of its trials.

use std::collections::BTreeSet;

use fleetune_shared::recipe::keys::Fact;
use fleetune_shared::recipe::{
    Ranking, RecipeKeys, SweepBudget, SweepFile, SweepGoal, SweepSampler, SweepStrategy,
    SweepValues,
};
use fleetune_shared::trial_label::SEED;
use serde_json::{Value, json};

use super::length_keys::varied_lengths;
use super::random::RandomStream;
use super::rungs::rungs_of;
use super::seeds::Seeds;
use super::space::{Domain, Point};
use super::tied_keys::{TiedKeys, takes_integers};
use super::tpe::{self, Observation};
use super::{SweepError, TRIALS_MAX, stratified};
use crate::state::Values;

/// Number of trials unless the recipe sets it.
const TRIALS: u64 = 24;
/// Number of random draws after which a space without new values counts as exhausted.
const DRAWS_MAX: usize = 100;
/// Number of trials in which a value is tried until one of them stays valid with it.
const CANDIDATES_MAX: usize = 8;

/// Default number of trials of a population.
const POPULATION: u64 = 8;
/// Default number of configurations that a growing grid may gain.
const GROWTH: u64 = 5;

/// Validated `sweep` section of a recipe, with its defaults.
#[derive(Clone, Debug, PartialEq)]
pub struct Search {
    /// Keys of a configuration: without tied ones, and without `seed` if that is averaged.
    parameters: Vec<Parameter>,
    pub(super) seeds: Seeds,
    pub(super) tied_keys: TiedKeys,
    /// All configurations under [`SweepStrategy::Grid`].
    grid: Vec<Values>,
    seed: u64,
    sampler: SweepSampler,
    is_stratified: bool,
    /// Whether the validation loss orders a rung whose scores have no signal.
    pub(super) prunes_by_loss: bool,
    /// Number of trials up to which the grid grows; `None` if it does not.
    pub(super) grown_max: Option<u64>,
    /// Strategy.
    pub strategy: SweepStrategy,
    /// Maximum number of trials.
    pub trials_max: u64,
    /// Maximum number of trials that run at the same time.
    pub concurrent_max: Option<u64>,
    /// Limits after which no new trial begins.
    pub budget: Option<SweepBudget>,
    /// Metric by which trials are ranked.
    pub metric: String,
    /// Direction in which it improves.
    pub goal: SweepGoal,
    /// Parts of a run after which trials are compared, ascending. The last one is 1.
    pub rungs: Vec<f64>,
    /// Reduction factor η: 1/η of the trials continue after a rung.
    pub reduction: usize,
}

/// Key of a sweep.
#[derive(Clone, Debug, PartialEq)]
struct Parameter {
    key: String,
    choices: Option<Vec<Value>>,
    domain: Domain,
    when: Values,
}

impl Search {
    /// Validates the `sweep` of a recipe, whose other keys may choose the metric.
    ///
    /// # Errors
    /// [`SweepError`] with the first invalid key.
    pub(crate) fn of_keys(file: &RecipeKeys) -> Result<Self, SweepError> {
        Self::ranked(file, file.ranking())
    }

    /// Validates a `sweep` section on its own. See [`Search::of_recipe`].
    ///
    /// # Errors
    /// [`SweepError`] with the first invalid key.
    pub fn of(sweep: &SweepFile) -> Result<Self, SweepError> {
        let file = RecipeKeys { sweep: Some(sweep.clone()), ..RecipeKeys::default() };
        Self::ranked(&file, file.requested_ranking())
    }

    fn ranked(file: &RecipeKeys, Ranking { metric, goal }: Ranking) -> Result<Self, SweepError> {
        let sweep = file.sweep.as_ref().ok_or(SweepError::Missing)?;
        if sweep.parameters.is_empty() {
            return Err(SweepError::Missing);
        }
        let seeds = Seeds::of(file, sweep)?;
        let is_list = |values: &SweepValues| values.choices().is_some();
        let strategy = sweep.strategy.unwrap_or(match sweep.parameters.values().all(is_list) {
            true => SweepStrategy::Grid,
            false if seeds.are_averaged() => SweepStrategy::Random,
            false if varied_lengths(file).is_empty() => SweepStrategy::Asha,
            false => file.default_since(2, SweepStrategy::Random, SweepStrategy::Asha),
        });
        let parameter = |(key, values): (&String, &SweepValues)| {
            check_condition(key, values, sweep)?;
            Ok(Parameter {
                key: key.clone(),
                choices: values.choices().map(<[Value]>::to_vec),
                domain: domain(key, values, strategy)?,
                when: values.when().cloned().unwrap_or_default(),
            })
        };
        let searched = sweep.parameters.iter().filter(|it| it.0 != SEED || !seeds.are_averaged());
        let parameters = searched.map(parameter).collect::<Result<Vec<_>, SweepError>>()?;
        let is_population = strategy == SweepStrategy::Pbt;
        let fixed = |key: &&String| is_population && !Fact::Live.holds_for(key);
        if let Some(key) = sweep.parameters.keys().find(fixed) {
            return Err(SweepError::Values {
                key: key.clone(),
                found: "cannot change during a run".into(),
                expected: "learning_rate, weight_decay, lora_dropout, max_grad_norm, warmup_steps or \
                           a key of the optimizer with `strategy: pbt`",
            });
        }
        let (rungs, reduction) = rungs_of(sweep, strategy)?;
        let usual_trials =
            if is_population { POPULATION } else { TRIALS.next_multiple_of(seeds.group_size()) };
        let mut search = Self {
            parameters,
            seeds,
            tied_keys: TiedKeys::of(file, strategy)?,
            grid: Vec::new(),
            seed: sweep.seed.unwrap_or(42),
            sampler: match strategy {
                SweepStrategy::Tpe => SweepSampler::Tpe,
                _ => sweep.sampler.unwrap_or_default(),
            },
            is_stratified: sweep.stratified.unwrap_or(false),
            prunes_by_loss: file.sweep_prune_by_loss == Some(true),
            grown_max: None,
            strategy,
            trials_max: sweep.max_trials.unwrap_or(usual_trials),
            concurrent_max: sweep.max_concurrent,
            budget: sweep.budget,
            metric,
            goal,
            rungs,
            reduction,
        };
        if strategy == SweepStrategy::Grid {
            search.grid = search.combinations()?;
            let all = search.grid_size().unwrap_or_default();
            search.trials_max = sweep.max_trials.map_or(all, |trials| trials.min(all));
            let most = sweep.max_trials.unwrap_or(all + GROWTH * search.seeds.group_size());
            search.grown_max =
                (file.sweep_grow == Some(true)).then_some(most.min(TRIALS_MAX as u64));
        }
        if search.trials_max == 0 || search.trials_max > TRIALS_MAX as u64 {
            return Err(SweepError::TooMany(u128::from(search.trials_max)));
        }
        if search.concurrent_max == Some(0) {
            let expected = "1 or more";
            return Err(SweepError::setting("max_concurrent", "is 0".into(), expected));
        }
        Ok(search)
    }

    /// Returns the options in effect, for the record of the defaults.
    #[cfg(test)]
    pub(crate) fn options(&self) -> Value {
        let Self {
            parameters: _,
            tied_keys: _,
            grid: _,
            seeds,
            seed,
            sampler,
            is_stratified,
            prunes_by_loss,
            grown_max,
            strategy,
            trials_max,
            concurrent_max,
            budget,
            metric,
            goal,
            rungs,
            reduction,
        } = self;
        serde_json::json!({
            "averaged_seeds": seeds.group_size(), "seed": seed, "sampler": sampler,
            "stratified": is_stratified, "prune_by_loss": prunes_by_loss, "grown_trials": grown_max,
            "strategy": strategy, "max_trials": trials_max, "max_concurrent": concurrent_max,
            "budget": budget, "metric": metric, "goal": goal, "rungs": rungs,
            "reduction_factor": reduction,
        })
    }

    /// Returns the number of trials of a sweep that was extended by `added`. A growing grid counts
    /// only the configurations that it has so far.
    pub(super) fn trials_wanted(&self, added: u64) -> u64 {
        match self.grown_max.zip(self.grid_size()) {
            Some((most, all)) => all.min(most.saturating_add(added)),
            None => self.trials_max.saturating_add(added),
        }
    }

    /// Returns the values of a trial without an averaged seed.
    fn configuration_of(&self, mut values: Values) -> Values {
        if self.seeds.are_averaged() {
            values.remove(SEED);
        }
        values
    }

    /// Appends the configuration of a trial to the grid.
    pub(super) fn add_to_grid(&mut self, values: Values) {
        self.grid.push(self.configuration_of(values));
    }

    /// Puts the configurations of the trials that have `begun` first in a grid, in their order. Those
    /// by which it has grown are added. Values that a user has added then come after them.
    pub(super) fn begin_grid_with<'a>(&mut self, begun: impl Iterator<Item = &'a Values>) {
        if self.strategy != SweepStrategy::Grid {
            return;
        }
        for (place, values) in begun.step_by(self.seeds.group_size() as usize).enumerate() {
            let values = self.configuration_of(values.clone());
            match self.grid[place..].iter().position(|it| *it == values) {
                Some(later) => self.grid[place..=place + later].rotate_right(1),
                None => self.grid.insert(place, values),
            }
        }
    }

    /// Returns whether its grid has all configurations of `other`'s.
    pub(super) fn covers(&self, other: &Self) -> bool {
        other.grid.iter().all(|values| self.grid.contains(values))
    }

    /// Returns the number of combinations, if the strategy is a grid.
    pub(super) fn grid_size(&self) -> Option<u64> {
        let size = self.grid.len() as u64 * self.seeds.group_size();
        (self.strategy == SweepStrategy::Grid).then_some(size)
    }

    /// Returns the configurations of `count` trials after the first `taken`, if the strategy is a
    /// grid. Each comes once for each averaged seed.
    pub(super) fn grid_after(&self, taken: u64, count: u64) -> Option<Vec<Values>> {
        let numbers = taken..self.grid_size()?.min(taken.saturating_add(count));
        Some(numbers.map(|it| self.grid[(it / self.seeds.group_size()) as usize].clone()).collect())
    }

    /// Whether the values of new trials depend on earlier results.
    #[must_use]
    pub fn is_adaptive(&self) -> bool {
        self.sampler == SweepSampler::Tpe
    }

    /// Returns the values of a new trial, or `None` if all of them are `taken` by earlier trials.
    /// `observations` is called only if the values depend on earlier results.
    #[must_use]
    pub fn values(
        &self,
        number: u64,
        taken: &[&Values],
        observations: impl FnOnce() -> Vec<(u64, Values, tpe::Outcome)>,
    ) -> Option<Values> {
        if !self.seeds.are_averaged() {
            return self.configuration(number, taken, observations);
        }
        self.seeds.next(taken, |taken| self.configuration(taken.len() as u64, taken, observations))
    }

    /// Returns the same without an averaged seed. Its arguments count configurations.
    fn configuration(
        &self,
        number: u64,
        taken: &[&Values],
        observations: impl FnOnce() -> Vec<(u64, Values, tpe::Outcome)>,
    ) -> Option<Values> {
        if self.strategy == SweepStrategy::Grid {
            // Trials take the combinations in order, so the first candidate is usually free.
            let (earlier, later) = self.grid.split_at(taken.len().min(self.grid.len()));
            return later.iter().chain(earlier).find(|values| !taken.contains(values)).cloned();
        }
        let mut point = self.is_stratified.then(|| self.stratified_point(taken));
        if self.sampler == SweepSampler::Tpe {
            let point = point.get_or_insert_with(|| vec![0.0; self.parameters.len()]);
            self.propose(number, &observations(), point);
        }
        if let Some(values) = point.map(|it| self.at(&it)).filter(|it| !taken.contains(&it)) {
            return Some(values);
        }
        let draws = self.parameters.iter().map(|it| RandomStream::new(self.seed, number, &it.key));
        let mut draws: Vec<_> = draws.collect();
        let mut draw = || {
            let drawn = self.parameters.iter().zip(&mut draws);
            self.at(&drawn.map(|(it, draws)| it.domain.sample(draws)).collect::<Vec<_>>())
        };
        (0..DRAWS_MAX).map(|_| draw()).find(|values| !taken.contains(&values))
    }

    /// Returns the values of up to `count` trials after those `taken`, as if none had a result.
    pub(super) fn next_values(&self, taken: &[&Values], count: u64) -> Vec<Values> {
        let mut drawn: Vec<Values> = Vec::new();
        for _ in 0..count {
            let taken: Vec<&Values> = taken.iter().copied().chain(&drawn).collect();
            let Some(values) = self.values(taken.len() as u64, &taken, Vec::new) else { break };
            drawn.push(values);
        }
        drawn
    }

    /// Returns the next point of stratified draws. A key counts only the trials that have it.
    fn stratified_point(&self, taken: &[&Values]) -> Vec<f64> {
        let coordinate = |Parameter { key, domain, .. }: &Parameter| {
            let strata = match domain {
                Domain::Choice { count } => *count as u64,
                _ if self.is_adaptive() => self.trials_max.min(tpe::STARTUP_TRIALS as u64),
                Domain::Number { .. } => self.trials_max / self.seeds.group_size(),
            };
            let index = taken.iter().filter(|values| values.contains_key(key)).count() as u64;
            domain.quantile(stratified::quantile(self.seed, key, strata.max(1), index))
        };
        self.parameters.iter().map(coordinate).collect()
    }

    /// Iterates over the choices and ends of ranges that no `known` trial has. Each is given as
    /// the first known trials, changed to have it.
    pub(super) fn missing_extremes<'a>(
        &'a self,
        known: &'a [Values],
    ) -> impl Iterator<Item = impl Iterator<Item = Values>> {
        self.parameters.iter().flat_map(move |parameter| {
            let key = &parameter.key;
            let extremes = parameter.domain.extremes().into_iter().map(|x| parameter.value(x));
            let missing = extremes.filter(move |x| known.iter().all(|it| it.get(key) != Some(x)));
            missing.map(move |x| {
                known.iter().take(CANDIDATES_MAX).map(move |it| self.with_value(it, key, &x))
            })
        })
    }

    /// Returns the values of a trial with one key set, and with the conditions of that key met.
    fn with_value(&self, values: &Values, key: &str, value: &Value) -> Values {
        let mut set = Values::from([(key.to_owned(), value.clone())]);
        let mut open: Vec<&Parameter> = self.parameters.iter().collect();
        while let Some(index) = open.iter().position(|it| set.contains_key(&it.key)) {
            set.extend(open.swap_remove(index).when.clone());
        }
        let coordinate = |it: &Parameter| {
            let given = it.coordinate(&set).or_else(|| it.coordinate(values));
            given.unwrap_or_else(|| it.domain.quantile(0.5))
        };
        self.at(&self.parameters.iter().map(coordinate).collect::<Vec<_>>())
    }

    /// Returns changed values for a trial that continues from a better one: each is drawn again with
    /// probability 1/4, and otherwise multiplied by 0.8 or 1.2, or moved to the next choice
    /// (Jaderberg et al. 2017).
    pub(super) fn perturb(&self, number: u64, generation: u32, values: &Values) -> Values {
        let explored = |parameter: &Parameter| {
            let x = parameter.coordinate(values)?;
            let purpose = format!("generation {generation} {}", parameter.key);
            let draws = &mut RandomStream::new(self.seed, number, &purpose);
            let x = if draws.next() < 0.25 {
                parameter.domain.sample(draws)
            } else {
                let up = draws.next() < 0.5;
                match parameter.domain {
                    Domain::Choice { count } => {
                        (x + if up { 1.0 } else { -1.0 }).clamp(0.0, count as f64 - 1.0)
                    }
                    Domain::Number { .. } => {
                        parameter.domain.rounded(x * if up { 1.2 } else { 0.8 })
                    }
                }
            };
            Some((parameter.key.clone(), parameter.value(x)))
        };
        self.tied_keys.added_to(self.parameters.iter().filter_map(explored).collect())
    }

    /// Returns a random number in `0..1` for a decision about a trial.
    pub(super) fn chance(&self, number: u64, purpose: &str) -> f64 {
        RandomStream::new(self.seed, number, purpose).next()
    }

    /// Moves a point to the best expected improvement. Keys under the same condition are
    /// chosen together, from the trials that have them.
    fn propose(&self, number: u64, trials: &[(u64, Values, tpe::Outcome)], point: &mut [f64]) {
        let mut groups: Vec<&Values> = Vec::new();
        for parameter in &self.parameters {
            if !groups.contains(&&parameter.when) {
                groups.push(&parameter.when);
            }
        }
        for when in groups {
            let members = self.parameters.iter().enumerate().filter(|(_, it)| it.when == *when);
            let members: Vec<_> = members.collect();
            let space: Vec<Domain> = members.iter().map(|(_, it)| it.domain.clone()).collect();
            let observation = |(number, values, outcome): &(u64, Values, tpe::Outcome)| {
                let of = |(_, it): &(usize, &Parameter)| it.coordinate(values).map(Some);
                let point: Option<Point> = members.iter().map(of).collect();
                Some(Observation { number: *number, point: point?, outcome: *outcome })
            };
            let observations: Vec<_> = trials.iter().filter_map(observation).collect();
            if self.is_stratified && tpe::count_ended(&observations) < tpe::STARTUP_TRIALS {
                continue;
            }
            let purpose = format!("tpe {}", members[0].1.key);
            let draws = &mut RandomStream::new(self.seed, number, &purpose);
            let found = tpe::propose(&space, &observations, draws);
            for ((index, _), value) in members.iter().zip(found) {
                point[*index] = value.unwrap_or_default();
            }
        }
    }

    /// Returns the values at a point of the search space, with tied keys and without keys whose
    /// condition is not met.
    fn at(&self, point: &[f64]) -> Values {
        let mut values = Values::new();
        // A condition may refer to a key that has a condition itself.
        for _ in 0..self.parameters.len() {
            let before = values.len();
            for (parameter, x) in self.parameters.iter().zip(point) {
                let holds = |(key, value): (&String, &Value)| values.get(key) == Some(value);
                if !values.contains_key(&parameter.key) && parameter.when.iter().all(holds) {
                    values.insert(parameter.key.clone(), parameter.value(*x));
                }
            }
            if values.len() == before {
                break;
            }
        }
        self.tied_keys.added_to(values)
    }

    /// Returns every combination once. The last key by name changes fastest.
    fn combinations(&self) -> Result<Vec<Values>, SweepError> {
        let count = |it: &Parameter| it.choices.as_ref().map_or(0, Vec::len) as u128;
        let all = self.parameters.iter().map(count).fold(1, u128::saturating_mul);
        if all > TRIALS_MAX as u128 {
            return Err(SweepError::TooMany(all));
        }
        let mut points = vec![Vec::new()];
        for parameter in &self.parameters {
            let with = |point: &Vec<f64>, index| [point.as_slice(), &[index as f64]].concat();
            let indices = || 0..count(parameter);
            let longer = points.iter().flat_map(|point| indices().map(move |i| with(point, i)));
            points = longer.collect();
        }
        let (mut seen, mut grid) = (BTreeSet::new(), Vec::new());
        for point in points {
            let values = self.at(&point);
            // JSON has an order, which its values lack.
            if seen.insert(json!(values).to_string()) {
                grid.push(values);
            }
        }
        Ok(grid)
    }

    /// Returns the search space in the order of its keys, and the point of some values.
    pub(super) fn point(&self, values: &Values) -> (Vec<Domain>, Point) {
        let domains = self.parameters.iter().map(|it| it.domain.clone()).collect();
        (domains, self.parameters.iter().map(|it| it.coordinate(values)).collect())
    }

    /// Returns the keys, sorted.
    pub(super) fn keys(&self) -> impl Iterator<Item = &String> {
        self.parameters.iter().map(|it| &it.key)
    }

    /// Returns the rung at which a trial is first compared. Under Hyperband, trials begin at
    /// different rungs: of K rungs, ⌈K·ηˢ/(s + 1)⌉ trials of a round begin s rungs before the end
    /// (Li et al. 2018).
    #[must_use]
    pub fn first_rung(&self, number: u64) -> usize {
        let rungs = self.rungs.len();
        if self.strategy != SweepStrategy::Hyperband {
            return 0;
        }
        let size = |s: usize| (rungs * self.reduction.pow(s as u32)).div_ceil(s + 1) as i64;
        let round: i64 = (0..rungs).map(size).sum();
        let last = (number % round as u64) as i64;
        // Spreads the trials of each bracket evenly over the round.
        let mut begun = vec![0; rungs];
        for place in 0..=last {
            let lack = |s: &usize| size(*s) * (place + 1) - begun[*s] * round;
            let bracket = (0..rungs).max_by_key(lack).unwrap_or(0);
            begun[bracket] += 1;
            if place == last {
                return rungs - 1 - bracket;
            }
        }
        0
    }
}

impl Parameter {
    /// Returns the value for a coordinate of the search space.
    fn value(&self, x: f64) -> Value {
        match (&self.choices, &self.domain) {
            (Some(choices), _) => choices[x as usize].clone(),
            (None, Domain::Number { step: Some(step), .. }) if step.fract() == 0.0 => {
                json!(x as i64)
            }
            (None, Domain::Number { low, high, step, .. }) => {
                // Four digits are enough to search, and readable.
                let digits = if step.is_some() { 12 } else { 3 };
                let short = format!("{x:.digits$e}").parse().unwrap_or(x);
                json!(f64::clamp(short, *low, *high))
            }
            (None, Domain::Choice { .. }) => Value::Null,
        }
    }

    /// Returns the coordinate of this key's value.
    fn coordinate(&self, values: &Values) -> Option<f64> {
        let value = values.get(&self.key)?;
        match &self.choices {
            Some(choices) => choices.iter().position(|it| it == value).map(|index| index as f64),
            None => value.as_f64(),
        }
    }
}

fn check_condition(key: &str, values: &SweepValues, sweep: &SweepFile) -> Result<(), SweepError> {
    let unknown = values
        .when()
        .into_iter()
        .flatten()
        .find(|(other, _)| *other == key || !sweep.parameters.contains_key(*other));
    match unknown {
        None => Ok(()),
        Some((other, _)) => Err(SweepError::Values {
            key: key.into(),
            found: format!("has a condition on `{other}`"),
            expected: "another key of the sweep",
        }),
    }
}

/// Returns the search space of one key.
fn domain(key: &str, values: &SweepValues, strategy: SweepStrategy) -> Result<Domain, SweepError> {
    let bad =
        |found: String, expected| Err(SweepError::Values { key: key.into(), found, expected });
    let SweepValues::Range(range) = values else {
        return match values.choices().map_or(0, <[Value]>::len) {
            0 => bad("is an empty list".into(), "at least one value"),
            count => Ok(Domain::Choice { count }),
        };
    };
    if strategy == SweepStrategy::Grid {
        return bad("is a range".into(), "a list of values, or another `strategy`");
    }
    let (low, high, log) = (range.min, range.max, range.distribution.is_log());
    if low >= high || !low.is_finite() || !high.is_finite() || (log && low <= 0.0) {
        let expected = "min below max, above 0 for log_uniform";
        return bad(format!("goes from {low} to {high}"), expected);
    }
    let integer = range.distribution.is_integer() || takes_integers(key);
    let step = range.step.or(integer.then_some(1.0));
    let fits = |step: f64| step > 0.0 && step <= high - low;
    if step.is_some_and(|step| !fits(step) || (integer && step.fract() != 0.0)) {
        let expected = "a positive one that fits into the range, whole for whole numbers";
        return bad(format!("has the step {}", step.unwrap_or_default()), expected);
    }
    if integer && (low.fract() != 0.0 || high.fract() != 0.0) {
        return bad(format!("goes from {low} to {high}"), "whole numbers");
    }
    Ok(Domain::Number { low, high, log, step })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_a_grid_has_a_trial_for_each_seed() {
        let sweep = json!({"parameters": {"r": [4, 8], "seed": [1, 2, 3]}});
        let file = RecipeKeys::from_value(json!({"sweep": sweep, "sweep_mean_over_seeds": true}));
        let search = Search::of_keys(&file.unwrap()).unwrap();
        let ranks = |taken| {
            let rest = search.grid_after(taken, 6).unwrap();
            rest.iter().map(|values| values["r"].clone()).collect::<Value>()
        };
        assert_eq!([2, 5, 7].map(ranks), [json!([4, 8, 8, 8]), json!([8]), json!([])]);
    }

    fn search(text: &str) -> Search {
        let recipe = format!("model_name_or_path: m\ndataset_name: d\nsweep: {text}");
        Search::of(&RecipeKeys::read(&recipe).unwrap().sweep.unwrap()).unwrap()
    }

    fn first(search: &Search, count: u64) -> Vec<Values> {
        let mut found: Vec<Values> = Vec::new();
        for number in 0..count {
            let taken: Vec<&Values> = found.iter().collect();
            found.extend(search.values(number, &taken, Vec::new));
        }
        found
    }

    #[test]
    fn ranges_of_whole_numbers_give_whole_numbers() {
        let search = search(
            "{parameters: {r: {min: 4, max: 64}, learning_rate: {min: 1e-5, max: 1e-3, distribution: log_uniform}}}",
        );
        assert_eq!(search.strategy, SweepStrategy::Asha);
        assert_eq!(search.rungs, [1.0 / 9.0, 1.0 / 3.0, 1.0]);
        for values in first(&search, 20) {
            assert!(values["r"].is_i64(), "{values:?}");
            let rate = values["learning_rate"].as_f64().unwrap();
            assert!((1e-5..=1e-3).contains(&rate) && rate.to_string().len() < 12, "{rate}");
        }
    }

    #[test]
    fn a_key_is_set_only_under_its_condition() {
        let text = "{strategy: random, max_trials: 40, parameters: {optim: [sgd, adamw_torch], \
                    sgd_momentum: {min: 0, max: 0.9, when: {optim: sgd}}}}";
        let found = first(&search(text), 40);
        let sgd = found.iter().filter(|values| values["optim"] == "sgd").count();
        assert!(
            found
                .iter()
                .all(|values| values.contains_key("sgd_momentum") == (values["optim"] == "sgd"))
        );
        assert!(sgd > 10, "{sgd}");
        let grid =
            "{parameters: {optim: [sgd, adamw_torch], clip: {values: [1, 2], when: {optim: sgd}}}}";
        assert_eq!(first(&search(grid), 9).len(), 3, "a combination without the key exists once");
    }

    #[test]
    fn no_trial_is_computed_twice() {
        let found =
            first(&search("{strategy: random, parameters: {r: [4, 8], seed: [1, 2, 3]}}"), 24);
        assert_eq!(found.len(), 6);
    }

    #[test]
    fn hyperband_begins_most_trials_at_the_first_rung() {
        let text =
            "{strategy: hyperband, min_resource: 0.03, parameters: {seed: {min: 1, max: 9000}}}";
        let search = search(text);
        assert_eq!(search.rungs.len(), 4);
        let mut begun = [0; 4];
        (0..49).for_each(|number| begun[search.first_rung(number)] += 1);
        assert_eq!(begun, [27, 12, 6, 4]);
    }
}
