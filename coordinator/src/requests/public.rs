//! Public fields of other users' work: names, sizes, progress and owners.
//!
//! Each conversion names every field, so a new one does not compile until it is classified here.
//! `docs/operate/security.md` lists the public ones.

use std::collections::BTreeMap;

use fleetune_scheduler::state::workers::shown_phase;
use fleetune_scheduler::state::{Job, Phase};
use fleetune_shared::booking::BookingView;
use fleetune_shared::recipe::settings::user_code::HasUserCode;
use fleetune_shared::sweep_control::TrialLosses;
use fleetune_shared::view::{
    AgentView, Explanation, FailureView, GpuVerdict, JobPhase, JobSummary,
};
use fleetune_shared::{PipelineView, Requirements, SweepView, TrialView};

use super::identity::Identity;

/// Text in place of an error message, which may quote a recipe or a row.
pub(super) const PRIVATE_MESSAGE: &str = "only its owner and admins see the message";
/// Text in place of a reason that quotes requirements or an error message.
const PRIVATE_REASON: &str = "waits for a GPU; only its owner and admins see why";

/// Returns the summary of another user's job.
pub(super) fn summary(job: &Job, mut summary: JobSummary) -> JobSummary {
    let JobSummary {
        // Public.
        id: _,
        name: _,
        kind: _,
        user: _,
        priority: _,
        sweep: _,
        phase: _,
        attempt: _,
        agent: _,
        vram_bytes_needed: _,
        vram_bytes_peak: _,
        submitted_ms: _,
        started_ms: _,
        ended_ms: _,
        expected_start_ms: _,
        expected_end_ms: _,
        steps: _,
        steps_total: _,
        checkpoint_step: _,
        tokens_per_second: _,
        gpu_speedup: _,
        stopped: _,
        gpu_ms: _,
        device: _,
        end_reason: _,
        job_kind: _,
        status: _,
        script_failed: _,
        // Partly public.
        failure,
        waiting,
        // Private.
        annotation,
        results,
        model_name,
        data_names,
        sweep_keys,
        loss,
        eval_loss,
        eval_loss_best,
        rewards,
        artifact,
        lineage,
        private,
        chosen_by,
        max_new_tokens,
        unused_max_new_tokens,
        quantization,
        main_score,
        score_mark,
        retention,
        check,
        readers,
        served,
    } = &mut summary;
    (*chosen_by, *max_new_tokens, *unused_max_new_tokens, *quantization) = Default::default();
    (*main_score, *score_mark, *retention, *check, *readers, *served) = Default::default();
    (*model_name, *data_names, *sweep_keys, *artifact, *lineage) = Default::default();
    (*results, *loss, *eval_loss, *eval_loss_best, *rewards, *annotation) = Default::default();
    *private = true;
    if let Some(FailureView { kind: _, attempt: _, message }) = failure {
        *message = PRIVATE_MESSAGE.into();
    }
    if waiting.is_some() && has_private_reason(job) {
        *waiting = Some(PRIVATE_REASON.into());
    }
    summary
}

/// Returns the booking of another user.
pub(super) fn booking(mut view: BookingView) -> BookingView {
    let BookingView {
        // Public.
        id: _,
        user: _,
        phase: _,
        priority: _,
        duration_ms: _,
        requested_ms: _,
        waiting: _,
        expected_start_ms: _,
        started_ms: _,
        end_ms: _,
        end_reason: _,
        agent: _,
        gpu: _,
        vram_bytes: _,
        // Private.
        location,
        note,
        private,
    } = &mut view;
    (*location, *note, *private) = (None, String::new(), true);
    view
}

/// Returns whether the reason why a job waits may quote its recipe or the error of an attempt.
fn has_private_reason(job: &Job) -> bool {
    job.retry_ms > 0
        || job.spec.has_user_code()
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
            Phase::Queued if is_private && shown_phase(job) == JobPhase::Queued => {
                PRIVATE_REASON.into()
            }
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

/// Returns an agent as a reader who is no admin sees it.
pub(super) fn agent(mut agent: AgentView, reader: &Identity) -> AgentView {
    // The host memory of other programs is public, as their memory on the GPU is.
    let AgentView {
        name: _,
        version: _,
        connected: _,
        draining: _,
        telemetry: _,
        vram_bytes_reserved: _,
        vram_bytes_available: _,
        jobs: _,
        accuracy: _,
        temporary: _,
        relative_speed: _,
        host_link: _,
        needed_upgrade: _,
        // Partly public.
        booking,
        offer,
    } = &mut agent;
    // Only users may see who has booked a GPU.
    if matches!(reader, Identity::Agent(_)) {
        *booking = None;
    }
    // Any user who knows the hash of a file can name it in a job.
    offer.blobs_cached.clear();
    agent
}

/// Returns the pipeline of another user.
pub(super) fn pipeline(mut pipeline: PipelineView) -> PipelineView {
    let PipelineView {
        name: _,
        lasting_name: _,
        user: _,
        phase: _,
        submitted_ms: _,
        ended_ms: _,
        ending: _,
        stopping: _,
        stage_statuses: _,
        lost_trials: _,
        expected_end: _,
        end_note: _,
        // Every user may read the registry.
        registered: _,
        // Partly public.
        stages,
        // Only a promotion that has happened is in the registry.
        promotions,
    } = &mut pipeline;
    promotions.iter_mut().for_each(|it| it.tests.clear());
    for stage in stages {
        stage.message = stage.message.take().map(|_| PRIVATE_MESSAGE.into());
        // The job of a sweep's stage is its best trial.
        stage.job = stage.job.filter(|_| stage.sweep.is_none());
    }
    pipeline
}

/// Returns the sweep of another user, who may have shared its trials.
pub(super) fn sweep(mut sweep: SweepView, is_shared: impl Fn(&TrialView) -> bool) -> SweepView {
    // All or none: the best of some trials would pass for the best of the sweep.
    let shows_results = sweep.trials.iter().all(is_shared);
    let SweepView {
        // Public.
        name: _,
        lasting_name: _,
        user: _,
        phase: _,
        submitted_ms: _,
        ended_ms: _,
        strategy: _,
        metric: _,
        goal: _,
        trials_max: _,
        rungs: _,
        gpu_ms: _,
        ending: _,
        stopping: _,
        trial_counts: _,
        expected_end: _,
        // Partly public.
        losses: TrialLosses { lost, message, repeats },
        end_note: _,
        // Shown with the results.
        trials,
        best_value,
        best_values,
        mean_over_seeds,
        best_std,
        tie_break,
        incomparable,
        rungs_by_loss,
        edges,
        stopped_trials,
        // Private.
        can_retry,
        idle_keys,
        best_warnings,
        note: _,
        importance,
    } = &mut sweep;
    *can_retry = None;
    idle_keys.clear();
    best_warnings.clear();
    // A reason may quote a recipe or a row.
    *message = (*lost > 0).then(|| format!("{lost} of its trials did not finish"));
    repeats.clear();
    if !shows_results {
        *best_value = None;
        best_values.clear();
        *mean_over_seeds = None;
        *best_std = None;
        *tie_break = None;
        *incomparable = None;
        rungs_by_loss.clear();
        edges.clear();
        stopped_trials.clear();
        *trials = trials.iter().map(trial).collect();
    }
    importance.clear();
    sweep.hide_note();
    sweep
}

/// Returns the trial of another user: only its job, and whether it counts.
fn trial(trial: &TrialView) -> TrialView {
    TrialView {
        job: trial.job,
        excluded: trial.excluded.as_ref().map(|_| PRIVATE_MESSAGE.into()),
        values: BTreeMap::new(),
        results: Vec::new(),
    }
}
