//! Steps as flat records, for JSON and CSV.

use std::collections::BTreeSet;

use fleetune_shared::{JobId, StepMetrics};
use serde_json::{Map, Value, json};

/// Keys of every record, in the order of their columns.
const COMMON_KEYS: [&str; 8] = [
    "job",
    "step",
    "loss",
    "grad_norm",
    "learning_rate",
    "supervised_tokens",
    "tokens_per_second",
    "epoch",
];

/// Returns the metrics of a step under their names in `metrics.jsonl`, after `job`.
pub(crate) fn record(job: JobId, step: &StepMetrics) -> Value {
    let mut record = Map::from_iter([("job".to_owned(), json!(job))]);
    if let Value::Object(metrics) = json!(step) {
        record.extend(metrics.into_iter().filter(|(name, _)| name != "job"));
    }
    record.into()
}

/// Returns all keys of the records of some steps: the common ones, then the others by name.
pub(crate) fn columns<'a>(steps: impl Iterator<Item = &'a StepMetrics>) -> Vec<String> {
    let extra: BTreeSet<&str> = steps.flat_map(|it| it.extra.keys()).map(String::as_str).collect();
    let extra = extra.into_iter().filter(|name| !COMMON_KEYS.contains(name));
    COMMON_KEYS.into_iter().chain(extra).map(str::to_owned).collect()
}
