//! Where the attempts of a job with `int8_matmul` multiply in INT8. Whether a job fits never depends on it.

use std::collections::BTreeSet;

use fleetune_estimate::int8::Int8Use;
use fleetune_shared::{ByteSize, Device, Gpu, JobSpec, ModelSpec, Ratio, Recipe};

use super::fit::GpuPlan;
use super::sizing::growth;
use crate::state::{Agent, Job, ResourceRequest, Room, State};

/// Says where `int8_matmul` has no effect, among the GPUs of the fleet that can run a job.
#[must_use]
pub fn int8_notes_of_job(state: &State, spec: &JobSpec) -> Vec<String> {
    let Some(recipe) = spec.recipe().filter(|it| it.asks_for_int8()) else { return Vec::new() };
    let (request, mut seen) = (ResourceRequest::of(spec), BTreeSet::new());
    let uses = state.agents().filter_map(|agent| {
        let (gpu, plan) = (&agent.offer.gpu, state.fit(&request, &Room::empty(agent)).ok()?);
        let is_new = seen.insert((agent.family, gpu.vram_bytes_total));
        is_new.then(|| (gpu, state.int8_alone(spec, &request, agent, &plan)))
    });
    int8_notes(&spec.model, recipe, state.default_device(&recipe.requirements), uses)
}

/// Returns each note of the `uses` of a recipe once. One that holds for only some GPUs begins with their names.
/// Without any GPU, a recent one of `device` answers.
pub fn int8_notes<'a>(
    model: &ModelSpec,
    recipe: &Recipe,
    device: Device,
    uses: impl Iterator<Item = (&'a Gpu, Int8Use)>,
) -> Vec<String> {
    let mut sorted = Vec::from_iter(uses.map(|(gpu, used)| (used.note(model), gpu.name.as_str())));
    if sorted.is_empty() {
        return Vec::from_iter(Int8Use::within(model, recipe, (device, None), None).note(model));
    }
    sorted.sort_unstable();
    sorted.dedup();
    let alike = sorted.chunk_by(|a, b| a.0 == b.0);
    let sentence = |gpus: &[(Option<String>, &str)]| {
        let note = gpus[0].0.as_ref()?;
        let names = Vec::from_iter(gpus.iter().map(|it| it.1)).join(", ");
        Some(if gpus.len() == sorted.len() { note.clone() } else { format!("{names}: {note}") })
    };
    alike.filter_map(sentence).collect()
}

impl State {
    /// Returns what the key does for a job that has an agent's whole GPU, under the `plan` for that room.
    pub(crate) fn int8_alone(
        &self,
        spec: &JobSpec,
        request: &ResourceRequest,
        agent: &Agent,
        plan: &GpuPlan,
    ) -> Int8Use {
        let Some(recipe) = spec.recipe() else { return Int8Use::NotAsked };
        let (gpu, least) = (&agent.offer.gpu, plan.vram_bytes.0);
        let most = least + growth(agent, u64::MAX, gpu.usable().0.saturating_sub(least));
        let correction = match plan.level {
            Some(_) => Ratio::ONE,
            None => self.correction(request.estimate_key, agent.family),
        };
        Int8Use::of_attempt(&spec.model, recipe, gpu, correction.divide(ByteSize(most)))
    }
}

impl Job {
    /// Returns whether it multiplies in INT8 on an agent's GPU, if its reservation has room for that.
    pub(crate) fn may_use_int8_on(&self, agent: &Agent) -> bool {
        let (spec, gpu) = (&self.spec.common.spec, &agent.offer.gpu);
        spec.recipe()
            .is_some_and(|it| it.may_use_int8(&spec.model, gpu.device, gpu.compute_capability))
    }

    /// Returns whether its present attempt, which runs on `agent`, multiplies in INT8.
    pub(crate) fn uses_int8_on(&self, agent: &Agent) -> bool {
        self.lease().filter(|_| self.may_use_int8_on(agent)).is_some_and(|lease| {
            let (spec, budget) = (self.attempt_spec(), lease.vram_bytes_budget());
            spec.recipe().is_some_and(|recipe| {
                Int8Use::of_attempt(&spec.model, recipe, &agent.offer.gpu, budget).is_in_effect()
            })
        })
    }
}
