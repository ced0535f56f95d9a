//! Views that can grow: a released view, and the fields that came after it.
//!
//! The coordinator, its page and the command line work with these. In JSON, both parts are one object.
//! `docs/contributing/compatibility.md` says how to add a field.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use fleetune_spec::job_kind::JobKind;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use crate::booking::BookingView;
use crate::ending::{Ending, Status};
use crate::expected_end::ExpectedEnd;
use crate::host_link::HostLink;
use crate::main_score::MainScore;
use crate::recipe::{SweepGoal, SweepStrategy, eval_metric_name};
use crate::result_check::ResultCheck;
use crate::sweep_control::TrialLosses;
use crate::view::{AgentView, JobSummary, JobView};
use crate::{JobId, PipelineView, ResultScores, StepMetrics, SweepPhase, SweepView, TrainSummary};

/// Fields of a job that its released views lack. The coordinator states them.
///
/// They travel as JSON, so a new one needs a default for coordinators that do not send it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobExtras {
    /// Kind of the job. The released `kind` calls a loop `train`.
    pub job_kind: JobKind,
    /// Its ending, and the word for it.
    #[serde(flatten)]
    pub status: Status,
    /// Score by which a result was or will be chosen, unless that is the held-out loss or reward.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen_by: Option<ChosenBy>,
    /// Whether a loop ends or has ended because of an error or a signal in its script.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub script_failed: bool,
    /// Most tokens of an answer that an evaluation job generates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_new_tokens: Option<u32>,
    /// The same limit, for an evaluation that has generated no answer under it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unused_max_new_tokens: Option<u32>,
    /// Format in which an evaluation job quantises its base, such as `nf4`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quantization: Option<String>,
    /// Score that is shown first, for a training and for a succeeded evaluation or generation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub main_score: Option<MainScore>,
    /// Clause about the rows that a stop text or the token limit has spoiled in the scores of its
    /// result. The text is untrusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub score_mark: Option<String>,
    /// Expiry of its files, only in the view of a single job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Box<JobRetention>>,
    /// Check of a training's result. Lists lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<Box<ResultCheck>>,
    /// Users with whom the job is shared, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub readers: Vec<String>,
    /// Whether the fleet's servers answer requests with its weights. Lists lack it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub served: bool,
}

/// Expiry of the files of a job that has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRetention {
    /// Time after which they are removed; `None` while something keeps them. An outage delays it.
    pub expires_ms: Option<u64>,
    /// The tag or the unfinished work that keeps them, such as "job 7".
    pub kept_by: Option<String>,
    /// Tags of which any one keeps a job.
    pub keep_tags: Vec<String>,
}

/// A run's `metric_for_best_model`, with its value for the weights that the run has kept. While
/// it runs, the value is that of its last evaluation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChosenBy {
    /// Full name, such as `eval_exact_match`.
    pub metric: String,
    /// Finite value.
    pub value: f64,
}

impl ChosenBy {
    /// Returns it for a run with these totals. `scores` are those of its result; a paused or pruned
    /// trial has none.
    #[must_use]
    pub fn of(totals: &TrainSummary, scores: Option<&ResultScores>) -> Option<Self> {
        let metric = eval_metric_name(&totals.best.as_ref()?.metric);
        let value = scores.map_or(totals.eval_metric, |it| it.metrics.get(&metric).copied())?;
        Self::unless_listed(metric, value)
    }

    /// Returns it for a run in progress, from the last step that an evaluation followed.
    #[must_use]
    pub fn so_far(metric: &str, evaluated: &StepMetrics) -> Option<Self> {
        let metric = eval_metric_name(metric);
        let value = *evaluated.extra.get(&metric)?;
        Self::unless_listed(metric, value)
    }

    fn unless_listed(metric: String, value: f64) -> Option<Self> {
        let is_listed = matches!(metric.as_str(), "eval_loss" | "eval_reward");
        (value.is_finite() && !is_listed).then_some(Self { metric, value })
    }
}

/// Fields of a sweep that its released view lacks. Old recordings of `top` have the defaults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SweepExtras {
    /// `None` until it has ended.
    pub ending: Option<Ending>,
    /// Whether it was stopped and waits for its last jobs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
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
    pub idle_keys: Vec<String>,
    /// Value of the metric for the best complete trial, or the mean of the best group of seeds.
    pub best_value: Option<f64>,
    /// Values of that trial, without those of `idle_keys`.
    pub best_values: BTreeMap<String, String>,
    /// Number of seeds in each group, if the sweep ranks by their mean.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mean_over_seeds: Option<usize>,
    /// Sample standard deviation of the values whose mean is `best_value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub best_std: Option<f64>,
    /// Reason why the best is ahead of the next, if their values are equal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tie_break: Option<String>,
    /// Reason why the values of its trials are not comparable, if their results show one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incomparable: Option<String>,
    /// Warnings of the check of the best trial's result.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub best_warnings: Vec<String>,
    /// Indices of the rungs at which the validation loss decides which trials continue.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rungs_by_loss: Vec<u32>,
    /// Keys whose best value lies at an edge of the search, once the sweep has ended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub edges: Vec<SweepEdge>,
    /// Trials that are ranked although they were stopped. Their last result has the last rung,
    /// whatever they have seen.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stopped_trials: Vec<StoppedTrial>,
}

/// Trial that is ranked by the weights which a stop has kept.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoppedTrial {
    /// Its job.
    pub job: JobId,
    /// Share of its steps that it has trained, from 0 to 1; `None` if their number is unknown.
    pub seen: Option<f64>,
}

/// Key of a sweep whose best value may lie outside its search.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SweepEdge {
    /// Recipe key.
    pub key: String,
    /// End of its values at which the best lies.
    pub side: EdgeSide,
    /// Valid number beyond that end.
    pub next: Value,
    /// Finding and remedy, for users.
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Results that the sweep lacks because of failures, as [`TrialLosses::of`] decides.
    pub lost: u64,
}

/// Fields of an agent that its released view lacks. Old recordings of `top` have the defaults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentExtras {
    /// Whether it ends when it is idle, as in an allocation of a cluster.
    pub temporary: bool,
    /// Booking that has its GPU.
    pub booking: Option<BookingView>,
    /// Speed as a share of the fastest card's; `None` until it or its GPU model was compared.
    pub relative_speed: Option<f64>,
    /// Bus and lockable memory, as its agent has measured them.
    pub host_link: HostLink,
    /// Version to install, if it has another protocol number than the coordinator and gets no new job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needed_upgrade: Option<String>,
}

/// Fields of a pipeline that its released view lacks. Old recordings of `top` have the defaults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PipelineExtras {
    /// `None` until it has ended.
    pub ending: Option<Ending>,
    /// Whether it was stopped and waits for its last jobs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// Status of each stage, in the order of the stages.
    pub stage_statuses: Vec<Status>,
    /// Trials that its sweeps have lost. With any, its success is no plain one.
    pub lost_trials: u64,
    /// `None` if it has ended, or nothing is known about its speed.
    pub expected_end: Option<ExpectedEnd>,
    /// Why a running pipeline has no expected end, or the stages that it leaves out, as a clause.
    pub end_note: Option<String>,
    /// Version that its last stage has registered or found, as `model:NAME@2`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registered: Option<String>,
}

/// Fields of a [`SweepView`] that lists show. Its size does not grow with the trials.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SweepSummary {
    /// Name.
    pub name: String,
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
}

/// Released view with its extras. It dereferences to the view.
#[derive(Clone, Debug, PartialEq)]
pub struct Open<V, X = JobExtras> {
    view: V,
    /// Fields that the view lacks.
    pub extras: X,
}

/// JSON of an [`Open`] view.
#[derive(Serialize)]
struct Joined<'a, V, X> {
    #[serde(flatten)]
    view: &'a V,
    #[serde(flatten)]
    extras: &'a X,
    /// Word of a sweep or pipeline. It is never read, because a client may correct the ending that
    /// it follows from.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<String>,
}

/// Job with all details.
pub type JobDetails = Open<JobView>;
/// Job as lists have it.
pub type JobLine = Open<JobSummary>;
/// Sweep with its trials.
pub type SweepDetails = Open<SweepView, SweepExtras>;
/// Sweep as lists have it.
pub type SweepLine = Open<SweepSummary, SweepExtras>;
/// Agent with all details.
pub type AgentDetails = Open<AgentView, AgentExtras>;
/// Pipeline with its stages.
pub type PipelineDetails = Open<PipelineView, PipelineExtras>;

impl<V, X> Open<V, X> {
    /// Joins a view with its extras.
    pub fn new(view: V, extras: X) -> Self {
        Self { view, extras }
    }

    /// Drops the extras, for a released function, type or route.
    pub fn into_released(self) -> V {
        self.view
    }

    fn joined(&self, status: Option<Status>) -> Joined<'_, V, X> {
        Joined { view: &self.view, extras: &self.extras, status: status.map(|it| it.word) }
    }
}

impl<V> Open<V> {
    /// Returns the kind of the job.
    pub fn kind(&self) -> JobKind {
        self.extras.job_kind
    }

    /// Returns how the job has ended; `None` until it has.
    pub fn ending(&self) -> Option<Ending> {
        self.extras.status.ending
    }

    /// Returns whether the job has ended by a stop.
    pub fn was_stopped(&self) -> bool {
        self.ending().is_some_and(Ending::is_stop)
    }

    /// Returns whether the job was asked to stop and has not ended yet.
    pub fn is_stopping(&self) -> bool {
        self.extras.status.stopping
    }

    /// Returns the word for the job in every view.
    pub fn status(&self) -> &str {
        &self.extras.status.word
    }
}

impl SweepDetails {
    /// Returns the status of the sweep in every view.
    #[must_use]
    pub fn status(&self) -> Status {
        Status::of_group(self.phase.as_str(), self.extras.ending, self.extras.stopping)
    }
}

impl SweepLine {
    /// Returns the status of the sweep in every view.
    #[must_use]
    pub fn status(&self) -> Status {
        Status::of_group(self.phase.as_str(), self.extras.ending, self.extras.stopping)
    }
}

impl PipelineDetails {
    /// Returns the status of the pipeline in every view.
    #[must_use]
    pub fn status(&self) -> Status {
        Status::of_group(self.phase.as_str(), self.extras.ending, self.extras.stopping)
    }

    /// Returns the word for the stage with this index in every view.
    #[must_use]
    pub fn stage_status(&self, index: usize) -> &str {
        let stated = self.extras.stage_statuses.get(index);
        stated.map_or(self.stages[index].phase.as_str(), |status| &status.word)
    }
}

impl<V: Serialize> Serialize for Open<V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.joined(None).serialize(to)
    }
}

impl Serialize for AgentDetails {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.joined(None).serialize(to)
    }
}

impl Serialize for SweepDetails {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.joined(Some(self.status())).serialize(to)
    }
}

impl Serialize for SweepLine {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.joined(Some(self.status())).serialize(to)
    }
}

impl Serialize for PipelineDetails {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.joined(Some(self.status())).serialize(to)
    }
}

impl<V, X> Deref for Open<V, X> {
    type Target = V;

    fn deref(&self) -> &V {
        &self.view
    }
}

impl<V, X> DerefMut for Open<V, X> {
    fn deref_mut(&mut self) -> &mut V {
        &mut self.view
    }
}

impl From<&JobDetails> for JobLine {
    fn from(job: &JobDetails) -> Self {
        Self::new(JobSummary::from(&job.view), job.extras.clone())
    }
}

impl From<SweepDetails> for SweepLine {
    fn from(sweep: SweepDetails) -> Self {
        let Open { view, extras } = sweep;
        let summary = SweepSummary {
            name: view.name,
            user: view.user,
            phase: view.phase,
            submitted_ms: view.submitted_ms,
            ended_ms: view.ended_ms,
            strategy: view.strategy,
            metric: view.metric,
            goal: view.goal,
            trials_begun: view.trials.len() as u64,
            trials_max: view.trials_max,
            gpu_ms: view.gpu_ms,
        };
        Self::new(summary, extras)
    }
}

/// Page of a list of jobs, newest first.
#[derive(Clone, Debug, PartialEq)]
pub struct LinePage {
    /// Jobs on the page.
    pub jobs: Vec<JobLine>,
    /// Number of jobs that match the filter, on all pages.
    pub total: u64,
    /// Job after which the next page begins; `None` on the last page.
    pub next: Option<JobId>,
}

/// Overview of the fleet. Recordings of `top` store it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    /// All agents.
    pub agents: Vec<AgentDetails>,
    /// Jobs on GPUs, newest first, then the first waiting jobs in the order of their placement.
    pub jobs: Vec<JobLine>,
    /// Number of all waiting jobs.
    pub queued: u64,
    /// Number of jobs that have succeeded.
    pub succeeded: u64,
    /// Number of jobs that have failed.
    pub failed: u64,
    /// Last jobs that have succeeded or failed, newest first.
    pub ended: Vec<JobLine>,
    /// Sweeps that have not ended, and the last one that has, newest first. They may lack their
    /// importances.
    pub sweeps: Vec<SweepDetails>,
    /// Pipelines that have not ended, newest first.
    #[serde(default)]
    pub pipelines: Vec<PipelineDetails>,
    /// Name and user of each autoscaler that is failing, as a phrase for a message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_autoscalers: Vec<String>,
    /// Bookings that wait or have a GPU.
    #[serde(default)]
    pub bookings: Vec<BookingView>,
}

impl Overview {
    /// Maximum number of jobs that have succeeded, and that have failed.
    pub const ENDED_SHOWN: u32 = 24;
    /// Maximum number of waiting jobs.
    pub const QUEUE_SHOWN: u32 = 100;

    /// Returns an overview that has only jobs: those on GPUs, and the first pages of three lists.
    #[must_use]
    pub fn of_jobs(
        mut jobs: Vec<JobLine>,
        queue: LinePage,
        succeeded: LinePage,
        failed: LinePage,
    ) -> Self {
        // A job that was placed between two requests is not listed twice.
        let is_listed = |id| jobs.iter().any(|job| job.id == id);
        let waiting: Vec<_> = queue.jobs.into_iter().filter(|job| !is_listed(job.id)).collect();
        jobs.extend(waiting);
        let mut ended: Vec<_> = succeeded.jobs.into_iter().chain(failed.jobs).collect();
        ended.sort_by_key(|job| std::cmp::Reverse(job.ended_ms));
        Self {
            jobs,
            queued: queue.total,
            succeeded: succeeded.total,
            failed: failed.total,
            ended,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BestEvaluation;

    #[test]
    fn a_result_is_chosen_by_the_value_of_its_own_weights() {
        let chosen = |metric: &str, loads_best: bool| {
            let best = Some(BestEvaluation { step: 4, metric: metric.into(), value: 0.75 });
            let totals =
                TrainSummary { steps: 9, best, eval_metric: Some(0.5), ..TrainSummary::default() };
            let scores = ResultScores::of(&totals, loads_best, None);
            ChosenBy::of(&totals, Some(&scores)).map(|it| (it.metric, it.value))
        };
        assert_eq!(chosen("rougeL", true), Some(("eval_rougeL".into(), 0.75)));
        assert_eq!(chosen("eval_rougeL", false), Some(("eval_rougeL".into(), 0.5)));
        assert_eq!(chosen("loss", true), None);
    }

    #[test]
    fn a_run_in_progress_has_the_value_of_its_last_evaluation() {
        let step = StepMetrics {
            step: 4,
            loss: 2.0,
            grad_norm: 1.0,
            learning_rate: 1e-4,
            supervised_tokens: 10,
            tokens_per_second: 100.0,
            epoch: 0.1,
            extra: [("eval_loss".into(), 1.5), ("eval_chrf".into(), 0.25)].into(),
        };
        let values = ["chrf", "loss", "bleu"].map(|it| Some(ChosenBy::so_far(it, &step)?.value));
        assert_eq!(values, [Some(0.25), None, None]);
    }
}
