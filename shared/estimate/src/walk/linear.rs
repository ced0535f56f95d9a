//! Memory of linear layers and their adapters, beside inputs and outputs.

use fleetune_shared::model_spec::graph::ValueId;
use fleetune_shared::model_spec::graph::live::Node;
use fleetune_shared::model_spec::{ModuleId, ModuleRole};
use fleetune_shared::peft::AdapterShape;
use fleetune_shared::{Device, SLAB_ROWS};

use super::{Extra, Pass};
use crate::F32;

/// Returns the needs of the forward pass of `modules`, which read the first input of `node` and create one
/// of its outputs each.
pub(super) fn forward(pass: &Pass<'_>, node: &Node, modules: &[ModuleId]) -> Extra {
    let x = node.inputs[0];
    let input = pass.elements(x);
    let (mut saved, mut temporary) = (0, 0);
    for (module, y) in modules.iter().zip(&node.outputs) {
        let output = pass.elements(*y);
        // A scaled result is added to the second input from a tensor of its own.
        let scaled = if node.inputs.len() > 1 { output } else { 0 };
        let (kept, copies) = match pass.tuning(*module).adapter {
            None => (0, 0),
            Some(AdapterShape::Lora { r, .. }) => {
                let low = pass.rows(x) * r as u64;
                match (pass.has_magnitudes, pass.has_dropout) {
                    (false, false) => (low, 0),
                    (false, true) => (low, input),
                    (true, false) => (low + output, scaled),
                    // The input after dropout, the rest of it, and the product of that rest.
                    (true, true) => (low + output, scaled + 2 * input + output),
                }
            }
            Some(AdapterShape::Scale { feedforward: true }) => (0, input),
            Some(AdapterShape::Scale { feedforward: false }) => (output, scaled),
        };
        let term = if adapts_experts(pass, *module) { output } else { 0 };
        (saved, temporary) = (saved + kept, temporary.max(copies + term));
    }
    Extra { saved: saved * pass.number, temporary: temporary * pass.number + pass.as_activation(x) }
}

/// Returns the temporary bytes in the backward pass of `module`, which computes `y` from `x`.
pub(super) fn backward(pass: &Pass<'_>, module: ModuleId, x: ValueId, y: ValueId) -> u64 {
    let (input, output, tuning) = (pass.elements(x), pass.elements(y), pass.tuning(module));
    let copies = match tuning.adapter {
        None | Some(AdapterShape::Scale { feedforward: true }) => 0,
        Some(AdapterShape::Scale { feedforward: false }) => output,
        Some(AdapterShape::Lora { r, .. }) => {
            // The input after dropout, and the pair's gradient of it before and after the mask.
            let dropped = if pass.has_dropout { 3 * input } else { 0 };
            // The scaled gradient of the output, and with dropout its difference from the unscaled one.
            let scaled =
                u64::from(pass.has_magnitudes) * (1 + u64::from(pass.has_dropout)) * output;
            pass.rows(x) * r as u64 + dropped + scaled
        }
    };
    // The CPU computes a slab of a weight's gradient before it adds it.
    let spec = &pass.graph.modules[module.0];
    let is_whole = matches!(spec.role, ModuleRole::Experts(_)) || pass.device == Device::Cuda;
    let slab = match tuning.is_trained && !is_whole {
        true => (spec.shape[0].min(SLAB_ROWS) * spec.shape[1]) as u64 * F32,
        false => 0,
    };
    let term = if adapts_experts(pass, module) { input } else { 0 };
    pass.as_activation(x) + (copies + term) * pass.number + slab
}

/// Returns whether `module` is a layer of experts with an adapter, whose term is a tensor of its own.
/// A GPU adds it in place.
fn adapts_experts(pass: &Pass<'_>, module: ModuleId) -> bool {
    pass.device == Device::Cpu
        && pass.tuning(module).adapter.is_some()
        && matches!(pass.graph.modules[module.0].role, ModuleRole::Experts(_))
}
