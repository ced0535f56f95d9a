//! Views of a sweep, for front ends. `sweep_ranking` orders their trials.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ending::{Ending, Status};
use crate::expected_end::ExpectedEnd;
use crate::group_status::serde_with_status;
use crate::recipe::{SweepGoal, SweepStrategy};
use crate::sweep::complete_result;
use crate::{JobId, RungResult, SweepPhase, TrialView};

/// View of a sweep. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self")]
pub struct SweepView {
    /// Name.
    pub name: String,
    /// Name for commands, as `tone:first`; only if a later sweep was submitted under `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lasting_name: Option<String>,
    /// Owner; empty if unknown.
    pub user: String,
    /// `running`, `paused`, `ended` or `cancelled`.
    #[schemars(with = "Value")]
    pub phase: SweepPhase,
    /// Reason for the end, if it is not that all trials have ended.
    pub note: Option<String>,
    /// Time of the submission.
    pub submitted_ms: u64,
    /// Time of the end.
    pub ended_ms: Option<u64>,
    /// Search strategy.
    #[schemars(with = "Value")]
    pub strategy: SweepStrategy,
    /// Metric by which trials are ranked.
    pub metric: String,
    /// Whether small or large values of the metric are better.
    #[schemars(with = "Value")]
    pub goal: SweepGoal,
    /// Maximum number of trials.
    pub trials_max: u64,
    /// Parts of a run after which trials are compared, ascending. The last one is 1.
    pub rungs: Vec<f64>,
    /// Time for which trials had a GPU, in milliseconds.
    pub gpu_ms: u64,
    /// Trials, in the order in which they began.
    pub trials: Vec<TrialView>,
    /// Pairs of a key and its share of the importance for the best tenth of the trials, largest
    /// first. Empty with too few trials.
    pub importance: Vec<(String, f64)>,
    /// How it has ended, as for [a job](#jobs). It is `stopped` if a stopped trial is ranked or a
    /// limit has cost it trials, and `failed` if it lacks results for another reason. After
    /// `sweep stop` it is `cancelled`.
    #[schemars(with = "Value")]
    pub ending: Option<Ending>,
    /// Only `true`, while a stopped sweep waits for its last jobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// Numbers of trials. One that was cancelled, stopped without a value or replaced is in no
    /// count.
    pub trial_counts: Option<TrialCounts>,
    /// When it should end; `null` if it has ended, is paused, or its speed is unknown. `at_ms` is
    /// the best guess, and `earliest_ms` and `latest_ms` are the likely range.
    #[schemars(with = "Value")]
    pub expected_end: Option<ExpectedEnd>,
    /// Lost trials, and the jobs that repeat trials.
    #[serde(flatten)]
    pub losses: TrialLosses,
    /// Whether `sweep retry` has trials to begin again; `null` for other users than the owner.
    pub can_retry: Option<bool>,
    /// Why a sweep that has not ended has no expected end, as a clause.
    pub end_note: Option<String>,
    /// Parameters that have no effect.
    #[serde(default)]
    pub idle_keys: Vec<String>,
    /// Value of the metric for the best complete trial, or the mean of the best group of seeds.
    pub best_value: Option<f64>,
    /// Values of that trial, without those of `idle_keys`.
    #[serde(default)]
    pub best_values: BTreeMap<String, String>,
    /// Number of seeds in each group, only with `sweep_mean_over_seeds`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mean_over_seeds: Option<usize>,
    /// With that key, the sample standard deviation of the values whose mean is `best_value`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub best_std: Option<f64>,
    /// Why the best is ahead of the next, only if their values are equal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tie_break: Option<String>,
    /// A warning, only if trials were measured on different validation rows, a stopped one is
    /// ranked, or rungs compare different amounts of training.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomparable: Option<String>,
    /// Warnings of the check of the best trial's result, only if there are any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub best_warnings: Vec<String>,
    /// Indices of the rungs that prune by the validation loss, only if there are any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rungs_by_loss: Vec<u32>,
    /// Only after the end, and if there are any: the keys whose best value lies at an edge of the
    /// search. That is an end of a list of three or more numbers, or the outer tenth of a range, or
    /// its outer quarter if nothing was tried further out. A tie is no edge, but if no trial has
    /// improved the model, the lowest `learning_rate` is one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub edges: Vec<SweepEdge>,
    /// Only if there are any: the trials that are ranked although they were stopped. Their last
    /// result has the last rung, whatever they have seen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped_trials: Vec<StoppedTrial>,
}

impl SweepView {
    /// End of the note of another user's sweep, whose trials lack their values and results.
    pub const PRIVATE_NOTE: &str = "only its owner and admins see its values and results";

    /// Whether the view lacks what only the owner may see.
    #[must_use]
    pub fn is_private(&self) -> bool {
        self.note.as_deref().is_some_and(|it| it.ends_with(Self::PRIVATE_NOTE))
    }

    /// Returns the view of a grid whose other fields are empty.
    #[must_use]
    pub fn new(name: String, phase: SweepPhase) -> Self {
        Self {
            name,
            lasting_name: None,
            user: String::new(),
            phase,
            note: None,
            submitted_ms: 0,
            ended_ms: None,
            strategy: SweepStrategy::Grid,
            metric: String::new(),
            goal: SweepGoal::default(),
            trials_max: 0,
            rungs: Vec::new(),
            gpu_ms: 0,
            trials: Vec::new(),
            importance: Vec::new(),
            ending: None,
            stopping: false,
            trial_counts: None,
            expected_end: None,
            losses: TrialLosses::default(),
            can_retry: None,
            end_note: None,
            idle_keys: Vec::new(),
            best_value: None,
            best_values: BTreeMap::new(),
            mean_over_seeds: None,
            best_std: None,
            tie_break: None,
            incomparable: None,
            best_warnings: Vec::new(),
            rungs_by_loss: Vec::new(),
            edges: Vec::new(),
            stopped_trials: Vec::new(),
        }
    }

    /// Returns the name that means this sweep in a command.
    #[must_use]
    pub fn name_in_command(&self) -> &str {
        self.lasting_name.as_deref().unwrap_or(&self.name)
    }

    /// Returns the status of the sweep in every view.
    #[must_use]
    pub fn status(&self) -> Status {
        Status::of_group(self.phase.as_str(), self.ending, self.stopping)
    }
}

/// Returns the [`complete_result`] of a trial. In a view, a run that has ended is at the last rung,
/// even if it stopped early.
#[must_use]
pub fn final_result(sweep: &SweepView, trial: &TrialView) -> Option<RungResult> {
    let has_ended = trial.results.last()?.rung as usize + 1 >= sweep.rungs.len();
    complete_result(&trial.results, has_ended, trial.excluded.is_some())
}

/// Fields of a [`SweepView`] that lists show. Its size does not grow with the trials.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct SweepSummary {
    /// Name.
    pub name: String,
    /// Name for commands, as `tone:first`; only if a later sweep was submitted under `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lasting_name: Option<String>,
    /// Owner; empty if unknown.
    pub user: String,
    /// Phase.
    pub phase: SweepPhase,
    /// Time of the submission.
    pub submitted_ms: u64,
    /// Time of the end.
    pub ended_ms: Option<u64>,
    /// Search strategy.
    pub strategy: SweepStrategy,
    /// Metric by which trials are ranked.
    pub metric: String,
    /// Whether small or large values of the metric are better.
    pub goal: SweepGoal,
    /// Number of trials that were created.
    pub trials_begun: u64,
    /// Maximum number of trials.
    pub trials_max: u64,
    /// Time for which trials had a GPU, in milliseconds.
    pub gpu_ms: u64,
    /// `None` until it has ended.
    pub ending: Option<Ending>,
    /// Whether it was stopped and waits for its last jobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// Trials by state.
    pub trial_counts: Option<TrialCounts>,
    /// `None` if it has ended, is paused, or nothing is known about its speed.
    pub expected_end: Option<ExpectedEnd>,
    /// Lost trials, and the jobs that repeat trials.
    #[serde(flatten)]
    pub losses: TrialLosses,
    /// Whether `sweep retry` has trials to begin again; `None` for other users than the owner.
    pub can_retry: Option<bool>,
    /// Why a sweep that has not ended has no expected end, as a clause.
    pub end_note: Option<String>,
    /// Parameters that have no effect.
    #[serde(default)]
    pub idle_keys: Vec<String>,
    /// Value of the metric for the best complete trial, or the mean of the best group of seeds.
    pub best_value: Option<f64>,
    /// Values of that trial, without those of `idle_keys`.
    #[serde(default)]
    pub best_values: BTreeMap<String, String>,
    /// Number of seeds in each group, if the sweep ranks by their mean.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mean_over_seeds: Option<usize>,
    /// Sample standard deviation of the values whose mean is `best_value`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub best_std: Option<f64>,
    /// Reason why the best is ahead of the next, if their values are equal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tie_break: Option<String>,
    /// Reason why the values of its trials are not comparable, if their results show one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomparable: Option<String>,
    /// Warnings of the check of the best trial's result.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub best_warnings: Vec<String>,
    /// Indices of the rungs at which the validation loss decides which trials continue.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rungs_by_loss: Vec<u32>,
    /// Keys whose best value lies at an edge of the search, once the sweep has ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub edges: Vec<SweepEdge>,
    /// Trials that are ranked although they were stopped. Their last result has the last rung,
    /// whatever they have seen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped_trials: Vec<StoppedTrial>,
}

impl SweepSummary {
    /// Returns the name that means this sweep in a command.
    #[must_use]
    pub fn name_in_command(&self) -> &str {
        self.lasting_name.as_deref().unwrap_or(&self.name)
    }

    /// Returns the status of the sweep in every view.
    #[must_use]
    pub fn status(&self) -> Status {
        Status::of_group(self.phase.as_str(), self.ending, self.stopping)
    }
}

impl From<SweepView> for SweepSummary {
    fn from(sweep: SweepView) -> Self {
        Self {
            name: sweep.name,
            lasting_name: sweep.lasting_name,
            user: sweep.user,
            phase: sweep.phase,
            submitted_ms: sweep.submitted_ms,
            ended_ms: sweep.ended_ms,
            strategy: sweep.strategy,
            metric: sweep.metric,
            goal: sweep.goal,
            trials_begun: sweep.trials.len() as u64,
            trials_max: sweep.trials_max,
            gpu_ms: sweep.gpu_ms,
            ending: sweep.ending,
            stopping: sweep.stopping,
            trial_counts: sweep.trial_counts,
            expected_end: sweep.expected_end,
            losses: sweep.losses,
            can_retry: sweep.can_retry,
            end_note: sweep.end_note,
            idle_keys: sweep.idle_keys,
            best_value: sweep.best_value,
            best_values: sweep.best_values,
            mean_over_seeds: sweep.mean_over_seeds,
            best_std: sweep.best_std,
            tie_break: sweep.tie_break,
            incomparable: sweep.incomparable,
            best_warnings: sweep.best_warnings,
            rungs_by_loss: sweep.rungs_by_loss,
            edges: sweep.edges,
            stopped_trials: sweep.stopped_trials,
        }
    }
}

serde_with_status!(SweepView, "SweepView::serialize");
serde_with_status!(SweepSummary, "SweepSummary::serialize");

/// Trial that is ranked by the weights which a stop has kept.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StoppedTrial {
    /// Its job.
    pub job: JobId,
    /// Share of its steps that it has trained, from 0 to 1; `null` if their number is unknown.
    pub seen: Option<f64>,
}

/// Key of a sweep whose best value may lie outside its search.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SweepEdge {
    /// Recipe key.
    pub key: String,
    /// `low` or `high`: the end of its values at which the best lies.
    #[schemars(with = "Value")]
    pub side: EdgeSide,
    /// Valid number beyond that end.
    pub next: Value,
    /// The warning with its remedy.
    pub message: String,
}

/// End of the values of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EdgeSide {
    /// The lowest values.
    Low,
    /// The highest values.
    High,
}

/// Numbers of a sweep's trials. One that was cancelled, stopped without a value or replaced is in none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TrialCounts {
    /// Trials that have run to the end, diverged, or are ranked after a stop.
    pub done: u64,
    /// Trials on a GPU.
    pub running: u64,
    /// Trials that are queued, paused at a rung, or not yet created.
    pub waiting: u64,
    /// Trials that were ended because others were better.
    pub pruned: u64,
    /// The same as `lost_trials`.
    pub lost: u64,
}

/// Trials that a sweep has lost, and the jobs that repeat trials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TrialLosses {
    /// Number of results that the sweep lacks because of failures.
    #[serde(rename = "lost_trials")]
    pub lost: u64,
    /// That number with a reason and the remedy; `null` if it is 0.
    #[serde(rename = "lost_message")]
    pub message: Option<String>,
    /// Jobs that retry or resume trials, oldest first. Each has its `job`, the index of its
    /// `trial`, and an `obstacle` unless it fills that trial.
    #[serde(rename = "repeated_trials")]
    #[schemars(with = "Value")]
    pub repeats: Vec<RepeatedTrial>,
}

/// Job that retries or resumes the job of a trial.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepeatedTrial {
    /// The new job.
    pub job: JobId,
    /// Number of the trial, from 0.
    pub trial: u64,
    /// Reason why the job does not fill the trial; `None` if it does.
    pub obstacle: Option<String>,
}
