//! Job as JSON.

use std::collections::BTreeMap;

use fleetune_shared::Ratio;
use fleetune_shared::internal::{JobDetails, JobInputs, JobLine};
use serde_json::{Value, json};

use crate::output::time::with_times;
use crate::output::typed_value;

/// Adds all details of a job to the JSON of its line in a list. The line keeps its values, so a job
/// that has changed since still matches the list's filter.
pub(crate) fn add_details(line: &mut Value, job: &JobDetails) {
    fill(line, details(job));
    // The line of a released coordinator does not tell a loop from a training.
    line["job_kind"] = json!(job.extras.job_kind);
}

/// Sets the keys that an object lacks, or has as `null`.
pub(super) fn fill(object: &mut Value, more: Value) {
    let (Value::Object(object), Value::Object(more)) = (object, more) else { return };
    for (key, value) in more {
        let known = object.entry(key).or_insert(Value::Null);
        if known.is_null() {
            *known = value;
        }
    }
}

/// Converts a job to JSON, with its recipe as an object.
pub(super) fn details(job: &JobDetails) -> Value {
    let mut value = with_times(serde_json::to_value(job).unwrap_or_default());
    if let Value::Object(map) = &mut value {
        let recipe: Value = serde_json::from_str(&job.recipe_json).unwrap_or_default();
        let in_recipe = |key: &str| key.split('.').fold(&recipe, |value, part| &value[part]);
        let swept =
            job.sweep_keys.iter().map(|(key, text)| (key, typed_value(text, in_recipe(key))));
        map.insert("sweep_values".into(), json!(swept.collect::<BTreeMap<_, _>>()));
        map.insert("inputs".into(), json!(JobInputs(&job.inputs).without_commits()));
        map.shift_remove("recipe_json");
        map.insert("recipe".into(), recipe);
        map.insert("vram_bytes_needed".into(), job.estimate.total().0.into());
        for (value, record) in
            map["attempts"].as_array_mut().into_iter().flatten().zip(&job.attempts)
        {
            value["family"] = record.family.name().into();
            value["correction"] = record.correction.as_f64().into();
            value["error"] = record.error().map(Ratio::as_f64).into();
        }
        map.insert("loss".into(), JobLine::from(job).loss.into());
    }
    value
}
