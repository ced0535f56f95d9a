//! Read-only views of jobs, agents and the fleet, for front ends.
//!
//! `scheduler` creates them from its state, `proto` transfers them and `cli` displays them.
//! `docs/contributing/fields-and-routes.md` says how to add a field. In a type that derives
//! `JsonSchema`, the comments of fields are text of `docs/reference/json.md`, and the attributes of
//! `schemars` give the names that `--output json` prints.

use std::collections::BTreeMap;

use fleetune_spec::job_kind::JobKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::booking::BookingView;
use crate::chosen_by::ChosenBy;
use crate::ending::{Ending, Status};
use crate::host_link::HostLink;
pub use crate::job_phase::JobPhase;
use crate::main_score::MainScore;
use crate::provenance::ProvenanceFilter;
use crate::recipe::known_metrics::GPU_SPEEDUP;
use crate::result_check::ResultCheck;
use crate::result_filter::{ResultFilter, ResultKind};
use crate::{
    Accuracy, AgentName, Annotation, Artifact, Attempt, AttemptRecord, BatchChange, ByteSize,
    Device, Estimate, FailureKind, Gpu, GpuFamily, Input, JobId, JobLimit, Lineage, ModelSpec,
    Offer, PeakSource, Ratio, RewardProgress, StepMetrics, Stop, Telemetry, TrainSummary,
};

/// Full view of a job. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobView {
    /// Id of the job.
    pub id: JobId,
    /// Display name.
    pub name: String,
    /// `train`, `generate`, `merge`, `eval` or `serve`. A loop has `train`.
    pub kind: String,
    /// Owner of the job; empty if unknown.
    #[serde(default)]
    pub user: String,
    /// Scheduling priority.
    pub priority: i32,
    /// Sweep that the job belongs to, if any.
    pub sweep: Option<String>,
    /// Recipe keys set by the sweep, with their values.
    pub sweep_keys: BTreeMap<String, String>,
    /// Phase of the job.
    #[schemars(with = "Value")]
    pub phase: JobPhase,
    /// Current or last attempt; 0 before the first.
    pub attempt: Attempt,
    /// Agent of the current or last attempt.
    pub agent: Option<AgentName>,
    /// [The parts of the memory estimate](#parts-of-an-estimate) for the device that the job runs
    /// on or would run on.
    pub estimate: Estimate,
    /// Time of submission.
    #[schemars(rename = "submitted")]
    pub submitted_ms: u64,
    /// Time at which the first trainer had loaded its inputs and began to work.
    #[schemars(rename = "started")]
    pub started_ms: Option<u64>,
    /// Time at which the job ended.
    #[schemars(rename = "ended")]
    pub ended_ms: Option<u64>,
    /// Total number of optimizer steps, once a trainer has reported it.
    pub steps_total: Option<u64>,
    /// [The metrics](#metrics-and-logs) of the last reported step.
    pub latest: Option<StepMetrics>,
    /// Rewards so far, if the job learns from them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewards: Option<RewardProgress>,
    /// Optimizer step of the last checkpoint.
    pub checkpoint_step: Option<u64>,
    /// [The totals](#summary-of-a-run) of a job that has succeeded.
    pub summary: Option<TrainSummary>,
    /// Published result.
    pub artifact: Option<Artifact>,
    /// Origin of the result.
    pub lineage: Option<Lineage>,
    /// Time at which the stored files were removed. The job has no artifact after that.
    #[serde(default)]
    #[schemars(rename = "files_removed")]
    pub files_removed_ms: Option<u64>,
    /// Failure of the last attempt that ended without a result.
    pub failure: Option<FailureView>,
    /// Most recent attempts that have ended, with reserved and measured memory.
    #[serde(default)]
    pub attempts: Vec<AttemptRecord>,
    /// [How the job is tried since it ran out of memory](#retries-after-oom).
    #[serde(default)]
    pub oom_retry: Option<OomRetryView>,
    /// Reason for waiting in one line: for a GPU, or within its attempt.
    pub waiting: Option<String>,
    /// Expected start time, if known. Only set in lists of jobs, because it changes with every
    /// event.
    #[serde(default)]
    #[schemars(rename = "expected_start")]
    pub expected_start_ms: Option<u64>,
    /// Recipe as JSON; empty for merges.
    #[schemars(skip)]
    pub recipe_json: String,
    /// Input files. A merge of the job's adapter uses the same base model.
    #[schemars(with = "Value")]
    pub inputs: Vec<Input>,
    /// Configuration of the base model.
    #[schemars(with = "Value")]
    pub model: ModelSpec,
    /// [The files](#files-and-lineage) of the last checkpoint, while they are stored.
    #[serde(default)]
    pub checkpoint: Option<Artifact>,
    /// Request to end the job before its last step, also after the job has ended that way.
    #[serde(default)]
    pub stop: Option<Stop>,
    /// Job from whose checkpoint this one started.
    #[serde(default)]
    pub resumed_from: Option<JobId>,
    /// Time for which the job had a GPU, in milliseconds.
    #[serde(default)]
    pub gpu_ms: u64,
    /// Device that computes or computed the current or last attempt.
    #[serde(default)]
    #[schemars(with = "Value")]
    pub device: Option<Device>,
    /// Jobs that have evaluated the result or a checkpoint, oldest first.
    #[serde(default)]
    pub evaluations: Vec<JobId>,
    /// Tags and note.
    #[serde(flatten)]
    pub annotation: Annotation,
    /// Kind of the job. `kind` calls a loop `train`.
    #[serde(default = "unstated_kind")]
    #[schemars(with = "Value")]
    pub job_kind: JobKind,
    /// Its ending, and the word for it.
    #[serde(flatten)]
    pub status: Status,
    /// Score by which a result was or will be chosen, unless that is the held-out loss or reward.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Value")]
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
    #[schemars(with = "Value")]
    pub main_score: Option<MainScore>,
    /// Clause about the rows that a stop text or the token limit has spoiled in the scores of its
    /// result, or about trained rows in those of an evaluation. The text is untrusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub score_mark: Option<String>,
    /// Expiry of its files. Lists lack it, and so does a job to which no time of retention applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Box<JobRetention>>,
    /// [The check of its result](evaluation.md#the-check-of-a-result). Only a training that has
    /// succeeded has it, and lists lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<Box<ResultCheck>>,
    /// Users with whom the job is shared, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub readers: Vec<String>,
    /// True while its weights are [being served](job-rules.md#removals), and else absent. Lists
    /// lack it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub served: bool,
}

/// Returns the kind of a job whose JSON states none.
pub(crate) fn unstated_kind() -> JobKind {
    JobKind::Unknown
}

impl JobView {
    /// Returns a view whose other fields are empty.
    #[must_use]
    pub fn new(id: JobId, job_kind: JobKind, phase: JobPhase, model: ModelSpec) -> Self {
        Self {
            id,
            name: String::new(),
            kind: job_kind.name().to_owned(),
            user: String::new(),
            priority: 0,
            sweep: None,
            sweep_keys: BTreeMap::new(),
            phase,
            attempt: Attempt::default(),
            agent: None,
            estimate: Estimate::default(),
            submitted_ms: 0,
            started_ms: None,
            ended_ms: None,
            steps_total: None,
            latest: None,
            rewards: None,
            checkpoint_step: None,
            summary: None,
            artifact: None,
            lineage: None,
            files_removed_ms: None,
            failure: None,
            attempts: Vec::new(),
            oom_retry: None,
            waiting: None,
            expected_start_ms: None,
            recipe_json: String::new(),
            inputs: Vec::new(),
            model,
            checkpoint: None,
            stop: None,
            resumed_from: None,
            gpu_ms: 0,
            device: None,
            evaluations: Vec::new(),
            annotation: Annotation::default(),
            job_kind,
            status: Status::of_job(phase, None),
            chosen_by: None,
            script_failed: false,
            max_new_tokens: None,
            unused_max_new_tokens: None,
            quantization: None,
            main_score: None,
            score_mark: None,
            retention: None,
            check: None,
            readers: Vec::new(),
            served: false,
        }
    }
}

/// Expiry of the files of a job that has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobRetention {
    /// Time after which they are removed; `null` while something keeps them. An outage delays it.
    pub expires_ms: Option<u64>,
    /// The tag, unfinished work or server that keeps them, such as "job 7".
    pub kept_by: Option<String>,
    /// Tags of which any one keeps a job.
    pub keep_tags: Vec<String>,
}

/// Short view of a job for lists, without recipe, inputs and attempts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobSummary {
    /// Number of the job.
    pub id: JobId,
    /// Its name.
    pub name: String,
    /// `train`, `generate`, `merge`, `eval` or `serve`. A loop has `train`.
    pub kind: String,
    /// Its owner; empty for a server, and if unknown.
    #[serde(default)]
    pub user: String,
    /// Its priority.
    pub priority: i32,
    /// Sweep that the job belongs to.
    pub sweep: Option<String>,
    /// The values that it got from the sweep, as texts, and the keys of `--set` with their values
    /// as written.
    pub sweep_keys: BTreeMap<String, String>,
    /// `queued`, `assigned`, `running`, `succeeded`, `failed` or `cancelled`. A trial of a sweep
    /// can also be `paused` or `pruned`, and a loop `paused`.
    #[schemars(with = "Value")]
    pub phase: JobPhase,
    /// Number of the current or last attempt; 0 before the first.
    pub attempt: Attempt,
    /// Agent of the current or last attempt.
    pub agent: Option<AgentName>,
    /// Estimated memory on the device that the job runs on or would run on.
    #[schemars(with = "u64")]
    pub vram_bytes_needed: ByteSize,
    /// Measured peak memory, after the job has succeeded.
    #[schemars(with = "Value")]
    pub vram_bytes_peak: Option<ByteSize>,
    /// Time of the submission.
    #[schemars(rename = "submitted")]
    pub submitted_ms: u64,
    /// Time at which the first trainer had loaded its model. A start or an end during an outage has
    /// the time at which the coordinator learned of it; `gpu_ms` is then the measure of its work.
    #[schemars(rename = "started")]
    pub started_ms: Option<u64>,
    /// Time of the end.
    #[schemars(rename = "ended")]
    pub ended_ms: Option<u64>,
    /// Number of completed steps, also after it was cancelled or has failed. The steps of a
    /// `generate` job count prompts.
    pub steps: Option<u64>,
    /// Loss of the last completed step; `null` for merges.
    pub loss: Option<f64>,
    /// Last loss on the validation set. For a job with a result, it is that of the kept weights.
    #[serde(default)]
    pub eval_loss: Option<f64>,
    /// Lowest loss on the validation set.
    #[serde(default)]
    pub eval_loss_best: Option<f64>,
    /// [The progress of reinforcement learning](#rewards), only for a job that learns from rewards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewards: Option<RewardProgress>,
    /// Throughput of the last completed step, or of the whole run after the job has succeeded.
    pub tokens_per_second: Option<f64>,
    /// [The gain from other GPUs](metrics.md#several-gpus) in the last step, until the job has a result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_speedup: Option<f64>,
    /// Total number of steps; `null` until the trainer has reported it.
    pub steps_total: Option<u64>,
    /// Step of the last checkpoint.
    pub checkpoint_step: Option<u64>,
    /// The last failure. Lists shorten its message.
    pub failure: Option<FailureView>,
    /// Why a queued job waits, in one line. In `job show`, it also says what a running attempt
    /// waits for.
    pub waiting: Option<String>,
    /// Expected start of a queued job, if measured throughput allows a prediction.
    #[schemars(rename = "expected_start")]
    pub expected_start_ms: Option<u64>,
    /// Expected end of a job on a GPU, if known.
    #[serde(default)]
    pub expected_end_ms: Option<u64>,
    /// [The files of the result](#files-and-lineage). A list has them only with details or results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub artifact: Option<Artifact>,
    /// [What the result was made from](#files-and-lineage), wherever there is `artifact`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// Whether the job was asked to end before its last step.
    #[serde(default)]
    pub stopped: bool,
    /// Time for which the job had a GPU, in milliseconds.
    #[serde(default)]
    pub gpu_ms: u64,
    /// `cuda`, or `cpu` if a CPU stands in for the GPU in the current or last attempt.
    #[serde(default)]
    #[schemars(with = "Value")]
    pub device: Option<Device>,
    /// Base model as the recipe names it; `null` without a recipe.
    #[serde(default)]
    pub model_name: Option<String>,
    /// Data sets as the recipe names them.
    #[serde(default)]
    pub data_names: Vec<String>,
    /// Whether you may not read the job, so that only its public fields are set.
    #[serde(default)]
    pub private: bool,
    /// Why the coordinator has ended a server; absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_reason: Option<String>,
    /// Scores by name, if there are any: those of an `eval` job, or those of a training's result on
    /// its tasks, such as `eval_exact_match`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub results: BTreeMap<String, f64>,
    /// Tags and note.
    #[serde(flatten)]
    pub annotation: Annotation,
    /// The same as `kind`, but `loop` for a loop, and `unknown` for a kind that this program does not know.
    #[serde(default = "unstated_kind")]
    #[schemars(with = "Value")]
    pub job_kind: JobKind,
    /// Its ending, and the word for it.
    #[serde(flatten)]
    pub status: Status,
    /// The `metric` and `value` of `metric_for_best_model` for the kept weights, unless that is the
    /// loss or the reward. A running job has the value of its last evaluation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Value")]
    pub chosen_by: Option<ChosenBy>,
    /// `true` if an error or a signal in its script ends or has ended a loop; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub script_failed: bool,
    /// Most tokens of an answer, only for an evaluation. It is absent once the scores show that
    /// nothing was generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_new_tokens: Option<u32>,
    /// The same limit, once the scores show that nothing was generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unused_max_new_tokens: Option<u32>,
    /// For an evaluation that quantises its base as the training did: `nf4`, `fp4`, either with
    /// `-dq` for quantised scales, or `int8`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quantization: Option<String>,
    /// Name of [the main score](evaluation.md#main-score), without `eval_`, for a training and for
    /// an evaluation or generation that has succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Value")]
    pub main_score: Option<MainScore>,
    /// If the scores of its result have [spoiled rows](evaluation.md#spoiled-rows), a clause that
    /// counts them. An evaluation also names its trained rows here. The text is untrusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub score_mark: Option<String>,
    /// Expiry of its files, only in the view of a single job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub retention: Option<Box<JobRetention>>,
    /// Check of a training's result. Lists lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub check: Option<Box<ResultCheck>>,
    /// Users with whom the job is shared; absent if there are none, or if the job is private.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub readers: Vec<String>,
    /// Whether the fleet's servers answer requests with its weights. Lists lack it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(skip)]
    pub served: bool,
}

impl JobSummary {
    /// Returns a summary whose other fields are empty.
    #[must_use]
    pub fn new(id: JobId, job_kind: JobKind, phase: JobPhase) -> Self {
        Self {
            id,
            name: String::new(),
            kind: job_kind.name().to_owned(),
            user: String::new(),
            priority: 0,
            sweep: None,
            sweep_keys: BTreeMap::new(),
            phase,
            attempt: Attempt::default(),
            agent: None,
            vram_bytes_needed: ByteSize::default(),
            vram_bytes_peak: None,
            submitted_ms: 0,
            started_ms: None,
            ended_ms: None,
            steps: None,
            loss: None,
            eval_loss: None,
            eval_loss_best: None,
            rewards: None,
            tokens_per_second: None,
            gpu_speedup: None,
            steps_total: None,
            checkpoint_step: None,
            failure: None,
            waiting: None,
            expected_start_ms: None,
            expected_end_ms: None,
            artifact: None,
            lineage: None,
            stopped: false,
            gpu_ms: 0,
            device: None,
            model_name: None,
            data_names: Vec::new(),
            private: false,
            end_reason: None,
            results: BTreeMap::new(),
            annotation: Annotation::default(),
            job_kind,
            status: Status::of_job(phase, None),
            chosen_by: None,
            script_failed: false,
            max_new_tokens: None,
            unused_max_new_tokens: None,
            quantization: None,
            main_score: None,
            score_mark: None,
            retention: None,
            check: None,
            readers: Vec::new(),
            served: false,
        }
    }

    /// Sets the metrics of the last reported step.
    pub fn set_latest(&mut self, latest: &StepMetrics) {
        self.steps = Some(latest.step);
        self.loss = self.trained(latest.loss);
        self.tokens_per_second = Some(latest.tokens_per_second);
        let has_result = self.phase == JobPhase::Succeeded;
        self.gpu_speedup = latest.extra.get(GPU_SPEEDUP).copied().filter(|_| !has_result);
    }

    /// Sets the metrics of a finished run.
    pub fn set_result(&mut self, summary: &TrainSummary) {
        self.vram_bytes_peak = Some(summary.memory_bytes_peak);
        self.results.clone_from(&summary.results);
        // A merge has no steps, and so no loss.
        if JobKind::named(&self.kind).step().is_some() {
            self.steps = Some(summary.steps);
            self.loss = self.trained(summary.loss_last);
            self.eval_loss = summary.eval_loss_last;
            let best = summary.best.as_ref().filter(|best| best.metric == "eval_loss");
            self.eval_loss_best = best.map(|best| best.value).or(summary.eval_loss_last);
            self.rewards = summary.rewards;
            self.tokens_per_second = Some(summary.tokens_per_second);
        }
    }

    /// Returns the kind of the job's result; `None` if the summary has no result.
    #[must_use]
    pub fn result_kind(&self) -> Option<ResultKind> {
        ResultKind::of(self.kind(), self.artifact.as_ref()?.kind)
    }

    /// Returns a reported loss if the job trains. Other kinds report a constant in its place.
    fn trained(&self, loss: f64) -> Option<f64> {
        JobKind::named(&self.kind).trains().then_some(loss)
    }
}

impl From<&JobView> for JobSummary {
    fn from(job: &JobView) -> Self {
        // A job without a recipe has an empty text.
        let recipe: Value = serde_json::from_str(&job.recipe_json).unwrap_or_default();
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let data = &recipe["dataset_name"];
        let data = data.as_array().map_or(std::slice::from_ref(data), Vec::as_slice);
        let mut summary = Self {
            id: job.id,
            name: job.name.clone(),
            kind: job.kind.clone(),
            user: job.user.clone(),
            priority: job.priority,
            sweep: job.sweep.clone(),
            sweep_keys: job.sweep_keys.clone(),
            phase: job.phase,
            attempt: job.attempt,
            agent: job.agent.clone(),
            vram_bytes_needed: job.estimate.total(),
            vram_bytes_peak: None,
            submitted_ms: job.submitted_ms,
            started_ms: job.started_ms,
            ended_ms: job.ended_ms,
            steps: None,
            loss: None,
            eval_loss: None,
            eval_loss_best: None,
            rewards: job.rewards,
            tokens_per_second: None,
            gpu_speedup: None,
            steps_total: job.steps_total,
            checkpoint_step: job.checkpoint_step,
            failure: job.failure.clone(),
            waiting: job.waiting.clone(),
            expected_start_ms: job.expected_start_ms,
            expected_end_ms: None,
            artifact: job.artifact.clone(),
            lineage: job.lineage.clone(),
            stopped: job.stop.is_some(),
            gpu_ms: job.gpu_ms,
            device: job.device,
            model_name: text(&recipe["model_name_or_path"]),
            data_names: data.iter().filter_map(text).collect(),
            private: false,
            end_reason: None,
            results: BTreeMap::new(),
            annotation: job.annotation.clone(),
            job_kind: job.job_kind,
            status: job.status.clone(),
            chosen_by: job.chosen_by.clone(),
            script_failed: job.script_failed,
            max_new_tokens: job.max_new_tokens,
            unused_max_new_tokens: job.unused_max_new_tokens,
            quantization: job.quantization.clone(),
            main_score: job.main_score.clone(),
            score_mark: job.score_mark.clone(),
            retention: job.retention.clone(),
            check: job.check.clone(),
            readers: job.readers.clone(),
            served: job.served,
        };
        if let Some(latest) = &job.latest {
            summary.set_latest(latest);
        }
        if let Some(result) = &job.summary {
            summary.set_result(result);
        }
        if let Some(scores) = job.result_scores() {
            summary.set_scores(&scores);
        }
        summary
    }
}

/// Implements the methods that both views of a job have.
macro_rules! job_methods {
    ($view:ty) => {
        impl $view {
            /// Returns the kind of the job.
            #[must_use]
            pub fn kind(&self) -> JobKind {
                self.job_kind
            }

            /// Returns how the job has ended; `None` until it has.
            #[must_use]
            pub fn ending(&self) -> Option<Ending> {
                self.status.ending
            }

            /// Returns whether the job has ended by a stop.
            #[must_use]
            pub fn was_stopped(&self) -> bool {
                self.ending().is_some_and(Ending::is_stop)
            }

            /// Returns whether the job was asked to stop and has not ended yet.
            #[must_use]
            pub fn is_stopping(&self) -> bool {
                self.status.stopping
            }

            /// Returns the word for the job in every view.
            #[must_use]
            pub fn status(&self) -> &str {
                &self.status.word
            }
        }
    };
}

job_methods!(JobView);
job_methods!(JobSummary);

/// Filter for lists of jobs. The default matches all jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobFilter {
    /// Only jobs in one of these phases; all phases if it is empty.
    pub phases: Vec<JobPhase>,
    /// Only jobs of this sweep.
    pub sweep: Option<String>,
    /// Only jobs of this user.
    pub user: Option<String>,
    /// Only jobs with this name.
    pub name: Option<String>,
    /// Only jobs of the caller, if the coordinator identifies callers.
    pub own: bool,
    /// Only jobs older than this one: [`JobPage::next`] of the previous page.
    pub after: Option<JobId>,
    /// Maximum number of jobs on the page; `None` for the maximum of a reply.
    pub limit: Option<u32>,
    /// Only jobs with a stored result. Their [`JobSummary::artifact`] and
    /// [`JobSummary::lineage`] are set.
    pub results: bool,
    /// With `results`: conditions on the result.
    pub wanted: ResultFilter,
    /// With `results`: all that the caller may read. Otherwise only an admin gets those of others.
    pub shared: bool,
    /// Only jobs that have all these tags, and that the caller may read.
    pub tags: Vec<String>,
    /// Only jobs of this data file and base, and that the caller may read.
    pub made_from: ProvenanceFilter,
}

/// Page of a list of jobs, newest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobPage {
    /// Jobs on the page.
    pub jobs: Vec<JobSummary>,
    /// Number of jobs that match the filter, on all pages.
    pub total: u64,
    /// Value of [`JobFilter::after`] for the next page; `None` on the last page.
    pub next: Option<JobId>,
}

/// Why an attempt ended without a result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FailureView {
    /// `input`, `out_of_memory`, `diverged`, `machine`, `hung`, or `null` if the attempt was lost.
    #[schemars(with = "Value")]
    pub kind: Option<FailureKind>,
    /// Error message.
    pub message: String,
    /// Number of the attempt.
    pub attempt: Attempt,
}

/// Last out-of-memory retry stage of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OomRetryKind {
    /// Smaller micro-batches with more gradient accumulation.
    SmallerMicroBatch,
    /// More activation checkpointing.
    MoreCheckpointing,
    /// A larger reservation than in earlier attempts.
    BiggerGpu,
}

/// State of a job's out-of-memory retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OomRetryView {
    /// Last stage: `smaller_micro_batch`, `more_checkpointing` or `bigger_gpu`.
    #[schemars(with = "Value")]
    pub kind: OomRetryKind,
    /// Settings that replace those of the recipe; `null` for merges.
    pub change: Option<BatchChange>,
    /// Minimum memory of the next reservation.
    #[serde(alias = "vram_bytes_least")]
    #[schemars(with = "u64")]
    pub vram_bytes_min: ByteSize,
}

/// Full view of an agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AgentView {
    /// Name of the agent.
    pub name: AgentName,
    /// Version of Fleetune that the agent runs; empty if the agent did not report it.
    #[serde(default)]
    pub version: String,
    /// Whether its session is open.
    pub connected: bool,
    /// Whether the agent is draining: it finishes its jobs and gets no new ones.
    pub draining: bool,
    /// Resources that the agent offers.
    pub offer: Offer,
    /// Last reported state of its GPU; `null` for a declared GPU.
    pub telemetry: Option<Telemetry>,
    /// Memory reserved for jobs.
    #[schemars(with = "u64")]
    pub vram_bytes_reserved: ByteSize,
    /// Memory that a new job could get, which is 0 while the agent takes none.
    #[serde(alias = "vram_bytes_open")]
    #[schemars(with = "u64")]
    pub vram_bytes_available: ByteSize,
    /// Numbers of the jobs that are assigned to the agent.
    pub jobs: Vec<JobId>,
    /// Accuracy of the reservations on its GPU.
    #[serde(default)]
    #[schemars(with = "Value")]
    pub accuracy: Accuracy,
    /// Whether it ends when it is idle, as in an allocation of a cluster.
    #[serde(default)]
    pub temporary: bool,
    /// Booking that has its GPU.
    #[schemars(with = "Value")]
    pub booking: Option<BookingView>,
    /// Its measured speed, where the fastest GPU has 1. It is `null` until jobs have compared it or
    /// its GPU model with the others.
    pub relative_speed: Option<f64>,
    /// Bus and lockable memory, as [the self-test](../operate/gpus.md#the-bus-and-locked-memory)
    /// has measured them.
    #[serde(default)]
    pub host_link: HostLink,
    /// The version to install, as a sentence, if the agent gets no new job because
    /// [its version](../operate/upgrade.md#different-versions) differs. Otherwise the key is
    /// missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_upgrade: Option<String>,
}

impl AgentView {
    /// Returns a view whose other fields are empty.
    #[must_use]
    pub fn new(name: AgentName, offer: Offer) -> Self {
        Self {
            name,
            version: String::new(),
            connected: false,
            draining: false,
            offer,
            telemetry: None,
            vram_bytes_reserved: ByteSize::default(),
            vram_bytes_available: ByteSize::default(),
            jobs: Vec::new(),
            accuracy: Accuracy::default(),
            temporary: false,
            booking: None,
            relative_speed: None,
            host_link: HostLink::default(),
            needed_upgrade: None,
        }
    }
}

/// Accuracy of estimates and the corrections learned from past attempts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HistoryView {
    /// Accuracy over all recorded attempts.
    pub fleet: Accuracy,
    /// Accuracy for each agent with recorded attempts.
    pub agents: Vec<AgentHistory>,
    /// Correction factors for estimates.
    pub corrections: Vec<CalibrationView>,
}

/// Accuracy of the reservations on one agent's GPU.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AgentHistory {
    /// Name of the agent.
    pub agent: AgentName,
    /// Accuracy over its attempts.
    pub accuracy: Accuracy,
}

/// Correction learned for similar jobs on one GPU family.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CalibrationView {
    /// Family of the GPUs.
    pub family: GpuFamily,
    /// Training method: `lora`, `full`, …
    pub method: String,
    /// Storage of the base model: `bfloat16`, `4bit`, …
    pub dtype: String,
    /// Mixer and further layers of the model, such as `full`, `windowed` or `delta rule + experts`.
    pub attention: String,
    /// Maximum row length in tokens, a power of two.
    pub tokens_max: u64,
    /// Source of the measured peaks.
    #[serde(default)]
    pub peak_source: PeakSource,
    /// Number of attempts it was learned from.
    pub samples: u64,
    /// Median ratio of measured to estimated memory.
    pub ratio_median: Ratio,
    /// Largest ratio of measured to estimated memory.
    pub ratio_max: Ratio,
    /// Correction factor that is applied to estimates.
    pub correction: Ratio,
}

/// Explanation why a job waits or was refused, with the values of every GPU.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// Summary in one sentence.
    pub summary: String,
    /// [The parts of the job's memory estimate](#parts-of-an-estimate).
    pub estimate: Estimate,
    /// Jobs that are ahead in the queue.
    pub ahead: Vec<JobId>,
    /// Verdict for each agent's GPU.
    pub gpus: Vec<GpuVerdict>,
    /// Change that would make the job fit or start earlier, if known.
    pub hint: Option<String>,
    /// Expected start time, if measured throughput allows a prediction.
    pub expected_start_ms: Option<u64>,
    /// Reason why the start time is unknown, or what the prediction ignores.
    #[serde(default)]
    pub start_note: Option<String>,
    /// [How the job is tried since it ran out of memory](#retries-after-oom).
    #[serde(default)]
    pub oom_retry: Option<OomRetryView>,
    /// The [quotas](../operate/scheduling-and-quotas.md) that concern the job, only if there are
    /// any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<JobLimit>,
}

/// Verdict of one GPU on a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GpuVerdict {
    /// Agent that offers the GPU.
    pub agent: AgentName,
    /// [The GPU](#agents).
    #[schemars(with = "Value")]
    pub gpu: Gpu,
    /// Memory that the job needs on this GPU.
    #[schemars(with = "u64")]
    pub vram_bytes_needed: ByteSize,
    /// Memory reserved for other jobs.
    #[schemars(with = "u64")]
    pub vram_bytes_reserved: ByteSize,
    /// Memory used by processes other than Fleetune's.
    #[schemars(with = "u64")]
    pub vram_bytes_foreign: ByteSize,
    /// Safety margin that is never reserved.
    #[schemars(with = "u64")]
    pub vram_bytes_margin: ByteSize,
    /// Memory available to a new job.
    #[serde(alias = "vram_bytes_open")]
    #[schemars(with = "u64")]
    pub vram_bytes_available: ByteSize,
    /// Number of jobs on the GPU.
    pub jobs: u32,
    /// Maximum number of concurrent jobs.
    pub jobs_max: u32,
    /// `fits`, `busy` (no memory now), `full` (no further job now), `unsuitable`, `too_small`,
    /// `disconnected`, `draining` or `unavailable`.
    #[schemars(with = "Value")]
    pub verdict: Verdict,
    /// Requirement that is not met, or reason why the GPU gets no jobs.
    #[serde(alias = "lacks")]
    pub reason: Option<String>,
}

/// Result of checking whether a job can run on a GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The job can start now.
    Fits,
    /// The job fits after reserved memory or memory used by others is released.
    Busy,
    /// The job fits after another job ends: the maximum number of concurrent jobs is reached, or
    /// anti-affinity prevents placement.
    Full,
    /// The GPU does not meet the job's requirements, or the agent's version cannot read the job.
    Unsuitable,
    /// The GPU has too little memory.
    TooSmall,
    /// The agent is not connected.
    Disconnected,
    /// The agent is draining and gets no new jobs.
    Draining,
    /// The owner of the GPU allows no jobs now, or not this one.
    #[serde(alias = "closed")]
    Unavailable,
}
