//! Result of a comparison. Its JSON is what the coordinator sends and `fleetune compare` prints.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use fleetune_shared::recipe::SweepGoal;
use fleetune_shared::registry::{Alias, VersionId};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{Annotation, Device, JobId};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::column_names::{data_in, is_one_set};

/// Table of training jobs and registered versions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// Name of the ranking metric, or of the one that would rank if it were comparable.
    pub metric: String,
    /// Direction in which it improves.
    pub goal: SweepGoal,
    /// Recipe keys that differ between the jobs.
    pub keys: Vec<String>,
    /// Metrics of any job, beginning with the ranking metric.
    pub metrics: Vec<Metric>,
    /// Rows, best first if the comparison is ranked and no other order was requested.
    pub jobs: Vec<Row>,
    /// Jobs that differ only by `seed`, best mean first.
    pub groups: Vec<SeedGroup>,
    /// Jobs that were left out, and reasons why values are not comparable.
    pub warnings: Vec<String>,
    /// Names of the metrics that give no order, because their values measure different things.
    #[serde(default)]
    pub unranked: BTreeSet<String>,
    /// Whether versions were compared. There are then no `keys` and `groups`. Only clients compare versions.
    #[serde(skip)]
    pub has_versions: bool,
}

impl Comparison {
    /// Returns whether its metric tells which row is the best.
    #[must_use]
    pub fn is_ranked(&self) -> bool {
        !self.metrics.is_empty() && !self.unranked.contains(&self.metric)
    }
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

/// Weights in a comparison. They display as the reference that commands take.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Contestant {
    /// A registered version.
    #[serde(rename = "version")]
    Version(VersionId),
    /// The result of a job.
    #[serde(rename = "id")]
    Job(JobId),
}

impl fmt::Display for Contestant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(id) => id.fmt(f),
            Self::Job(id) => write!(f, "job:{id}"),
        }
    }
}

/// One job or version of a comparison. A version has only a name, aliases and metrics.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// The job or the version.
    #[serde(flatten)]
    pub of: Contestant,
    /// Name of the job, or origin of the version.
    pub name: String,
    /// Aliases of the version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<Alias>,
    /// Owner of the job; empty if unknown.
    pub user: String,
    /// Phase of the job.
    pub phase: Option<JobPhase>,
    /// Name of that phase, or `stopped` if the job has succeeded before its last step.
    pub status: String,
    /// Whether the job has trained to its end.
    pub complete: bool,
    /// Completed optimizer steps.
    pub steps: Option<u64>,
    /// Planned optimizer steps.
    pub steps_total: Option<u64>,
    /// Step of the weights that are its result; the last step if it has no result.
    pub result_step: Option<u64>,
    /// Time for which it had a GPU, or a CPU in its place.
    pub gpu_hours: Option<f64>,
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

impl Row {
    /// Returns the row of a version, without metrics.
    pub(super) fn of_version(id: VersionId, origin: String, aliases: Vec<Alias>) -> Self {
        Self {
            of: Contestant::Version(id),
            name: origin,
            aliases,
            user: String::new(),
            phase: None,
            status: String::new(),
            complete: false,
            steps: None,
            steps_total: None,
            result_step: None,
            gpu_hours: None,
            device: None,
            values: Map::new(),
            metrics: BTreeMap::new(),
            annotation: Annotation::default(),
        }
    }

    /// Returns the number of the job; `None` for a version.
    #[must_use]
    pub fn job(&self) -> Option<JobId> {
        match self.of {
            Contestant::Job(id) => Some(id),
            Contestant::Version(_) => None,
        }
    }

    /// Returns the value of a metric, if it was measured.
    #[must_use]
    pub fn score(&self, metric: &str) -> Option<f64> {
        self.metrics.get(metric).map(|it| it.value)
    }

    /// Returns the marks of the values in these columns. Among several test sets, each mark names its set.
    pub(super) fn marks_in(&self, columns: &[String]) -> impl Iterator<Item = String> {
        columns.iter().filter_map(|name| {
            let mark = self.metrics.get(name)?.mark.as_ref()?;
            Some(if is_one_set(columns) {
                mark.clone()
            } else {
                format!("{}: {mark}", data_in(name))
            })
        })
    }

    /// Returns the aliases as the cell of a table.
    #[must_use]
    pub fn alias_list(&self) -> String {
        Vec::from_iter(self.aliases.iter().map(ToString::to_string)).join(", ")
    }
}

/// Values of one metric in one job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    /// Value of the weights at [`Row::result_step`], or of the last evaluation before it.
    pub value: f64,
    /// Step after which `value` was measured; `None` in a version.
    pub step: Option<u64>,
    /// Best value of all evaluations; only for [`MetricSource::HeldOut`].
    pub best: Option<f64>,
    /// Step with that value: that of the best weights, or else the first.
    pub best_step: Option<u64>,
    /// Reason not to take a test score as it is, such as `measured on trained rows`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<String>,
}

impl Measurement {
    /// Returns a value that was measured once.
    pub(super) fn once(value: f64, step: Option<u64>) -> Self {
        Self { value, step, best: None, best_step: None, mark: None }
    }

    /// Returns a test score with the mark of its evaluation.
    pub(super) fn of_test(value: f64, step: Option<u64>, mark: Option<&str>) -> Self {
        Self { mark: mark.map(str::to_owned), ..Self::once(value, step) }
    }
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
