//! Recipe keys that differ between runs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use super::run::Run;
use super::{defaults, files};

/// Keys that decide when and where a job runs, and not what it learns.
const SCHEDULING: [&str; 7] =
    ["name", "priority", "notify", "gpu", "min_compute_capability", "labels", "anti_affinity"];

/// Value of one key in one run.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    /// Value for users.
    pub(super) shown: Value,
    /// Text that is equal for two runs if the key has the same effect in both.
    pub(super) identity: String,
}

/// Values of the keys that differ, in their order.
pub(super) type Settings = Vec<Setting>;

/// Returns the keys that differ, and the values of each run.
pub(super) fn differences(runs: &[Run]) -> (Vec<String>, Vec<Settings>) {
    let written: Vec<_> = runs.iter().map(|run| defaults::written(run.recipe.file())).collect();
    let names: BTreeSet<&String> = written.iter().flat_map(Map::keys).collect();
    let (mut keys, mut settings) = (Vec::new(), vec![Settings::new(); runs.len()]);
    for key in names.into_iter().filter(|key| !SCHEDULING.contains(&key.as_str())) {
        let values = values(runs, &written, key);
        let mut column: Vec<Setting> =
            runs.iter().zip(values).map(|(run, value)| setting(run, key, value)).collect();
        if column.iter().any(|setting| setting.identity != column[0].identity) {
            tag_equal_paths(&mut column);
            keys.push(key.clone());
            settings.iter_mut().zip(column).for_each(|(row, setting)| row.push(setting));
        }
    }
    (keys, settings)
}

/// Returns the value of a key in each run, or its default.
fn values(runs: &[Run], written: &[Map<String, Value>], key: &str) -> Vec<Value> {
    let known = |(run, keys): (&Run, &Map<String, Value>)| {
        defaults::effective(&run.recipe, key).or_else(|| keys.get(key).cloned())
    };
    let known: Vec<Option<Value>> = runs.iter().zip(written).map(known).collect();
    if known.iter().all(Option::is_some) {
        return known.into_iter().flatten().collect();
    }
    // Candidates for the default: values that a run writes out without need, then common ones.
    let mut candidates: Vec<Value> = Vec::new();
    for (run, keys) in runs.iter().zip(written) {
        if let Some(value) = keys.get(key).filter(|value| !candidates.contains(value))
            && defaults::equivalent(&run.recipe, key, &Value::Null).is_some()
        {
            candidates.push(value.clone());
        }
    }
    candidates.extend([json!(false), json!(true), json!(0), json!(1), json!("float32")]);
    let default = |run: &Run| {
        let same = candidates.iter().find_map(|it| defaults::equivalent(&run.recipe, key, it))?;
        defaults::written(same.file()).remove(key)
    };
    let value = |(run, known): (&Run, Option<Value>)| known.or_else(|| default(run));
    runs.iter().zip(known).map(value).map(Option::unwrap_or_default).collect()
}

fn setting(run: &Run, key: &str, shown: Value) -> Setting {
    let inputs = &run.job.inputs;
    let mut plain = shown.clone();
    plain.sort_all_objects();
    let contents = match (key, &mut plain) {
        ("rewards", Value::Array(rewards)) => {
            for model in rewards.iter_mut().filter_map(|reward| reward.get_mut("model")) {
                if let Some(hash) = model.as_str().and_then(|it| files::reward_model(inputs, it)) {
                    *model = hash.into();
                }
            }
            None
        }
        // The first pattern that matches a module counts, so their order matters.
        ("rank_pattern" | "alpha_pattern", _) => Some(shown.to_string()),
        _ => files::contents(inputs, key),
    };
    Setting { identity: contents.unwrap_or_else(|| plain.to_string()), shown }
}

/// Appends a hash to values that read alike and name files with different contents.
fn tag_equal_paths(column: &mut [Setting]) {
    let mut identities: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for setting in column.iter() {
        identities.entry(setting.shown.to_string()).or_default().insert(setting.identity.clone());
    }
    for setting in column {
        let json = setting.shown.to_string();
        if identities[&json].len() > 1 {
            let hash = blake3::hash(setting.identity.as_bytes()).to_hex();
            setting.shown = files::tagged(setting.shown.as_str().unwrap_or(&json), &hash).into();
        }
    }
}
