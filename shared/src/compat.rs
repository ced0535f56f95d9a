//! Names of earlier releases in recipes and in JSON output.

use fleetune_spec::recipe::RENAMED_KEY;
pub use fleetune_spec::recipe::rename_recipe_keys;
use serde_json::{Map, Value};

use renamed::{RENAMED_KEYS, RENAMED_VALUES};

/// Release whose stored data this version opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Commit 7ebb097, with format 1.
    First,
    /// Commit 1ada988, with format 2.
    Second,
}

/// Name of the outermost object of a command's output.
pub const ROOT: &str = "";
/// Name of the summary of a run, which is also the content of `report.json`.
pub const SUMMARY: &str = "summary";
/// Name of a sweep with its trials.
pub const SWEEP: &str = "sweep";
/// Metric of the sweeps of release 7ebb097, which are lists of jobs. No other sweep has it.
pub const LISTED_SWEEP_METRIC: &str = "train_loss";

/// Tables of old names. The manual lists them too, through [`crate::internal`].
pub mod renamed {
    use super::{RENAMED_KEY, ROOT, SUMMARY, SWEEP};

    /// Renamed keys: the objects that have the key, its name, and its name in release 7ebb097.
    /// An object is named by the key that holds it or its list.
    pub const RENAMED_KEYS: [(&[&str], &str, &str); 15] = [
        (&["recipe", "offer", "gpus", "corrections"], RENAMED_KEY.0, RENAMED_KEY.1),
        (&[ROOT, "fleet", "refused"], "gpus", "cards"),
        (&[ROOT, "fleet", "refused", "job", "jobs"], "oom_retry", "rung"),
        (&[ROOT, "gpus"], "vram_bytes_available", "vram_bytes_open"),
        (&["gpus"], "reason", "lacks"),
        (&["offer"], "max_jobs_per_gpu", "max_jobs_per_card"),
        (&["availability"], "available_at_ms", "opens_ms"),
        (&["availability"], "activity", "sign"),
        (&["attempts"], "started_ms", "began_ms"),
        (&["attempts"], "vram_bytes_batch_estimate", "vram_bytes_as_run"),
        (&["attempts"], "vram_bytes_reserved", "vram_bytes_promised"),
        (&[SUMMARY], "measured_batch", "as_run"),
        (&["oom_retry"], "vram_bytes_min", "vram_bytes_least"),
        (&["corrections"], "ratio_max", "ratio_most"),
        (&[SWEEP], "name", "sweep"),
    ];

    /// Renamed values: the old key of their object, their key, the value and the old value.
    pub const RENAMED_VALUES: [[&str; 4]; 2] = [
        ["rung", "kind", "bigger_gpu", "bigger_card"],
        ["cards", "verdict", "unavailable", "closed"],
    ];
}

/// Adds the old name of each renamed key to the object `name` and to the objects in it.
///
/// Only objects of the table are entered, so maps with users' keys stay as they are. An old key
/// goes before the new one, which therefore counts when a printed recipe is read again.
pub fn add_old_keys(name: &str, value: &mut Value) {
    let renamed_in =
        |name| RENAMED_KEYS.iter().filter(move |(objects, ..)| objects.contains(&name));
    for object in objects(value) {
        for (key, inner) in object.iter_mut().filter(|(key, _)| is_entered(key)) {
            add_old_keys(key, inner);
        }
        for &(_, new, old) in renamed_in(name) {
            if let Some(index) = object.keys().position(|key| key == new)
                && !object.contains_key(old)
            {
                let copy = with_old_values(old, object[new].clone());
                object.shift_insert(index, old.into(), copy);
            }
        }
    }
}

fn is_entered(key: &str) -> bool {
    key == "error" || RENAMED_KEYS.iter().any(|(objects, ..)| objects.contains(&key))
}

fn with_old_values(name: &str, mut value: Value) -> Value {
    for [_, key, new, old] in RENAMED_VALUES.into_iter().filter(|[object, ..]| *object == name) {
        let found = objects(&mut value).filter_map(|object| object.get_mut(key));
        found.filter(|found| **found == new).for_each(|found| *found = old.into());
    }
    value
}

/// Iterates over an object, or over the objects of a list.
fn objects(value: &mut Value) -> impl Iterator<Item = &mut Map<String, Value>> {
    let values = match value {
        Value::Array(values) => values.as_mut_slice(),
        one => std::slice::from_mut(one),
    };
    values.iter_mut().filter_map(Value::as_object_mut)
}

/// Flattened field that is read under its old name, its new one or both. An alias refuses both.
pub(crate) mod measured_batch {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Deserialize)]
    struct Names<T> {
        measured_batch: Option<T>,
        as_run: Option<T>,
    }

    pub(crate) fn serialize<S: Serializer>(
        batch: &impl Serialize,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_map([("measured_batch", batch)])
    }

    pub(crate) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<T>, D::Error> {
        Names::deserialize(from).map(|names| names.measured_batch.or(names.as_run))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Recipe;
    use crate::recipe::{RecipeFile, schema};

    fn printed(mut value: Value) -> Value {
        add_old_keys(ROOT, &mut value);
        value
    }

    #[test]
    fn old_keys_hold_old_values_and_new_keys_new_ones() {
        let error = printed(json!({"error": {"refused": [{
            "gpus": [{"verdict": "unavailable", "reason": "unavailable"}],
            "oom_retry": {"kind": "bigger_gpu", "vram_bytes_min": 7},
        }]}}));
        let why = &error["error"]["refused"][0];
        assert_eq!(
            why["cards"],
            json!([{"verdict": "closed", "lacks": "unavailable", "reason": "unavailable"}])
        );
        assert_eq!(
            why["rung"],
            json!({"kind": "bigger_card", "vram_bytes_least": 7, "vram_bytes_min": 7})
        );
        assert_eq!(why["gpus"][0]["verdict"], "unavailable");
        assert_eq!(why["oom_retry"]["kind"], "bigger_gpu");
    }

    #[test]
    fn maps_of_users_are_unchanged() {
        let own = json!({"gpu": 1, "gpus": 2, "name": 3, "offer": {"gpu": 4}});
        let job = json!([{
            "sweep_keys": own,
            "trials": [{"values": own}],
            "recipe": {"chat_template_kwargs": own, "rank_pattern": own, "sweep": {"parameters": own}},
        }]);
        assert_eq!(printed(job.clone()), job);
    }

    #[test]
    fn every_reader_of_recipes_accepts_card() {
        let text = r#"{"model_name_or_path": "m", "dataset_name": "d", "card": "A"}"#;
        let file = RecipeFile::read(text).unwrap();
        assert_eq!(file.gpu.as_deref(), Some("A"));
        assert_eq!(serde_json::from_str::<RecipeFile>(text).unwrap(), file);
        assert_eq!(serde_json::from_str::<Recipe>(text).unwrap().keys().to_released_lossy(), file);
        assert!(schema()["properties"].get("card").is_none());
        assert_eq!(RecipeFile::read("gpu: A\ncard: B").unwrap().gpu.as_deref(), Some("B"));

        let mut edited = printed(json!({"recipe": file}))["recipe"].take();
        assert_eq!(edited["card"], "A");
        edited["gpu"] = "B".into();
        let edited: Recipe = serde_json::from_value(edited).unwrap();
        assert_eq!(edited.keys().gpu.as_deref(), Some("B"));
    }
}
