//! Tensors of a base that an adapter trains in full.

use fleetune_spec::internal::trains_bias;
use fleetune_spec::{AdapterConfig, ModelSpec};

/// Returns the key that makes an adapter train a copy of the tensor `name`. `adapted` tells whether
/// its module has a layer of the adapter.
pub(super) fn copying_key(
    config: &AdapterConfig,
    name: &str,
    adapted: bool,
) -> Option<&'static str> {
    let (module, tensor) = name.rsplit_once('.').unwrap_or((name, ""));
    if config.saves_module(module) {
        return Some("modules_to_save");
    }
    (tensor == "bias" && trains_bias(config, || adapted)).then_some("bias")
}

/// Returns the name, the shape and the [`copying_key`] of all copies.
pub(super) fn copies(
    config: &AdapterConfig,
    spec: &ModelSpec,
    is_adapted: impl Fn(&str) -> bool,
) -> Vec<(String, Vec<usize>, &'static str)> {
    let mut copies = Vec::new();
    for module in spec.modules() {
        for (name, shape) in module.tensors() {
            let key = copying_key(config, &name, is_adapted(&module.name));
            copies.extend(key.map(|key| (name, shape, key)));
        }
    }
    copies
}
