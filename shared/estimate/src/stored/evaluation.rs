//! Evaluation jobs of releases up to 0.8.0, which had marker files and altered estimates in place of fields.
//!
//! An altered estimate shows beside today's estimate of the weights and of the workspace.
//! `coordinator/scheduler/tests/scheduler/stored.rs` fails if one of those changes too much; the old
//! formula then moves here.

use fleetune_shared::inputs::stored::{is_no_base_marker, is_streaming_marker};
use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::job::EvalTower;
use fleetune_shared::recipe::defaults::Edition;
use fleetune_shared::{Device, EvalSpec, JobSpec, Work};

use crate::base_size::{Base, Streamed};
use crate::inference::EvalSizing;

/// Gives an evaluation of a release its fields, and leaves any other job as it is. Inputs and estimates stay.
pub fn convert_evaluation(spec: &mut JobSpec) {
    let Some(stored) = spec.evaluation().filter(|it| it.defaults_edition == Edition::unstated())
    else {
        return;
    };
    let eval = EvalSpec { defaults_edition: Edition::FIRST, ..*stored };
    let has_images = JobInputs(&spec.inputs).has(InputKind::ImagePack);
    spec.work = Work::Eval(EvalSpec {
        no_base: spec.inputs.iter().any(is_no_base_marker),
        may_stream: spec.inputs.iter().any(is_streaming_marker) || lacks_blocks(spec, &eval),
        tower: if has_images { tower_in_estimates(spec, &eval) } else { None },
        ..eval
    });
}

/// Returns whether the estimate for a GPU lacks the weights that can stream, by the rule of 0.8.0.
fn lacks_blocks(spec: &JobSpec, eval: &EvalSpec) -> bool {
    let (model, stated) = (&spec.model, spec.estimates.get(&Device::Cuda));
    let Some((how, stated)) = eval.storage(model, Device::Cuda).zip(stated) else { return false };
    let all = EvalSizing::of_job(model, eval, Device::Cuda).estimate().weights;
    let saved = Streamed::of(&Base::of(model).streamable(how)).saved;
    all.0.saturating_sub(stated.weights.0).abs_diff(saved) < saved / 16
}

/// Returns the workspace beyond the text model's.
fn tower_in_estimates(spec: &JobSpec, eval: &EvalSpec) -> Option<EvalTower> {
    let on = |device: Device| {
        let text = EvalSizing::of_job(&spec.model, eval, device).estimate().workspace;
        spec.estimates.get(&device)?.workspace.0.checked_sub(text.0).filter(|bytes| *bytes > 0)
    };
    let (cpu_bytes, gpu_bytes) = (on(Device::Cpu)?, on(Device::Cuda)?);
    Some(EvalTower { cpu_bytes, gpu_bytes, quantization: eval.quantization })
}
