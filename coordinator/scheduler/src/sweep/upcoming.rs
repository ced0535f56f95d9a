//! Sample of the jobs that a sweep has yet to create, for forecasts.

use std::collections::BTreeMap;

use fleetune_shared::recipe::keys::Fact;
use fleetune_shared::{JobSpec, SweepSpec};
use serde_json::json;

use super::decide::rung_of_repeated;
use super::search::Search;
use super::trial_job;
use crate::state::{State, Sweep, Values};

/// Number of draws that stand for all later ones, unless the sweep is a grid.
const DRAWN_MAX: u64 = 48;

/// Jobs that stand for the next trials.
pub(crate) struct Upcoming {
    pub(crate) jobs: Vec<JobSpec>,
    /// In the order in which they begin, without those whose recipe is invalid.
    pub(crate) trials: Vec<UpcomingTrial>,
}

pub(crate) struct UpcomingTrial {
    /// Index of the job that stands for it.
    pub(crate) job: usize,
    /// First rung of its bracket, and the first that it runs to.
    pub(crate) first: usize,
    pub(crate) rung: usize,
    /// Whether it begins after the budget is spent: it is repeated, or continues a group of seeds.
    pub(crate) ignores_budget: bool,
}

/// Returns the trials that wait to be repeated, and then `count` new ones, or fewer if the values
/// run out. `sweep` is `None` if it has not begun. Builds at most `builds_max` jobs; trials that
/// differ from all of them share one by turns.
pub(crate) fn upcoming(
    state: &State,
    spec: &SweepSpec,
    sweep: Option<&Sweep>,
    search: &Search,
    count: u64,
    builds_max: usize,
) -> Upcoming {
    let begun = sweep.map_or(&[][..], |sweep| &sweep.trials);
    let taken: Vec<&Values> = begun.iter().map(|trial| &trial.values).collect();
    let first_new = taken.len() as u64;
    let grid = search.grid_after(first_new, count);
    let drawn = grid.unwrap_or_else(|| search.next_values(&taken, count.min(DRAWN_MAX)));
    let goes_on = search.grid_size().is_none() && drawn.len() as u64 == DRAWN_MAX;
    let new = drawn.iter().cycle().take(if goes_on { count as usize } else { drawn.len() });
    let repeated = (0..).zip(begun).filter(|(_, trial)| trial.awaits_job());
    let repeated = repeated.map(|(number, trial)| (number, &trial.values));
    let next: Vec<(u64, &Values)> = repeated.chain((first_new..).zip(new)).collect();

    // Multiples of the golden ratio spread the sample over a grid, whatever its periods.
    let mut order: Vec<usize> = (0..next.len()).collect();
    order.sort_by_key(|index| (*index as u32).wrapping_mul(0x9E37_79B9));
    let mut jobs: Vec<JobSpec> = Vec::new();
    let mut places: Vec<Option<usize>> = vec![None; next.len()];
    let mut built: BTreeMap<String, Option<usize>> = BTreeMap::new();
    for index in order {
        let (number, values) = next[index];
        let sizing = values.iter().filter(|(key, _)| *key != "seed" && !Fact::Live.holds_for(key));
        let key = json!(sizing.collect::<Vec<_>>()).to_string();
        places[index] = match built.get(&key).copied() {
            Some(job) => job,
            None if built.len() >= builds_max => index.checked_rem(jobs.len()),
            None => {
                let job = trial_job::spec(state, spec, number, values).ok();
                let place = job.as_ref().map(|_| jobs.len());
                jobs.extend(job);
                built.insert(key, place);
                place
            }
        };
    }
    let trials = next.iter().zip(places).filter_map(|(&(number, _), job)| {
        let first = search.first_rung(number);
        let (rung, ignores_budget) = match sweep {
            Some(sweep) if number < first_new => (rung_of_repeated(sweep, search, number), true),
            _ => (first, search.seeds.left_after(number as usize) > 0),
        };
        Some(UpcomingTrial { job: job?, first, rung, ignores_budget })
    });
    Upcoming { jobs, trials: trials.collect() }
}
