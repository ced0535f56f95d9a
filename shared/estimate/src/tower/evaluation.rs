//! Memory of the tower of an evaluation job.
//!
//! Only a client can read the model's files, and no released message has a field for a tower. A job
//! therefore has it in its estimates, as the workspace beyond that of its text model.

use std::collections::BTreeMap;

use fleetune_shared::recipe::Quantization;
use fleetune_shared::vision::Vision;
use fleetune_shared::{Device, Estimate, EvalSpec, JobSpec, ModelSpec, Work};

use super::{inference_number, tower_inference_bytes};
use crate::inference::EvalSizing;

/// More than any GPU has, and too little to overflow a sum.
const STATED_BYTES_MAX: u64 = 1 << 44;

/// Bytes that a tower adds to an evaluation.
#[derive(Clone, Copy, Debug)]
pub struct EvalTower {
    cpu: u64,
    gpu: u64,
    /// Storage of the text model for which `gpu` holds.
    how: Option<Quantization>,
}

impl EvalTower {
    /// A tower that nothing describes: 0.7 billion weights in f32, and a pass.
    pub const UNKNOWN: Self = Self { cpu: 3 << 30, gpu: 3 << 30, how: Some(Quantization::Float32) };

    /// Estimates `vision` for the longest task of an evaluation.
    #[must_use]
    pub fn new(vision: &Vision, eval: &EvalSpec, model: &ModelSpec) -> Self {
        let (context, how) = (model.max_position_embeddings, eval.quantization);
        let tokens = eval.task_tokens.map_or(context, |tokens| context.min(tokens as usize));
        let on = |device| tower_inference_bytes(model, vision, tokens, how, device).0;
        Self { cpu: on(Device::Cpu), gpu: on(Device::Cuda), how }
    }

    /// Returns the tower that [`Self::estimates`] has put into a job, if any.
    #[must_use]
    pub fn of_job(spec: &JobSpec) -> Option<Self> {
        let Work::Eval(eval) = &spec.work else { return None };
        let on = |device: Device| {
            let all = spec.estimates.get(&device)?.workspace.0.min(STATED_BYTES_MAX);
            let text = EvalSizing::of_job(&spec.model, eval, device).estimate();
            all.checked_sub(text.workspace.0).filter(|bytes| *bytes > 0)
        };
        Some(Self { cpu: on(Device::Cpu)?, gpu: on(Device::Cuda)?, how: eval.quantization })
    }

    /// Returns the bytes on `device` beside a text model that is stored `how`. They at most double from
    /// bf16 to f32.
    fn bytes(self, how: Option<Quantization>, device: Device) -> u64 {
        match device {
            Device::Cpu => self.cpu,
            Device::Cuda if inference_number(how, device) > inference_number(self.how, device) => {
                2 * self.gpu
            }
            Device::Cuda => self.gpu,
        }
    }

    /// Returns the estimates of an evaluation with the largest of `towers`.
    #[must_use]
    pub fn estimates(
        towers: &[Self],
        eval: &EvalSpec,
        model: &ModelSpec,
    ) -> BTreeMap<Device, Estimate> {
        let on = |device: Device| {
            let mut all = EvalSizing::of_job(model, eval, device).estimate();
            let tower = towers.iter().map(|tower| tower.bytes(eval.quantization, device)).max();
            all.workspace.0 += tower.unwrap_or(0);
            (device, all)
        };
        [Device::Cpu, Device::Cuda].map(on).into()
    }
}
