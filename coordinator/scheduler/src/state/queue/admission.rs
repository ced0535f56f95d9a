//! Admission control: whether a job fits each GPU, and the recipe change that would make it fit.

use fleetune_estimate::advice::{smaller_images, streaming_advice};
use fleetune_estimate::{Sizer, changed, changes_to_fit};
use fleetune_shared::view::{Explanation, GpuVerdict, Verdict};
use fleetune_shared::{ByteSize, Device, GpuFamily, JobSpec, Recipe, Work};

use super::offloading::{offloaded_by_auto, with_recipe};
use crate::calibration::JobKey;
use crate::state::{Agent, Hosts, Obstacle, ResourceRequest, Room, State};

/// Status of an agent that depends on its session and the time, which the state does not contain.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AgentStatus {
    Accepting,
    Disconnected,
    /// Connected, but accepts no job now, for this reason.
    Unavailable(String),
}

/// Checks a job that is about to be submitted against all GPUs. Sessions are ignored: agents
/// reconnect, but their GPUs do not grow.
#[must_use]
pub(crate) fn check(state: &State, spec: &JobSpec) -> Explanation {
    let checked = verdicts(state, spec);
    let never = checked.gpus.iter().all(never_fits);
    Explanation { hint: never.then(|| hint(state, spec, &checked.gpus)).flatten(), ..checked }
}

/// Checks a job as [`check`] does, without a hint and so without the estimator.
pub(crate) fn verdicts(state: &State, spec: &JobSpec) -> Explanation {
    let request = ResourceRequest::of(spec);
    let gpus = verdicts_of_new_job(state, &request, state.agents());
    let never =
        !gpus.is_empty() && gpus.iter().all(never_fits) && !state.supply().has_gpu_for(&request);
    let summary = match hindered_by_machine(state, &request, &gpus) {
        _ if !never => "fits".into(),
        Some(gpu) => format!("no agent can run `{}`: {}", spec.name, large_enough(gpu)),
        None => refusal(spec, &gpus) + &largest_announced(state).unwrap_or_default(),
    };
    let estimate = spec.estimates.get(&likely_device(state)).copied().unwrap_or_default();
    Explanation {
        summary,
        estimate,
        ahead: Vec::new(),
        gpus,
        hint: None,
        expected_start_ms: None,
        start_note: None,
        oom_retry: None,
        limits: Vec::new(),
    }
}

/// Continues a refusal with the largest GPU that an autoscaler can bring.
fn largest_announced(state: &State) -> Option<String> {
    let sized = state.supply().autoscalers().filter(|it| it.is_sized);
    let largest = sized.max_by_key(|it| it.agent.offer.gpu.vram_bytes_total)?;
    let size = largest.agent.offer.gpu.vram_bytes_total;
    Some(format!("; the GPUs of {} ({size}) cannot run it either", largest.title()))
}

/// Checks a job that has no attempt yet against the GPUs of `agents`, which all count as accepting.
pub(crate) fn verdicts_of_new_job<'a>(
    state: &State,
    request: &ResourceRequest,
    agents: impl Iterator<Item = &'a Agent>,
) -> Vec<GpuVerdict> {
    let hosts = Hosts::for_requests(state, [request]);
    let rooms = agents.map(|agent| (agent, Room::now(agent, &hosts)));
    rooms
        .map(|(agent, room)| verdict(state, agent, request, &room, AgentStatus::Accepting))
        .collect()
}

/// Returns the view of [`State::fit`] on an agent. The agent's status hides the obstacles that pass.
pub(crate) fn verdict(
    state: &State,
    agent: &Agent,
    request: &ResourceRequest,
    room: &Room<'_>,
    status: AgentStatus,
) -> GpuVerdict {
    let connected = status != AgentStatus::Disconnected;
    let (fit, reason) = match state.fit(request, room) {
        Ok(_) => (Verdict::Fits, None),
        Err(obstacle) => (obstacle.verdict(), obstacle.reason(request, agent)),
    };
    let (verdict, reason) = match status {
        _ if matches!(fit, Verdict::TooSmall | Verdict::Unsuitable) => (fit, reason),
        AgentStatus::Disconnected => (Verdict::Disconnected, None),
        _ if agent.draining => (Verdict::Draining, None),
        AgentStatus::Unavailable(reason) => (Verdict::Unavailable, Some(reason)),
        AgentStatus::Accepting => (fit, reason),
    };
    let (gpu, plan) = (&agent.offer.gpu, state.plan_on(request, agent));
    let (vram_bytes_reserved, jobs) = room.staying();
    GpuVerdict {
        agent: agent.name.clone(),
        gpu: gpu.clone(),
        vram_bytes_needed: plan.map_or(ByteSize(u64::MAX), |plan| plan.vram_bytes),
        vram_bytes_reserved,
        vram_bytes_foreign: agent.vram_bytes_foreign(connected),
        vram_bytes_margin: gpu.margin(),
        vram_bytes_available: room.vram_bytes_available(),
        jobs,
        jobs_max: agent.offer.jobs_max(),
        verdict,
        reason,
    }
}

/// Returns the device whose estimate is shown for a job that has no GPU yet.
pub(crate) fn likely_device(state: &State) -> Device {
    let first = state.agents().next();
    first.map(|agent| agent.offer.gpu.device).unwrap_or_default()
}

/// Suggests recipe changes that make the job fit the closest GPU. Uses the same search as
/// `fleetune estimate`, with the corrections of the fleet.
pub(crate) fn hint(state: &State, spec: &JobSpec, gpus: &[GpuVerdict]) -> Option<String> {
    let Work::Train { recipe } = &spec.work else { return None };
    let near = closest(gpus).filter(|c| c.verdict == Verdict::TooSmall)?;
    if awaiting_permission(state, &ResourceRequest::of(spec), gpus).is_some() {
        return None;
    }
    let (gpu, family) = (&near.gpu.name, GpuFamily::of(&near.gpu));
    let model = Box::new(spec.model.clone());
    let sizer = Sizer::Fleetune { model, device: family.device };
    let agent = state.agent(&near.agent)?;
    let is_comparable = JobKey::of(spec).is_some();
    let need = |recipe: &Recipe| {
        // A request is slow to make, and adds something only for a recipe that locks memory.
        if sizer.host(recipe).locked().0 == 0 && !recipe.may_stream(&spec.model, family.device) {
            let key = is_comparable.then(|| JobKey::for_training(recipe, &spec.model));
            return state.correction(key, family).times(sizer.size(recipe).total());
        }
        let request = ResourceRequest::of(&with_recipe(spec, recipe.clone()));
        match state.fit(&request, &Room::empty(agent)) {
            Ok(_) | Err(Obstacle::TooSmall | Obstacle::Rewards) => state.need(&request, family),
            Err(_) => None,
        }
        .unwrap_or(ByteSize(u64::MAX))
    };
    let changes = changes_to_fit(&sizer, recipe, near.gpu.usable(), &need);
    let found = changes.and_then(|changes| {
        let needed = need(&changed(&sizer, recipe, &changes)?);
        let keys: Vec<_> = changes.into_iter().map(|it| it.advised_keys(recipe.keys())).collect();
        Some((keys.join(", "), needed))
    });
    let advice = match found {
        Some((keys, needed)) => {
            format!("set {keys}: it would need {needed} and fit {gpu} on `{}`", near.agent)
        }
        None => format!(
            "no change was found that makes the job fit {gpu}: choose a smaller model or \
             adapter, or add a larger GPU"
        ),
    };
    let images = smaller_images(recipe).map(|text| format!("; {text}")).unwrap_or_default();
    let streaming = streaming_hint(state, spec, agent);
    let streaming = streaming.map(|text| format!("; {text}")).unwrap_or_default();
    Some(advice + &images + &why_not_offloaded(state, spec).unwrap_or_default() + &streaming)
}

/// Says what `layer_offloading` would do for a job on an agent, or why the agent could not use it.
fn streaming_hint(state: &State, spec: &JobSpec, agent: &Agent) -> Option<String> {
    let recipe = spec.recipe().filter(|recipe| recipe.keys().layer_offloading.is_none())?;
    let keyed = recipe.clone().with_layer_offloading();
    let keyed = keyed.may_stream(&spec.model, agent.family.device).then_some(keyed)?;
    let request = ResourceRequest::of(&with_recipe(spec, keyed));
    match state.fit(&request, &Room::empty(agent)) {
        Ok(plan) => streaming_advice(&spec.model, recipe, plan.level?),
        Err(obstacle) => {
            let plan = state.plan_on(&request, agent)?;
            let would_stream =
                plan.vram_bytes <= agent.offer.gpu.usable() && plan.level?.blocks > 0;
            let reason = obstacle.reason(&request, agent).filter(|_| would_stream)?;
            Some(format!("for `layer_offloading`, `{}` {reason}", agent.name))
        }
    }
}

/// Continues a hint with the reason why a job does not offload on a GPU that would then be large enough.
fn why_not_offloaded(state: &State, spec: &JobSpec) -> Option<String> {
    let gpus = verdicts(state, &offloaded_by_auto(spec)?).gpus;
    let is_needed =
        |gpu: &GpuVerdict| spec.vram_bytes_needed(gpu.gpu.device) > Some(gpu.gpu.usable());
    let gpu = gpus.iter().find(|gpu| {
        gpu.verdict == Verdict::Unsuitable
            && gpu.vram_bytes_needed <= gpu.gpu.usable()
            && is_needed(gpu)
    })?;
    Some(format!("; with activation_offloading, {}", large_enough(gpu)))
}

/// Returns a GPU that could run a job if its owner allowed the job's rewards.
pub(crate) fn awaiting_permission<'a>(
    state: &State,
    request: &ResourceRequest,
    gpus: &'a [GpuVerdict],
) -> Option<&'a GpuVerdict> {
    gpus.iter().find(|gpu| lasting_obstacle(state, request, gpu) == Some(Obstacle::Rewards))
}

/// Returns a GPU that is large enough for a job, whose agent has declined it or whose machine is too small.
pub(crate) fn hindered_by_machine<'a>(
    state: &State,
    request: &ResourceRequest,
    gpus: &'a [GpuVerdict],
) -> Option<&'a GpuVerdict> {
    let mut large = gpus.iter().filter(|gpu| gpu.vram_bytes_needed <= gpu.gpu.usable());
    large.find(|gpu| lasting_obstacle(state, request, gpu).is_some_and(Obstacle::is_of_machine))
}

fn lasting_obstacle(
    state: &State,
    request: &ResourceRequest,
    gpu: &GpuVerdict,
) -> Option<Obstacle> {
    state.fit(request, &Room::empty(state.agent(&gpu.agent)?)).err()
}

/// Describes a GPU that is unsuitable for another reason than its memory.
pub(crate) fn large_enough(gpu: &GpuVerdict) -> String {
    format!("`{}` is large enough but {}", gpu.agent, gpu.reason.as_deref().unwrap_or_default())
}

/// Returns whether a GPU can never run the job.
fn never_fits(gpu: &GpuVerdict) -> bool {
    matches!(gpu.verdict, Verdict::TooSmall | Verdict::Unsuitable)
}

/// Returns the suitable GPU that comes closest to the needed memory.
fn closest(gpus: &[GpuVerdict]) -> Option<&GpuVerdict> {
    let suitable = gpus.iter().filter(|c| c.verdict != Verdict::Unsuitable);
    suitable.min_by_key(|c| c.vram_bytes_needed.0.saturating_sub(c.gpu.usable().0))
}

/// Describes why no GPU can ever run the job.
pub(crate) fn refusal(spec: &JobSpec, gpus: &[GpuVerdict]) -> String {
    let Some(near) = closest(gpus) else {
        let unmet = gpus.iter().find_map(|c| Some((&c.agent, c.reason.as_deref()?)));
        return match unmet {
            Some((agent, unmet)) => {
                format!(
                    "no GPU of the fleet meets the requirements of `{}`: `{agent}` {unmet}",
                    spec.name
                )
            }
            None => "there are no GPUs".into(),
        };
    };
    let usable = near.gpu.usable();
    format!(
        "`{}` fits no GPU of the fleet: it needs {}, and the GPU that comes closest, {} on `{}`, can give {} \
         ({} less a margin of {}): {} too little",
        spec.name,
        near.vram_bytes_needed,
        near.gpu.name,
        near.agent,
        usable,
        near.gpu.vram_bytes_total,
        near.vram_bytes_margin,
        ByteSize(near.vram_bytes_needed.0.saturating_sub(usable.0)),
    )
}
