//! Job as JSON, as lists have it.

use fleetune_shared::view::JobSummary;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::{Section, iso, to_json};

pub(crate) const JOBS: Section = Section::of::<JobLine>("## Jobs");

/// `job list` prints a list of objects with these keys. For
/// [another user's job](../operate/security.md#what-others-see), `private` is true, losses are
/// `null`, `rewards` is absent, `sweep_keys`, `tags` and `note` are empty, and messages are
/// replaced.
#[derive(Serialize, JsonSchema)]
pub(super) struct JobLine {
    #[serde(flatten)]
    #[schemars(with = "JobSummary")]
    pub(super) keys: Map<String, Value>,
    /// Time from its start to its end.
    seconds: Option<f64>,
}

impl JobLine {
    /// Converts either view of a job, and replaces its times in milliseconds with ISO 8601.
    pub(super) fn of(view: &impl Serialize) -> Self {
        let Value::Object(mut keys) = to_json(view) else { unreachable!("a view is a struct") };
        let ms = |key: &str| keys.get(key).and_then(Value::as_u64);
        let span = ms("started_ms").zip(ms("ended_ms"));
        for key in ["submitted", "started", "ended", "expected_start", "files_removed"] {
            if let Some(ms) = keys.shift_remove(&format!("{key}_ms")) {
                keys.insert(key.into(), ms.as_u64().map(iso).into());
            }
        }
        Self { keys, seconds: span.map(|(from, to)| to.saturating_sub(from) as f64 / 1000.0) }
    }

    /// Converts the result that `around` makes of this line, which comes first in it. The line's keys are
    /// moved, where [`to_json`] would copy them.
    pub(super) fn into_json<T: Serialize>(mut self, around: impl FnOnce(Self) -> T) -> Value {
        let mut keys = std::mem::take(&mut self.keys);
        let Value::Object(others) = to_json(&around(self)) else {
            unreachable!("a result with a line is a struct")
        };
        keys.extend(others);
        keys.into()
    }
}

/// Converts a job to JSON as in lists.
pub(crate) fn job_line(job: &JobSummary) -> Value {
    JobLine::of(job).into_json(|line| line)
}
