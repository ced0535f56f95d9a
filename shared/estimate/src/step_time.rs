//! Assumed times of an adapter's training, for a fleet that has not timed such work.

use fleetune_shared::model_spec::{ModuleRole, ModuleSpec};
use fleetune_shared::{Device, ModelSpec};

/// Operations for a weight and a token: a multiplication and an addition, forwards and backwards.
const OPERATIONS: f64 = 4.0;
/// Operations per second of an RTX 3080, as `bench/reports/gpu-speed.md` predicts them for 8B.
pub(crate) const GPU_RATE: f64 = 40e12;
/// Operations per second of about four cores of a CPU.
const CPU_RATE: f64 = 0.5e12;
/// Gain of `int8_matmul` on that GPU.
const INT8_FACTOR: f64 = 1.8;
/// Trained values that a trainer converts in a second, between its tensors and the bytes of a link.
const CONVERSION_RATE: f64 = 500e6;

/// Returns the seconds that a token of training takes.
#[must_use]
pub fn token_seconds(model: &ModelSpec, device: Device, uses_int8: bool) -> f64 {
    let chosen = model.features.experts.as_ref().map_or(0, |it| it.chosen) as f64;
    let multiplied = |module: &ModuleSpec| match module.role {
        ModuleRole::Linear | ModuleRole::Head => module.elements() as f64,
        ModuleRole::Experts(count) => module.elements() as f64 * chosen / count as f64,
        _ => 0.0,
    };
    let rate = match device {
        Device::Cpu => CPU_RATE,
        Device::Cuda if uses_int8 => GPU_RATE * INT8_FACTOR,
        Device::Cuda => GPU_RATE,
    };
    OPERATIONS * model.modules().iter().map(multiplied).sum::<f64>() / rate
}

/// Returns the seconds that a trainer needs to serialise or deserialise `values` numbers of an adapter.
#[must_use]
pub fn conversion_seconds(values: u64) -> f64 {
    values as f64 / CONVERSION_RATE
}
