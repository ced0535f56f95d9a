//! The figures that trainings and decoders have in common.

use std::sync::Arc;

use fleetune_compute::device::latest_gpu;
use fleetune_compute::gpu::Gpu;
use fleetune_compute::gpu::profile::Profile;
use fleetune_compute::memory::Counter;
use fleetune_compute::{EngineError, Result};
use serde_json::{Value, json};

/// Returns the GPU of the backend that this process has opened.
pub(super) fn gpu() -> Result<Arc<Gpu>> {
    latest_gpu().ok_or_else(|| EngineError::internal("no GPU is open"))
}

pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Describes steps or passes of `tokens` tokens that took `seconds` each. `profile` is of one more.
pub(super) fn of(gpu: &Gpu, tokens: usize, seconds: Vec<f64>, profile: &Profile) -> Result<Value> {
    let Profile { account, seconds_predicted, .. } = profile;
    let mut measured = Vec::from_iter(&profile.seconds);
    measured.sort_by(|a, b| b.1.total_cmp(a.1));
    let kernels = measured.into_iter().map(|(kernel, seconds)| {
        let work = account.kernels.get(kernel).copied().unwrap_or_default();
        json!({
            "kernel": kernel, "launches": work.launches, "flops": work.flops, "bytes": work.bytes,
            "seconds": seconds, "seconds_predicted": seconds_predicted.get(kernel),
        })
    });
    Ok(json!({
        "tokens": tokens,
        "seconds": seconds,
        "tokens_per_second": tokens as f64 / median(seconds),
        "tokens_per_second_predicted": tokens as f64 / seconds_predicted.values().sum::<f64>(),
        "launches": account.launches(),
        "waits": account.waits(),
        "bytes_up": account.bytes_up(),
        "bytes_down": account.bytes_down(),
        "kernels": kernels.collect::<Value>(),
        "banned_kernels": gpu.bans(),
        "memory_bytes_peak": gpu.peak(),
        "memory_bytes_allocated": gpu.allocated().0,
        "memory_bytes_used": gpu.total().saturating_sub(gpu.free()?.0),
    }))
}
