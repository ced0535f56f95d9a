//! Mean and spread of runs that differ only by `seed`.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::seed_mean::SeedMean;
use fleetune_shared::trial_label::SEED;

use super::keys::Settings;
use super::report::{Row, SeedGroup, Spread};
use super::run::WholeRun;

/// Returns the groups with at least two seeds. `settings` and `rows` are in the order of `runs`.
pub(super) fn groups(
    runs: &[WholeRun],
    keys: &[String],
    settings: &[Settings],
    rows: &[Row],
) -> Vec<SeedGroup> {
    let mut alike: BTreeMap<Vec<&str>, Vec<(u64, &Row)>> = BTreeMap::new();
    for ((run, settings), row) in runs.iter().zip(settings).zip(rows) {
        let others = keys.iter().zip(settings).filter(|(key, _)| *key != SEED);
        let identity = others.map(|(_, setting)| setting.identity.as_str()).collect();
        alike.entry(identity).or_default().push((run.recipe.seed, row));
    }
    let has_seeds = |members: &Vec<(u64, &Row)>| members.iter().any(|it| it.0 != members[0].0);
    alike.into_values().filter(has_seeds).map(group).collect()
}

fn group(mut members: Vec<(u64, &Row)>) -> SeedGroup {
    members.sort_by_key(|(_, row)| row.job());
    // A repeated seed is no new sample, and would understate the spread.
    let newest: BTreeMap<u64, &Row> =
        members.iter().copied().filter(|(_, row)| row.complete).collect();
    let mut samples: BTreeMap<&String, Vec<f64>> = BTreeMap::new();
    for (name, measurement) in newest.values().flat_map(|row| &row.metrics) {
        samples.entry(name).or_default().push(measurement.value);
    }
    let counted: BTreeSet<_> = newest.values().filter_map(|row| row.job()).collect();
    let (jobs, left_out) =
        members.iter().filter_map(|(_, row)| row.job()).partition(|id| counted.contains(id));
    let mut values = members[0].1.values.clone();
    values.shift_remove(SEED);
    let metrics =
        samples.into_iter().filter_map(|(name, values)| Some((name.clone(), spread(&values)?)));
    SeedGroup { values, jobs, left_out, metrics: metrics.collect() }
}

pub(super) fn spread(values: &[f64]) -> Option<Spread> {
    SeedMean::of(values).map(|SeedMean { n, mean, std }| Spread { n, mean, std })
}
