//! Tensors of a base that an adapter trains in full.

use fleetune_spec::peft::copies::copying_key;
use fleetune_spec::{AdapterConfig, ModelSpec};

/// Returns the name, the shape and the [`copying_key`] of all copies.
pub(super) fn copies(
    config: &AdapterConfig,
    spec: &ModelSpec,
    is_adapted: impl Fn(&str) -> bool,
) -> Vec<(String, Vec<usize>, &'static str)> {
    let mut copies = Vec::new();
    for module in spec.modules() {
        for (name, shape) in module.tensors() {
            let key = copying_key(config, &name, |_| is_adapted(&module.name));
            copies.extend(key.map(|key| (name, shape, key)));
        }
    }
    copies
}
