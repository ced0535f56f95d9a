//! Result of a comparison. Its JSON is what the coordinator sends and `fleetune compare` prints.

use std::collections::BTreeMap;

use fleetune_shared::recipe::SweepGoal;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{Annotation, Device, JobId};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Table of training jobs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// Name of the ranking metric.
    pub metric: String,
    /// Direction in which it improves.
    pub goal: SweepGoal,
    /// Recipe keys that differ between the jobs.
    pub keys: Vec<String>,
    /// Metrics of any job, beginning with the ranking metric.
    pub metrics: Vec<Metric>,
    /// Jobs, best first unless another order was requested.
    pub jobs: Vec<Row>,
    /// Jobs that differ only by `seed`, best mean first.
    pub groups: Vec<SeedGroup>,
    /// Jobs that were left out, and reasons why values are not comparable.
    pub warnings: Vec<String>,
}

/// Column of measured values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metric {
    /// Name, such as `eval_loss`, `train_loss` or `acc@quiz.jsonl`.
    pub name: String,
    /// Direction in which it improves.
    pub goal: SweepGoal,
    /// Origin of its values.
    pub source: MetricSource,
}

/// Origin of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MetricSource {
    /// Evaluations during training.
    HeldOut,
    /// Jobs of `fleetune eval --fleet` on one data file.
    EvalJob,
    /// The last training step.
    Training,
}

/// One job of a comparison.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// Number of the job.
    pub id: JobId,
    /// Its name.
    pub name: String,
    /// Its owner; empty if unknown.
    pub user: String,
    /// Its phase.
    pub phase: JobPhase,
    /// Name of its phase, or `stopped` if it has succeeded before its last step.
    pub status: String,
    /// Whether it has trained to its end.
    pub complete: bool,
    /// Completed optimizer steps.
    pub steps: Option<u64>,
    /// Planned optimizer steps.
    pub steps_total: Option<u64>,
    /// Step of the weights that are its result; the last step if it has no result.
    pub result_step: Option<u64>,
    /// Time for which it had a GPU, or a CPU in its place.
    pub gpu_hours: f64,
    /// Device of its current or last attempt.
    pub device: Option<Device>,
    /// Values of [`Comparison::keys`]; `null` for a key that is not set and has no known default.
    pub values: Map<String, Value>,
    /// Values of those of [`Comparison::metrics`] that were measured.
    pub metrics: BTreeMap<String, Measurement>,
    /// Its tags and its note.
    #[serde(flatten)]
    pub annotation: Annotation,
}

/// Row of any comparison: a job, or a registered version.
pub(super) trait ScoreRow {
    /// Returns the value of a metric, if it was measured.
    fn score(&self, metric: &str) -> Option<f64>;
}

impl ScoreRow for Row {
    fn score(&self, metric: &str) -> Option<f64> {
        self.metrics.get(metric).map(|it| it.value)
    }
}

/// Values of one metric in one job.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    /// Value of the weights at [`Row::result_step`], or of the last evaluation before it.
    pub value: f64,
    /// Step after which `value` was measured.
    pub step: u64,
    /// Best value of all evaluations; only for [`MetricSource::HeldOut`].
    pub best: Option<f64>,
    /// Step with that value: that of the best weights, or else the first.
    pub best_step: Option<u64>,
}

/// Jobs that differ only by `seed`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SeedGroup {
    /// Values of [`Comparison::keys`] without `seed`.
    pub values: Map<String, Value>,
    /// Jobs in the means: the newest complete one of each seed.
    pub jobs: Vec<JobId>,
    /// Other jobs of the group.
    pub left_out: Vec<JobId>,
    /// Statistics of each metric that one of `jobs` has.
    pub metrics: BTreeMap<String, Spread>,
}

/// Statistics of a metric over seeds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Spread {
    /// Number of values.
    pub n: usize,
    /// Arithmetic mean.
    pub mean: f64,
    /// Sample standard deviation, with `n - 1` in the denominator; `None` for a single value.
    pub std: Option<f64>,
}
