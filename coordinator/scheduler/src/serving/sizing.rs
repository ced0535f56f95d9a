//! Choice of a server for a request, and the sizes of a new one.

use std::collections::BTreeMap;
use std::iter::successors;

use fleetune_shared::recipe::Quantization;
use fleetune_shared::view::Verdict;
use fleetune_shared::{ByteSize, DecodeLimits, JobSpec, Requirements, ServeSpec, Work};

use super::target::{Base, Target};
use crate::Liveness;
use crate::state::queue::admission::{self, AgentStatus};
use crate::state::{Job, ResourceRequest, State};

/// Limits of the default memory for adapters, which is 4 bytes for each parameter of the base.
const ADAPTER_BYTES_MIN: u64 = 16 << 20;
const ADAPTER_BYTES_MAX: u64 = 2 << 30;
/// Shortest context that a server gets in order to start sooner.
const CONTEXT_TOKENS_SOON: usize = 2048;
/// Shortest context that a server gets in order to fit at all.
const CONTEXT_TOKENS_MIN: usize = 256;

/// Returns a server that can answer for a target: one that runs, else the newest that has not ended.
#[must_use]
pub fn server_for<'a>(state: &'a State, target: &Target) -> Option<&'a Job> {
    let has_room = |server: &ServeSpec| server.adapter_bytes >= target.adapter_bytes();
    let suits =
        |job: &Job| job.spec.server().is_some_and(has_room) && target.base.is_loaded_by(&job.spec);
    let live = state.servers().filter(|job| !job.is_final() && suits(job));
    live.min_by_key(|job| !job.is_running())
}

/// Returns the job of a new server for a target: the largest that can start now, else the largest
/// that fits a GPU.
///
/// # Errors
/// The numbers of the smallest server, if that fits no GPU.
pub fn new_server(
    state: &State,
    liveness: &Liveness,
    target: &Target,
    now_ms: u64,
) -> Result<JobSpec, String> {
    let spec = sized(state, liveness, &target.base, target.adapter_bytes(), now_ms);
    if state.agents().next().is_none() || state.fits_any_gpu(&spec) {
        return Ok(spec);
    }
    Err(admission::check(state, &spec).summary)
}

/// Returns whether a waiting server would start sooner with the sizes that a new one would get.
pub(super) fn is_oversized(state: &State, liveness: &Liveness, job: &Job, now_ms: u64) -> bool {
    let Some((base, server)) = Base::of_server(&job.spec).zip(job.spec.server()) else {
        return false;
    };
    let new = sized(state, liveness, &base, server.adapter_bytes_min, now_ms);
    let chances =
        |spec: &JobSpec| (fits_now(state, liveness, spec, now_ms), state.fits_any_gpu(spec));
    chances(&new) > chances(&job.spec.to_spec())
}

fn sized(
    state: &State,
    liveness: &Liveness,
    base: &Base,
    adapter_bytes_min: ByteSize,
    now_ms: u64,
) -> JobSpec {
    let device = state.default_device(&Requirements::default());
    let adapter_bytes =
        base.model.parameters().saturating_mul(4).clamp(ADAPTER_BYTES_MIN, ADAPTER_BYTES_MAX);
    let largest = ServeSpec {
        quantization: base.quantization,
        limits: DecodeLimits::for_serving(&base.model, device),
        adapter_bytes: ByteSize(adapter_bytes).max(adapter_bytes_min),
        adapter_bytes_min,
    };
    if state.agents().next().is_none() {
        return job_of(base, largest);
    }
    let sizes = || successors(Some(largest), halved);
    let context_soon = largest.limits.context_tokens.min(CONTEXT_TOKENS_SOON);
    let roomy = sizes().take_while(|size| size.limits.context_tokens >= context_soon);
    let mut roomy = roomy.map(|size| job_of(base, size));
    roomy
        .find(|spec| fits_now(state, liveness, spec, now_ms))
        .or_else(|| sizes().map(|size| job_of(base, size)).find(|spec| state.fits_any_gpu(spec)))
        .unwrap_or_else(|| job_of(base, sizes().last().unwrap_or(largest)))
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

fn fits_now(state: &State, liveness: &Liveness, spec: &JobSpec, now_ms: u64) -> bool {
    let request = ResourceRequest::of(spec);
    let mut open = state.agents().filter(|it| liveness.is_online(it) && it.accepts_jobs(now_ms));
    open.any(|agent| {
        let gpu = admission::verdict(state, agent, &request, None, AgentStatus::Accepting);
        gpu.verdict == Verdict::Fits
    })
}
