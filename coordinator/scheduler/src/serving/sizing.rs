//! Choice of a server for a request, and the sizes of a new one.

use std::collections::BTreeMap;
use std::iter::successors;

use fleetune_estimate::ServerSizing;
use fleetune_estimate::tower::tower_inference_bytes;
use fleetune_shared::limits::REQUEST_IMAGES_MAX;
use fleetune_shared::owner_room::owner_room;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::view::{GpuVerdict, Verdict};
use fleetune_shared::{ByteSize, DecodeLimits, Device, JobSpec, Requirements, ServeSpec, Work};

use super::model::ServedModel;
use super::target::Base;
use crate::Liveness;
use crate::placement::open_agents;
use crate::state::queue::admission;
use crate::state::{Agent, Job, ResourceRequest, Room, State};

/// Limits of the default memory for adapters, which is 4 bytes for each parameter of the base.
const ADAPTER_BYTES_MIN: u64 = 16 << 20;
const ADAPTER_BYTES_MAX: u64 = 2 << 30;
/// Shortest context that a server gets in order to start sooner.
const CONTEXT_TOKENS_SOON: usize = 2048;
/// Shortest context that a server gets in order to fit at all.
const CONTEXT_TOKENS_MIN: usize = 256;

impl ServedModel {
    /// Returns a server that can answer for this model: one that runs, else the newest that has not
    /// ended.
    #[must_use]
    pub fn server<'a>(&self, state: &'a State) -> Option<&'a Job> {
        let needed = adapter_memory(state, self);
        let has_memory = |server: &ServeSpec| server.adapter_bytes >= needed;
        let can_answer = |job: &Job| {
            job.spec.server().is_some_and(has_memory) && self.base.is_loaded_by(&job.spec)
        };
        let live = state.servers().filter(|job| !job.is_final() && can_answer(job));
        live.min_by_key(|job| !job.is_running())
    }

    /// Returns the job of a new server: the largest that can start now, else the largest that fits a
    /// GPU. Its sizes are part of the job, so its estimate covers them on every agent.
    ///
    /// # Errors
    /// The numbers of the smallest server, if that fits no GPU.
    pub fn new_server(
        &self,
        state: &State,
        liveness: &Liveness,
        now_ms: u64,
    ) -> Result<JobSpec, String> {
        let spec = sized(state, liveness, &self.base, adapter_memory(state, self), now_ms);
        if state.agents().next().is_none() || state.fits_any_gpu(&spec) {
            return Ok(spec);
        }
        Err(admission::check(state, &spec).summary)
    }
}

/// Returns the memory for adapters that a target needs. A server loads the vision tower into that
/// memory, so a job with images needs enough for a context full of them.
pub(super) fn adapter_memory(state: &State, target: &ServedModel) -> ByteSize {
    let tower = target.vision.as_deref().map_or(0, |vision| {
        let device = state.default_device(&Requirements::default());
        let context = DecodeLimits::for_serving(&target.base.model, device).context_tokens;
        let tokens = context.min(REQUEST_IMAGES_MAX * vision.processor.tokens_max());
        tower_inference_bytes(&target.base.model, vision, tokens, target.base.quantization, device)
            .0
    });
    ByteSize(target.adapter_bytes().0.saturating_add(tower))
}

/// Returns whether a waiting server would start sooner with the sizes that a new one would get.
pub(super) fn is_oversized(state: &State, liveness: &Liveness, job: &Job, now_ms: u64) -> bool {
    let Some((base, server)) = Base::of_server(&job.spec).zip(job.spec.server()) else {
        return false;
    };
    let new = sized(state, liveness, &base, server.adapter_bytes_min, now_ms);
    let chances = |spec: &JobSpec| {
        let holders = open_gpus(state, liveness, spec, now_ms).len();
        (fits_now(state, liveness, spec, now_ms), holders, state.fits_any_gpu(spec))
    };
    let own = chances(&job.spec.to_spec());
    !own.0 && chances(&new) > own
}

pub(super) fn sized(
    state: &State,
    liveness: &Liveness,
    base: &Base,
    adapter_bytes_min: ByteSize,
    now_ms: u64,
) -> JobSpec {
    let device = state.default_device(&Requirements::default());
    let usual = usual_size(base, device, adapter_bytes_min);
    if state.agents().next().is_none() {
        return job_of(base, usual);
    }
    let sizes = || successors(Some(usual), halved);
    let mut roomy = roomy_sizes(usual).map(|size| job_of(base, size));
    let spec = roomy
        .find(|spec| fits_now(state, liveness, spec, now_ms))
        .or_else(|| sizes().map(|size| job_of(base, size)).find(|spec| state.fits_any_gpu(spec)))
        .unwrap_or_else(|| job_of(base, sizes().last().unwrap_or(usual)));
    if device == Device::Cpu || spec.server() != Some(&usual) {
        return spec;
    }
    let gpus = open_gpus(state, liveness, &spec, now_ms);
    let Some(gpu) = deciding_gpu(state, &gpus) else { return spec };
    // A server that has grown for a busy GPU might not fit the allocation that comes first.
    let can_come = || state.supply().autoscaler_for(&ResourceRequest::of(&spec)).is_some();
    if gpu.1.verdict != Verdict::Fits && can_come() {
        return spec;
    }
    let sizing = ServerSizing {
        storage: usual.storage(&base.model, device),
        adapter_bytes: usual.adapter_bytes,
        shares_gpu: gpu.1.jobs_max > 1,
        ..ServerSizing::default()
    };
    let Some(memory) = share_of(state, gpu) else { return spec };
    job_of(base, ServeSpec { limits: sizing.on_gpu(&base.model, memory), ..usual })
}

/// Returns the job of the smallest server that [`sized`] makes for a GPU that is free.
pub(super) fn least_roomy(state: &State, base: &Base, adapter_bytes_min: ByteSize) -> JobSpec {
    let usual = usual_size(base, state.default_device(&Requirements::default()), adapter_bytes_min);
    job_of(base, roomy_sizes(usual).last().unwrap_or(usual))
}

fn usual_size(base: &Base, device: Device, adapter_bytes_min: ByteSize) -> ServeSpec {
    let adapter_bytes =
        base.model.parameters().saturating_mul(4).clamp(ADAPTER_BYTES_MIN, ADAPTER_BYTES_MAX);
    ServeSpec {
        quantization: base.quantization,
        limits: DecodeLimits::for_serving(&base.model, device),
        adapter_bytes: ByteSize(adapter_bytes).max(adapter_bytes_min),
        adapter_bytes_min,
    }
}

/// Iterates over the sizes that a server takes in order to start sooner, largest first.
fn roomy_sizes(usual: ServeSpec) -> impl Iterator<Item = ServeSpec> {
    let context_soon = usual.limits.context_tokens.min(CONTEXT_TOKENS_SOON);
    successors(Some(usual), halved).take_while(move |it| it.limits.context_tokens >= context_soon)
}

/// An agent that takes jobs and could run a server once its jobs have ended, with its verdict now.
type OpenGpu<'a> = (&'a Agent, GpuVerdict);

/// Returns the GPU for which a server grows: one that placement prefers for its usual sizes, or the one
/// with the least free memory among those that it waits for. Growth then neither claims a larger GPU nor
/// delays the start.
fn deciding_gpu<'a>(state: &State, gpus: &'a [OpenGpu<'a>]) -> Option<&'a OpenGpu<'a>> {
    let free = gpus.iter().filter(|(_, it)| it.verdict == Verdict::Fits);
    free.min_by_key(|(_, it)| (it.jobs > 0, it.gpu.tier(), it.vram_bytes_available))
        .or_else(|| gpus.iter().min_by_key(|it| share_of(state, it)))
}

/// Returns the memory of a GPU into which a server may grow, if it may.
fn share_of(state: &State, (agent, gpu): &OpenGpu<'_>) -> Option<ByteSize> {
    if gpu.gpu.device == Device::Cpu {
        return None;
    }
    let room = owner_room(&gpu.gpu).0;
    if gpu.jobs_max == 1 {
        let usable = agent.offer.usable().0;
        return Some(ByteSize(usable.saturating_sub(room)).max(gpu.vram_bytes_needed));
    }
    // Each job that may still start here has an equal claim to the spare memory.
    let emptied = Room::without_jobs(agent);
    let is_wanted =
        state.oldest_of_classes().any(|(it, _)| state.fit(&it.request, &emptied).is_ok());
    (gpu.verdict == Verdict::Fits && !is_wanted).then(|| {
        let spare = (gpu.vram_bytes_available.0 - gpu.vram_bytes_needed.0).saturating_sub(room);
        ByteSize(gpu.vram_bytes_needed.0 + spare / u64::from(gpu.jobs_max - gpu.jobs))
    })
}

/// Returns the next smaller sizes; `None` after the smallest.
fn halved(server: &ServeSpec) -> Option<ServeSpec> {
    let DecodeLimits { context_tokens, cache_tokens, batch_tokens, sequences } = server.limits;
    let half = |size: usize, least: usize| (size / 2).max(least.min(size));
    let cache_tokens = half(cache_tokens, CONTEXT_TOKENS_MIN);
    let limits = DecodeLimits {
        context_tokens: context_tokens.min(cache_tokens),
        cache_tokens,
        batch_tokens: half(batch_tokens, 64),
        sequences: half(sequences, 4),
    };
    let adapter_bytes = ByteSize(server.adapter_bytes.0 / 2).max(server.adapter_bytes_min);
    if limits != server.limits {
        return Some(ServeSpec { limits, adapter_bytes, ..*server });
    }
    let adapter_bytes = server.adapter_bytes_min;
    (adapter_bytes < server.adapter_bytes).then_some(ServeSpec { adapter_bytes, ..*server })
}

/// Returns the job of a server. Its name is public, so it tells only the base's family, size and
/// storage.
fn job_of(base: &Base, server: ServeSpec) -> JobSpec {
    let work = Work::Serve(server);
    let size = match base.model.parameters() as f64 {
        count if count < 1e9 => format!("{:.0}M", (count / 1e6).max(1.0)),
        count => format!("{:.1}B", count / 1e9),
    };
    let storage = match base.quantization {
        Some(Quantization::FourBit(_)) => " in 4 bits",
        Some(Quantization::EightBit { .. }) => " in 8 bits",
        _ => "",
    };
    JobSpec {
        name: format!("server of {:.40} {size}{storage}", base.model.model_type),
        priority: 0,
        user: String::new(),
        sweep: None,
        sweep_keys: BTreeMap::new(),
        estimates: fleetune_estimate::estimate_work(&work, &base.model),
        work,
        inputs: base.inputs.clone(),
        model: base.model.clone(),
    }
}

pub(super) fn fits_now(state: &State, liveness: &Liveness, spec: &JobSpec, now_ms: u64) -> bool {
    open_gpus(state, liveness, spec, now_ms).iter().any(|(_, it)| it.verdict == Verdict::Fits)
}

fn open_gpus<'a>(
    state: &'a State,
    liveness: &Liveness,
    spec: &JobSpec,
    now_ms: u64,
) -> Vec<OpenGpu<'a>> {
    let request = ResourceRequest::of(spec);
    let open = open_agents(state, liveness, now_ms);
    let holders =
        Vec::from_iter(open.filter(|it| state.fit(&request, &Room::without_jobs(it)).is_ok()));
    let verdicts = admission::verdicts_of_new_job(state, &request, holders.iter().copied());
    holders.into_iter().zip(verdicts).collect()
}
