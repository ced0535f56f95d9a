//! Log of release 7ebb097 (format 1): other key names, and fewer rules.

use std::collections::VecDeque;

use fleetune_shared::stored::Release;
use fleetune_shared::{BlobHash, RequestId};
use serde_json::{Map, Value};

use super::ReplayError;
use super::entry::read_command;
use crate::state::{Command, Entry, Health, State};

/// Number of submissions whose replies the release repeated, also if it had refused all jobs.
const REQUESTS_MAX: usize = 1_000;

/// Keys without a serde alias, with today's names.
const RENAMED_KEYS: [(&str, &str); 5] = [
    ("card", "gpu"),
    ("cards", "gpus"),
    ("max_jobs_per_card", "max_jobs_per_gpu"),
    ("vram_bytes_promised", "vram_bytes_reserved"),
    ("rung", "oom_retry"),
];

/// Stages of an out-of-memory retry, with today's names.
const RENAMED_STAGES: [(&str, &str); 2] = [("as_asked", "original"), ("bigger_card", "bigger_gpu")];

pub(super) fn replay<'a>(
    snapshot: &[u8],
    entries: impl IntoIterator<Item = &'a [u8]>,
) -> Result<State, ReplayError> {
    let mut state: State = read(snapshot).map_err(ReplayError::in_snapshot)?;
    let mut answered: VecDeque<RequestId> = state.requests.requests().cloned().collect();
    for (position, entry) in entries.into_iter().enumerate() {
        let command =
            read(entry).and_then(read_command).map_err(ReplayError::in_entry(position))?;
        // A jump of the clock shifted no times.
        let before_ms = state.clock_ms;
        state.clock_ms = before_ms.max(command.now_ms().unwrap_or(0));
        if let Command::Submit { request, .. } = &command {
            if answered.contains(request) {
                continue;
            }
            answered.drain(..(answered.len() + 1).saturating_sub(REQUESTS_MAX));
            answered.push_back(request.clone());
        }
        if state.transition(decide(&state, command)).is_err() {
            state.clock_ms = before_ms;
        }
    }
    remove_backoffs(&mut state);
    Ok(state)
}

fn decide(state: &State, command: Command) -> Entry {
    let mut entry = super::decide(Release::First, state, command);
    if let Some(Command::Report { job, .. }) = entry.changes.first()
        && let Some(recipe) = state.job(*job).and_then(|job| job.spec.to_recipe())
        && let Some(hash) = entry.consequences.as_mut().and_then(|it| it.work_hash.as_mut())
    {
        // Only a name, in which quotes are escaped, and a priority come before this key.
        let keys = usize::from(recipe.keys().gpu.is_some());
        let text = recipe.lineage_json().replacen(r#""gpu":"#, r#""card":"#, keys);
        *hash = BlobHash(*blake3::hash(text.as_bytes()).as_bytes());
    }
    entry
}

/// The release retried at once after a machine failure. Only the planner reads these fields, so
/// they had no effect on the replay.
fn remove_backoffs(state: &mut State) {
    let delayed = state.jobs().filter(|job| !job.avoids.is_empty() || job.retry_ms > 0);
    for id in delayed.map(|job| job.id).collect::<Vec<_>>() {
        state.change(id, |job| (job.retry_ms, job.avoids) = Default::default());
    }
    for name in state.agents.keys().cloned().collect::<Vec<_>>() {
        if let Some(agent) = state.agents.get_mut(&name) {
            agent.health = Health::default();
        }
    }
}

fn read<T: serde::de::DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    let mut value = serde_json::from_slice(json)?;
    rename(&mut value);
    serde_json::from_value(value)
}

/// Gives keys their current names, except in maps whose keys users chose.
fn rename(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(rename),
        Value::Object(object) => *object = std::mem::take(object).into_iter().map(field).collect(),
        _ => {}
    }
}

fn field((key, mut value): (String, Value)) -> (String, Value) {
    let renamed = |names: &[(&str, &str)], name: &str| {
        names.iter().find(|(old, _)| *old == name).map(|(_, new)| (*new).to_owned())
    };
    match (key.as_str(), &mut value) {
        // A recipe has a reader of its own for old names.
        ("recipe" | "sweep_keys" | "usages", _) => {}
        ("agents" | "requests", Value::Object(named)) => Map::values_mut(named).for_each(rename),
        ("rung", Value::String(stage)) => {
            *stage = renamed(&RENAMED_STAGES, stage).unwrap_or_else(|| stage.clone());
        }
        (_, value) => rename(value),
    }
    (renamed(&RENAMED_KEYS, &key).unwrap_or(key), value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_that_users_chose_stay() {
        let mut stored = json!({
            "agents": {"card": {"offer": {"card": 1}}},
            "usages": {"rung": 1},
            "jobs": {"1": {"rung": {"rung": "bigger_card"}, "spec": {"sweep_keys": {"card": "A"}}}},
        });
        rename(&mut stored);
        let job = json!({"oom_retry": {"oom_retry": "bigger_gpu"}, "spec": {"sweep_keys": {"card": "A"}}});
        let expected = json!({
            "agents": {"card": {"offer": {"gpu": 1}}},
            "usages": {"rung": 1},
            "jobs": {"1": job},
        });
        assert_eq!(stored, expected);
    }
}
