//! Tensor names of llama.cpp and of Hugging Face, from the table of modules.

use std::collections::BTreeMap;

use fleetune_spec::ModelSpec;
use fleetune_spec::model_spec::ModuleSpec;

/// Iterates over the names of a module's tensors, as `(gguf, hf)`.
fn names(module: &ModuleSpec) -> impl Iterator<Item = (String, String)> + use<> {
    module.gguf_tensors().into_iter().zip(module.tensors().map(|(name, _)| name))
}

/// Returns Hugging Face's name of each tensor, by its name in a GGUF file.
pub(crate) fn hf_names(spec: &ModelSpec) -> BTreeMap<String, String> {
    spec.modules().iter().flat_map(names).collect()
}
