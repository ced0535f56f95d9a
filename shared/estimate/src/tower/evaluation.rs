//! Memory of the tower of an evaluation job.

use fleetune_shared::job::EvalTower;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::vision::Vision;
use fleetune_shared::{Device, EvalSpec, ModelSpec};

use super::{inference_number, tower_inference_bytes};

/// More than any GPU has, and too little to overflow a sum.
const STATED_BYTES_MAX: u64 = 1 << 44;

/// A tower that nothing describes: 0.7 billion weights in f32, and a pass.
pub const UNKNOWN_TOWER: EvalTower =
    EvalTower { cpu_bytes: 3 << 30, gpu_bytes: 3 << 30, quantization: Some(Quantization::Float32) };

/// Estimates `vision` for the longest task of an evaluation.
#[must_use]
pub fn eval_tower(vision: &Vision, eval: &EvalSpec, model: &ModelSpec) -> EvalTower {
    let (context, quantization) = (model.max_position_embeddings, eval.quantization);
    let tokens = eval.task_tokens.map_or(context, |tokens| context.min(tokens as usize));
    let on = |device| tower_inference_bytes(model, vision, tokens, quantization, device).0;
    EvalTower { cpu_bytes: on(Device::Cpu), gpu_bytes: on(Device::Cuda), quantization }
}

/// Returns a tower that is as large as each of `towers` beside a text model with this `quantization`.
#[must_use]
pub fn largest_tower(
    towers: &[EvalTower],
    quantization: Option<Quantization>,
) -> Option<EvalTower> {
    let on = |device| towers.iter().map(|it| tower_bytes(*it, quantization, device)).max();
    Some(EvalTower { cpu_bytes: on(Device::Cpu)?, gpu_bytes: on(Device::Cuda)?, quantization })
}

/// Returns the bytes of `tower` on `device` beside a text model that is stored `how`. They at most double
/// from bf16 to f32.
pub(crate) fn tower_bytes(tower: EvalTower, how: Option<Quantization>, device: Device) -> u64 {
    let stated = if device == Device::Cpu { tower.cpu_bytes } else { tower.gpu_bytes };
    let is_wider = inference_number(how, device) > inference_number(tower.quantization, device);
    stated.min(STATED_BYTES_MAX) * if is_wider { 2 } else { 1 }
}
