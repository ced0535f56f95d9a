//! The rule by which the best value of a key lies at an edge of a search.
//!
//! It decides both where a grid grows and what an ended sweep says.

use std::collections::BTreeMap;

use fleetune_shared::loss_scale::LossScale;
use fleetune_shared::recipe::keys::{Key, Topic};
use fleetune_shared::recipe::{SweepRange, SweepValues};
use fleetune_shared::sweep_view::EdgeSide;
use serde_json::{Value, json};

use super::effect::idle_keys;
use super::length::uneven_keys;
use super::search::Search;
use super::tied_keys::takes_integers;
use super::trial_job::fitted;
use crate::state::{Phase, State, Sweep, SweepTrial, Values};

/// Least number of values that have an inside.
pub(super) const VALUES_MIN: usize = 3;
/// Part of a range at each end that is its edge.
const MARGIN: f64 = 0.1;
/// The same for a value beyond which nothing was tried.
const UNTRIED_MARGIN: f64 = 0.25;
/// Factor from an end of a range to the value beyond it.
const RANGE_FACTOR: f64 = 3.0;
const RATE: &str = "learning_rate";

/// End of a key's values beyond which a better one may lie.
pub(super) struct Edge {
    pub(super) key: String,
    pub(super) side: EdgeSide,
    /// Values of the trial at the edge, with the key one step further. They give a valid recipe.
    pub(super) beyond: Values,
    /// Whether that trial has won. Otherwise no trial has improved the model.
    pub(super) has_won: bool,
}

/// Outermost value of a key, and the factor that leads away from the others.
#[derive(Debug, PartialEq)]
struct Step {
    from: f64,
    factor: f64,
}

/// Returns the edges at which the best trial lies, in the order of their keys. If no learning rate
/// has improved the model, the lowest is the edge.
pub(super) fn edges(state: &State, sweep: &Sweep, search: &Search) -> Vec<Edge> {
    let contenders = state.standings(sweep).contenders();
    let lower_rate = || Vec::from_iter(below_harmful_rates(state, sweep, search));
    let Some(best) = contenders.first() else { return lower_rate() };
    let winner = &sweep.trials[best.trial];
    // Of the trials with the best score, each scale of the loss has its own winners.
    let (mut best_of_scale, mut unbeaten) = (BTreeMap::new(), Vec::new());
    for tied in contenders.iter().take_while(|it| it.result.value == best.result.value) {
        let values = &sweep.trials[tied.trial].values;
        let first = best_of_scale.entry(LossScale::of(values)).or_insert(tied.result);
        if tied.result.compare(first, search.goal).is_eq() {
            unbeaten.push(values);
        }
    }
    let wins_alone = |key: &str| unbeaten.iter().all(|it| it.get(key) == winner.values.get(key));
    if !wins_alone(RATE) && was_best_at_start(state, winner) {
        return lower_rate();
    }
    let keys = search.keys().filter(|key| wins_alone(key.as_str()));
    keys.filter_map(|key| edge(sweep, search, winner, key)).collect()
}

fn number(trial: &SweepTrial, key: &str) -> Option<f64> {
    trial.values.get(key)?.as_f64()
}

/// Returns the low edge of the learning rate, if a trial there has diverged or never improved.
fn below_harmful_rates(state: &State, sweep: &Sweep, search: &Search) -> Option<Edge> {
    let harmed = sweep.trials.iter().filter(|it| has_diverged(it) || was_best_at_start(state, it));
    let rated = harmed.filter_map(|it| Some((number(it, RATE)?, it)));
    let (_, lowest) = rated.min_by(|a, b| a.0.total_cmp(&b.0))?;
    let found = edge(sweep, search, lowest, RATE).filter(|it| it.side == EdgeSide::Low)?;
    Some(Edge { has_won: false, ..found })
}

/// Returns whether no later evaluation of a trial beat the one at its start. That includes step 1,
/// whose rate is 0 in a warm-up.
fn was_best_at_start(state: &State, trial: &SweepTrial) -> bool {
    let phase = trial.job.and_then(|job| state.job(job)).map(|job| &job.phase);
    let Some(Phase::Succeeded { summary, .. }) = phase else { return false };
    summary.steps > 1 && summary.best.as_ref().is_some_and(|best| best.step <= 1)
}

fn has_diverged(trial: &SweepTrial) -> bool {
    trial.results.last().is_some_and(|it| it.value.is_none())
}

/// Returns the edge at which a trial's value of a key lies, if any.
fn edge(sweep: &Sweep, search: &Search, trial: &SweepTrial, key: &str) -> Option<Edge> {
    let value = number(trial, key)?;
    // Seeds have no order.
    if Key::named(key)?.topic() != Topic::Training || key.ends_with("seed") {
        return None;
    }
    let file = &sweep.spec.recipe;
    let swept = file.swept(key)?;
    // A value counts even if its trial failed, diverged or was cancelled, so growth stops there.
    let tried = sweep.trials.iter().filter_map(|it| number(it, key));
    let Step { from, factor } = step(swept, tried.collect(), value)?;
    if idle_keys(file).contains(&key) {
        return None;
    }
    // Pruning has favoured the long trials, so their win says nothing about longer ones.
    if uneven_keys(file, search).contains(&key) {
        return None;
    }
    let side = if factor > 1.0 { EdgeSide::High } else { EdgeSide::Low };
    // Four digits are enough to search, and readable.
    let next: f64 = format!("{:.3e}", from * factor).parse().ok()?;
    let next = if takes_integers(key) { json!(next.round() as u64) } else { json!(next) };
    let is_further = next.as_f64().is_some_and(|it| (it - from) * (factor - 1.0) > 0.0);
    let mut beyond = trial.values.clone();
    beyond.insert(key.to_owned(), next);
    let beyond = search.tied_keys.added_to(beyond);
    // An invalid recipe means that the key's own limit is near.
    let is_open = is_further && fitted(&sweep.spec, 0, &beyond).is_ok();
    is_open.then(|| Edge { key: key.to_owned(), side, beyond, has_won: true })
}

/// Returns the step beyond the edge at which the `best` of the `tried` values lies, if it does.
fn step(swept: &SweepValues, mut tried: Vec<f64>, best: f64) -> Option<Step> {
    tried.sort_by(f64::total_cmp);
    tried.dedup();
    if tried.len() < VALUES_MIN {
        return None;
    }
    let last = tried.len() - 1;
    let (is_lowest, is_highest) = (best <= tried[0], best >= tried[last]);
    let mut listed = swept.choices().into_iter().flatten().filter_map(Value::as_f64);
    let lists_more = listed.any(|it| if is_lowest { it < best } else { it > best });
    let step = match swept {
        SweepValues::Range(range) => step_from_range(range, best, is_lowest, is_highest)?,
        _ if lists_more => return None,
        _ if is_lowest => Step { from: best, factor: best / tried[1] },
        _ if is_highest => Step { from: best, factor: best / tried[last - 1] },
        _ => return None,
    };
    (step.from > 0.0 && step.factor > 0.0 && step.factor.is_finite()).then_some(step)
}

fn step_from_range(
    range: &SweepRange,
    best: f64,
    is_lowest: bool,
    is_highest: bool,
) -> Option<Step> {
    let scaled = |x: f64| if range.distribution.is_log() { libm::log(x) } else { x };
    let place = (scaled(best) - scaled(range.min)) / (scaled(range.max) - scaled(range.min));
    let margin = |is_outermost: bool| if is_outermost { UNTRIED_MARGIN } else { MARGIN };
    if place < margin(is_lowest) {
        return Some(Step { from: range.min, factor: 1.0 / RANGE_FACTOR });
    }
    (1.0 - place < margin(is_highest)).then_some(Step { from: range.max, factor: RANGE_FACTOR })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_continues_at_the_ratio_of_its_outer_values() {
        let of = |tried: &[f64], best| step(&SweepValues::Choice(Vec::new()), tried.to_vec(), best);
        assert_eq!(of(&[32.0, 4.0, 8.0, 32.0], 32.0), Some(Step { from: 32.0, factor: 4.0 }));
        assert_eq!(of(&[32.0, 4.0, 8.0], 4.0), Some(Step { from: 4.0, factor: 0.5 }));
        assert_eq!(of(&[32.0, 4.0, 8.0], 8.0), None);
        assert_eq!(of(&[4.0, 8.0, 8.0], 8.0), None);
        assert_eq!(of(&[0.0, 0.1, 0.2], 0.0), None);
        let longer = SweepValues::Choice(vec![json!(1), json!(2), json!(4), json!(8)]);
        assert_eq!(step(&longer, vec![1.0, 2.0, 4.0], 4.0), None);
        assert_eq!(step(&longer, vec![1.0], 1.0), None);
    }

    #[test]
    fn the_edge_of_a_range_is_wider_where_nothing_was_tried() {
        let range = json!({"min": 1.0, "max": 1e10, "distribution": "log_uniform"});
        let range: SweepValues = serde_json::from_value(range).unwrap();
        let end = |best: f64, other| step(&range, vec![1e5, best, other], best).map(|it| it.from);
        assert_eq!([end(5e9, 9e9), end(1e8, 9e9), end(1e8, 1e6)], [Some(1e10), None, Some(1e10)]);
        assert_eq!([end(5.0, 2.0), end(1e2, 2.0), end(1e3, 1e6)], [Some(1.0), None, None]);
    }
}
