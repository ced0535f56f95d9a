//! Public fields of other users' work: names, sizes, progress and owners.
//!
//! Each conversion names every field that it passes on, so a new field is private until it is
//! listed here and in `docs/explanation/security.md`.

use std::collections::BTreeMap;

use fleetune_scheduler::state::{Job, Phase};
use fleetune_shared::view::{Explanation, FailureView, GpuVerdict, JobPhase, JobSummary};
use fleetune_shared::{
    AgentName, Attempt, ByteSize, Device, FailureKind, JobId, Requirements, TrialView,
};

/// Text in place of an error message, which may quote a recipe or a row.
pub(super) const PRIVATE_MESSAGE: &str = "only its owner and admins see the message";
/// Text in place of a reason that quotes requirements or an error message.
const PRIVATE_REASON: &str = "waits for a GPU; only its owner and admins see why";

/// Job of another user.
pub(super) struct PublicJob {
    id: JobId,
    name: String,
    kind: String,
    user: String,
    priority: i32,
    sweep: Option<String>,
    phase: JobPhase,
    attempt: Attempt,
    agent: Option<AgentName>,
    vram_bytes_needed: ByteSize,
    vram_bytes_peak: Option<ByteSize>,
    submitted_ms: u64,
    started_ms: Option<u64>,
    ended_ms: Option<u64>,
    expected_start_ms: Option<u64>,
    expected_end_ms: Option<u64>,
    steps: Option<u64>,
    steps_total: Option<u64>,
    checkpoint_step: Option<u64>,
    tokens_per_second: Option<f64>,
    /// Kind and attempt of the last failure.
    failure: Option<(Option<FailureKind>, Attempt)>,
    waiting: Option<String>,
    stopped: bool,
    gpu_ms: u64,
    device: Option<Device>,
    end_reason: Option<String>,
}

impl PublicJob {
    pub(super) fn of(job: &Job, summary: JobSummary) -> Self {
        let reason = |why| if has_private_reason(job) { PRIVATE_REASON.into() } else { why };
        Self {
            id: summary.id,
            name: summary.name,
            kind: summary.kind,
            user: summary.user,
            priority: summary.priority,
            sweep: summary.sweep,
            phase: summary.phase,
            attempt: summary.attempt,
            agent: summary.agent,
            vram_bytes_needed: summary.vram_bytes_needed,
            vram_bytes_peak: summary.vram_bytes_peak,
            submitted_ms: summary.submitted_ms,
            started_ms: summary.started_ms,
            ended_ms: summary.ended_ms,
            expected_start_ms: summary.expected_start_ms,
            expected_end_ms: summary.expected_end_ms,
            steps: summary.steps,
            steps_total: summary.steps_total,
            checkpoint_step: summary.checkpoint_step,
            tokens_per_second: summary.tokens_per_second,
            failure: summary.failure.map(|failure| (failure.kind, failure.attempt)),
            waiting: summary.waiting.map(reason),
            stopped: summary.stopped,
            gpu_ms: summary.gpu_ms,
            device: summary.device,
            end_reason: summary.end_reason,
        }
    }
}

/// Lists have one shape for all jobs.
impl From<PublicJob> for JobSummary {
    fn from(job: PublicJob) -> Self {
        let failure =
            |(kind, attempt)| FailureView { kind, message: PRIVATE_MESSAGE.into(), attempt };
        Self {
            id: job.id,
            name: job.name,
            kind: job.kind,
            user: job.user,
            priority: job.priority,
            sweep: job.sweep,
            phase: job.phase,
            attempt: job.attempt,
            agent: job.agent,
            vram_bytes_needed: job.vram_bytes_needed,
            vram_bytes_peak: job.vram_bytes_peak,
            submitted_ms: job.submitted_ms,
            started_ms: job.started_ms,
            ended_ms: job.ended_ms,
            expected_start_ms: job.expected_start_ms,
            expected_end_ms: job.expected_end_ms,
            steps: job.steps,
            steps_total: job.steps_total,
            checkpoint_step: job.checkpoint_step,
            tokens_per_second: job.tokens_per_second,
            failure: job.failure.map(failure),
            waiting: job.waiting,
            stopped: job.stopped,
            gpu_ms: job.gpu_ms,
            device: job.device,
            end_reason: job.end_reason,
            private: true,
            results: BTreeMap::new(),
            model_name: None,
            data_names: Vec::new(),
            sweep_keys: BTreeMap::new(),
            loss: None,
            eval_loss: None,
            eval_loss_best: None,
            rewards: None,
            artifact: None,
            lineage: None,
        }
    }
}

/// Returns whether the reason why a job waits may quote its recipe or the error of an attempt.
fn has_private_reason(job: &Job) -> bool {
    job.retry_ms > 0
        || job.spec.rewards().iter().any(|reward| reward.external().is_some())
        || job.spec.requirements().is_some_and(|it| *it != Requirements::default())
}

/// Returns the explanation of another user's job. Hints and retries quote its recipe.
pub(super) fn explanation(job: &Job, why: Explanation) -> Explanation {
    let is_private = has_private_reason(job);
    let verdict =
        |gpu: GpuVerdict| GpuVerdict { reason: gpu.reason.filter(|_| !is_private), ..gpu };
    Explanation {
        summary: match job.phase {
            Phase::Failed => format!("failed; {PRIVATE_MESSAGE}"),
            Phase::Queued if is_private => PRIVATE_REASON.into(),
            _ => why.summary,
        },
        estimate: why.estimate,
        ahead: why.ahead,
        gpus: why.gpus.into_iter().map(verdict).collect(),
        expected_start_ms: why.expected_start_ms,
        start_note: why.start_note,
        hint: None,
        oom_retry: None,
        limits: Vec::new(),
    }
}

/// Returns the trial of another user: only its job, and whether it counts.
pub(super) fn trial(trial: &TrialView) -> TrialView {
    TrialView {
        job: trial.job,
        excluded: trial.excluded.as_ref().map(|_| PRIVATE_MESSAGE.into()),
        values: BTreeMap::new(),
        results: Vec::new(),
    }
}
