//! Steps as flat records, for JSON and CSV.

use fleetune_shared::{JobId, StepMetrics};
use serde_json::{Map, Value, json};

/// Returns the metrics of a step under their names in `metrics.jsonl`, after `job`.
pub(crate) fn record(job: JobId, step: &StepMetrics) -> Value {
    let mut record = Map::from_iter([("job".to_owned(), json!(job))]);
    if let Value::Object(metrics) = json!(step) {
        record.extend(metrics.into_iter().filter(|(name, _)| name != "job"));
    }
    record.into()
}
