//! Views of the state for clients.

pub mod evaluated;
pub mod main_score;

use fleetune_shared::view::{
    AgentHistory, AgentView, CalibrationView, FailureView, HistoryView, JobPhase, JobSummary,
    JobView,
};
use fleetune_shared::{AgentName, Artifact, AttemptStats, ByteSize, Estimate, Lineage, Offer};

use crate::Liveness;
use crate::calibration::Kind;
use crate::explain::ExplainContext;
use crate::state::{Agent, Failure, Job, Phase, State};

pub use evaluated::Evaluated;

/// Returns views of all agents.
#[must_use]
pub fn agents(state: &State, liveness: &Liveness) -> Vec<AgentView> {
    let now_ms = ExplainContext::new(state, liveness).now_ms();
    state.agents().map(|agent| agent_at(state, liveness, agent, now_ms)).collect()
}

/// Returns the accuracy of estimates and their corrections.
#[must_use]
pub fn history(state: &State) -> HistoryView {
    let mut fleet = AttemptStats::default();
    state.attempt_stats().for_each(|(_, stats)| fleet.merge(stats));
    let of_agent = |(agent, stats): (&AgentName, &AttemptStats)| AgentHistory {
        agent: agent.clone(),
        accuracy: stats.accuracy(),
    };
    let mut corrections = Vec::new();
    for (trains_tower, suffix) in
        [(None, ""), (Some(false), " + images"), (Some(true), " + images + tower")]
    {
        let kinds =
            state.corrections().kinds_with(|it| it.map(|it| it.trains_tower) == trains_tower);
        corrections.extend(kinds.into_iter().map(|kind| correction(kind, suffix)));
    }
    HistoryView {
        fleet: fleet.accuracy(),
        agents: state.attempt_stats().map(of_agent).collect(),
        corrections,
    }
}

fn correction(kind: Kind, images: &str) -> CalibrationView {
    let Kind { family, estimate_key, source, samples, median, most, correction } = kind;
    CalibrationView {
        family,
        method: estimate_key.work() + images,
        dtype: estimate_key.dtype.as_str().into(),
        attention: estimate_key.architecture(),
        tokens_max: estimate_key.length.upper_bound(),
        peak_source: source,
        samples: samples as u64,
        ratio_median: median,
        ratio_max: most,
        correction,
    }
}

/// Returns the view of an agent. GPU telemetry is not replicated: the caller adds it.
#[must_use]
pub fn agent(state: &State, liveness: &Liveness, agent: &Agent) -> AgentView {
    agent_at(state, liveness, agent, ExplainContext::new(state, liveness).now_ms())
}

fn agent_at(state: &State, liveness: &Liveness, agent: &Agent, now_ms: u64) -> AgentView {
    let connected = liveness.is_online(agent);
    // Faults, a pause and a drain end with an allocation.
    let has_ended = !connected && state.is_temporary(&agent.name);
    let availability =
        if has_ended { Default::default() } else { agent.availability(now_ms).clone() };
    let offer = Offer {
        availability,
        vram_bytes_foreign: agent.vram_bytes_foreign(connected),
        ..agent.offer.clone()
    };
    AgentView {
        connected,
        draining: agent.draining && !has_ended,
        version: agent.version.clone(),
        vram_bytes_reserved: ByteSize(state.vram_bytes_reserved(&agent.name)),
        vram_bytes_available: agent.vram_bytes_available(),
        jobs: state.jobs_on(&agent.name).map(|job| state.whole_job(job.id)).collect(),
        accuracy: state.accuracy(&agent.name),
        ..AgentView::new(agent.name.clone(), offer)
    }
}

/// Returns the view of a job. Its latest metrics are not replicated: the caller adds them.
#[must_use]
pub fn job(state: &State, liveness: &Liveness, job: &Job) -> JobView {
    whole(&ExplainContext::new(state, liveness), job)
}

/// Returns the view of one of several jobs, which share the order of the queue in `context`.
pub(crate) fn whole(context: &ExplainContext<'_>, job: &Job) -> JobView {
    let summary = match &job.phase {
        Phase::Succeeded { summary, .. }
        | Phase::Paused { summary, .. }
        | Phase::Pruned { summary, .. } => Some((**summary).clone()),
        _ => None,
    };
    let (artifact, lineage) = result(job);
    let shown = context.state().shown_trainer(job);
    let agent = placed_on(shown).cloned();
    JobView {
        name: job.spec.name.clone(),
        user: job.spec.user.clone(),
        priority: job.priority(),
        sweep: job.spec.sweep.clone(),
        sweep_keys: job.spec.sweep_keys.clone(),
        attempt: job.attempt,
        estimate: estimate(context, job, agent.as_ref()),
        agent,
        submitted_ms: job.submitted_ms,
        started_ms: job.started_ms,
        ended_ms: job.ended_ms,
        steps_total: job.steps_total,
        rewards: summary.as_ref().and_then(|summary| summary.rewards),
        checkpoint_step: job.checkpoint.as_ref().map(|c| c.step),
        summary,
        artifact,
        lineage,
        files_removed_ms: job.files_removed_ms,
        failure: job.failure.as_ref().map(failure_view),
        attempts: job.attempts.clone(),
        oom_retry: job.oom_retry.view(),
        waiting: waiting(context, job),
        recipe_json: job.spec.to_recipe().map(|it| it.canonical_json()).unwrap_or_default(),
        inputs: job.spec.inputs().to_vec(),
        checkpoint: job.stored_checkpoint().cloned(),
        stop: job.stop_view(),
        resumed_from: job.resumed_from,
        gpu_ms: context.state().whole_gpu_ms(job, context.now_ms()),
        device: shown.device(),

        evaluations: context.state().lists().evaluations_of(job.id).collect(),
        annotation: job.annotation.clone(),
        ..JobView::new(job.id, job.spec.kind(), job.shown_phase(), job.spec.model().clone())
    }
}

/// Returns a job summary with the reason it waits and its expected start.
pub(crate) fn listed(context: &ExplainContext<'_>, job: &Job) -> JobSummary {
    JobSummary {
        expected_start_ms: context.expected_start_ms(job),
        waiting: waiting(context, job),
        ..summary(context, job)
    }
}

/// Returns a job summary without the reason it waits.
pub(crate) fn summary(context: &ExplainContext<'_>, job: &Job) -> JobSummary {
    let shown = context.state().shown_trainer(job);
    let agent = placed_on(shown).cloned();
    let recipe = job.spec.training();
    let mut summary = JobSummary {
        name: job.spec.name.clone(),
        user: job.spec.user.clone(),
        priority: job.priority(),
        sweep: job.spec.sweep.clone(),
        sweep_keys: job.spec.sweep_keys.clone(),
        attempt: job.attempt,
        vram_bytes_needed: estimate(context, job, agent.as_ref()).total(),
        agent,
        submitted_ms: job.submitted_ms,
        started_ms: job.started_ms,
        ended_ms: job.ended_ms,
        steps_total: job.steps_total,
        checkpoint_step: job.checkpoint.as_ref().map(|c| c.step),
        failure: job.failure.as_ref().map(|failure| FailureView {
            message: shortened(&failure.message),
            ..failure_view(failure)
        }),
        expected_end_ms: job.leaves_ms(),
        stopped: job.is_stopping() || job.was_stopped(),
        device: shown.device(),
        gpu_ms: context.state().whole_gpu_ms(job, context.now_ms()),
        model_name: recipe.map(|recipe| recipe.model_name().to_owned()),
        data_names: recipe.map(|recipe| recipe.data_names().to_vec()).unwrap_or_default(),
        annotation: job.annotation.clone(),
        ..JobSummary::new(job.id, job.spec.kind(), job.shown_phase())
    };
    if let Phase::Succeeded { summary: result, .. }
    | Phase::Paused { summary: result, .. }
    | Phase::Pruned { summary: result, .. } = &job.phase
    {
        summary.set_result(result);
    }
    if let Some(scores) = job.result_scores() {
        summary.set_scores(&scores);
    }
    summary
}

/// Maximum length of a failure message in a list, in characters. The view of the job has the full
/// message.
const MESSAGE_CHARS_MAX: usize = 300;

fn shortened(message: &str) -> String {
    match message.char_indices().nth(MESSAGE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &message[..end]),
        None => message.to_owned(),
    }
}

/// Returns the published result while its files are stored, and its lineage.
pub(crate) fn result(job: &Job) -> (Option<Artifact>, Option<Lineage>) {
    let Phase::Succeeded { artifact, lineage, .. } = &job.phase else { return (None, None) };
    let removed_parents = job.removed_parents.clone();
    let artifact = job.has_result().then(|| artifact.clone());
    (artifact, Some(Lineage { removed_parents, ..lineage.clone() }))
}

/// Returns why a job waits; `None` if it does not.
fn waiting(context: &ExplainContext<'_>, job: &Job) -> Option<String> {
    (job.shown_phase() == JobPhase::Queued).then(|| context.short_reason(job))
}

/// Returns the agent of the current or last attempt.
fn placed_on(job: &Job) -> Option<&AgentName> {
    match &job.phase {
        Phase::Succeeded { agent, .. }
        | Phase::Paused { agent, .. }
        | Phase::Pruned { agent, .. } => Some(agent),
        _ => job.lease().map(|lease| &lease.agent).or_else(|| {
            // The failure may be that of an earlier attempt.
            let failure = job.failure.as_ref().filter(|_| job.is_final())?;
            job.agent().or(Some(&failure.agent))
        }),
    }
}

/// Returns the job's estimate for its current or most likely device.
fn estimate(context: &ExplainContext<'_>, job: &Job, agent: Option<&AgentName>) -> Estimate {
    match agent.and_then(|name| context.state().agent(name)) {
        Some(agent) => job.estimate(agent.offer.gpu.device).copied().unwrap_or_default(),
        None => context.estimate_of(job),
    }
}

fn failure_view(failure: &Failure) -> FailureView {
    FailureView { kind: failure.kind, message: failure.message.clone(), attempt: failure.attempt }
}
