//! Sample of the jobs that a sweep has yet to create, for forecasts.

use std::collections::BTreeMap;

use fleetune_shared::recipe::keys::Fact;
use fleetune_shared::{JobSpec, SweepSpec};
use serde_json::json;

use super::search::Search;
use super::trial_job;
use crate::state::{State, Values};

/// Number of draws that stand for all later ones, unless the sweep is a grid.
const DRAWN_MAX: u64 = 48;

/// Jobs that stand for the next trials.
pub(crate) struct Upcoming {
    pub(crate) jobs: Vec<JobSpec>,
    /// Index of the job for each trial; `None` if its recipe is invalid.
    pub(crate) trials: Vec<Option<usize>>,
}

/// Returns the next `count` trials after those `taken`, or fewer if the values run out. Builds at
/// most `builds_max` jobs; trials that differ from all of them share one by turns.
pub(crate) fn upcoming(
    state: &State,
    spec: &SweepSpec,
    search: &Search,
    taken: &[&Values],
    count: u64,
    builds_max: usize,
) -> Upcoming {
    let rest = search.grid_after(taken.len());
    let drawn = rest.unwrap_or_else(|| search.next_values(taken, count.min(DRAWN_MAX)));
    let goes_on = search.grid_size().is_none() && drawn.len() as u64 == DRAWN_MAX;
    let count = if goes_on { count as usize } else { drawn.len().min(count as usize) };
    // Multiples of the golden ratio spread the sample over a grid, whatever its periods.
    let mut order: Vec<usize> = (0..count).collect();
    order.sort_by_key(|index| (*index as u32).wrapping_mul(0x9E37_79B9));
    let mut upcoming = Upcoming { jobs: Vec::new(), trials: vec![None; count] };
    let mut built: BTreeMap<String, Option<usize>> = BTreeMap::new();
    for index in order {
        let values = &drawn[index % drawn.len()];
        let sizing = values.iter().filter(|(key, _)| *key != "seed" && !Fact::Live.holds_for(key));
        let key = json!(sizing.collect::<Vec<_>>()).to_string();
        upcoming.trials[index] = match built.get(&key).copied() {
            Some(job) => job,
            None if built.len() >= builds_max => index.checked_rem(upcoming.jobs.len()),
            None => {
                let job = trial_job::spec(state, spec, (taken.len() + index) as u64, values).ok();
                let place = job.as_ref().map(|_| upcoming.jobs.len());
                upcoming.jobs.extend(job);
                built.insert(key, place);
                place
            }
        };
    }
    upcoming
}
