//! The places of an adapter's tensors in a vision tower. Finding them needs shapes only.

use std::collections::BTreeMap;

use fleetune_spec::AdapterConfig;
use fleetune_spec::vision::{TowerGraph, file_names};

use super::keys::{TensorKind, layer_tensor};
use super::{Layer, LoraLayer, Towers};
use crate::base::ModuleId;
use crate::{EngineError, Result};

/// LoRA of a linear layer in a tower or its projector.
pub(crate) struct TowerLayer {
    /// Its module in the tower's graph.
    pub(crate) id: ModuleId,
    /// Name of that module in the adapter's file, which may be an older one.
    pub(crate) name: String,
    pub(crate) pair: LoraLayer,
}

impl TowerLayer {
    /// Returns the layers that an adapter with `config` and these tensors has for images.
    ///
    /// # Errors
    /// [`EngineError::input`] naming a tensor that is not LoRA of a linear layer, or does not fit `graph`.
    pub(crate) fn all_of(
        towers: &Towers,
        config: &AdapterConfig,
        graph: &TowerGraph,
    ) -> Result<Vec<Self>> {
        let tensors = towers.for_images();
        if tensors.is_empty() {
            return Ok(Vec::new());
        }
        let mut ids = BTreeMap::new();
        for (id, module) in (0..).map(ModuleId).zip(graph.modules()) {
            ids.extend(file_names(&module.name).into_iter().map(|name| (name, id)));
        }
        for key in tensors.0.keys() {
            let why = match layer_tensor(key).map(|(module, kind)| (ids.get(module), kind)) {
                None => "replaces a tensor of the vision tower (`modules_to_save` or `bias`)",
                Some((_, TensorKind::Scale)) => "is IA3 in the vision tower",
                Some((None, _)) => {
                    return Err(unfit(key, "is of no module in the model's vision tower"));
                }
                Some((Some(id), _)) if !graph.is_adaptable(*id) => {
                    "is LoRA of a convolution or a table in the vision tower"
                }
                Some(_) if config.init_lora_weights.changes_base() => {
                    return Err(EngineError::input(format!(
                        "adapter: `{}` is PiSSA or OLoRA in the vision tower, which cannot be applied \
                         to images; convert the adapter to plain LoRA with PEFT",
                        key.escape_debug()
                    )));
                }
                Some(_) => continue,
            };
            return Err(EngineError::input(format!(
                "adapter: `{}` {why}, which cannot be applied to images; merge the adapter into its \
                 base (`fleetune merge`) and use the merged model",
                key.escape_debug()
            )));
        }
        let mut layers: Vec<Self> = Vec::new();
        for (name, layer) in tensors.layers(config)? {
            let id = ids[&name];
            let (found, expected) = (layer.features()?, &graph.modules()[id.0].shape);
            let fits = found == (Some(expected[0]), Some(expected[1]));
            if layers.iter().any(|other| other.id == id) {
                return Err(unfit(&name, "is there under two names"));
            }
            match layer {
                Layer::Lora(pair) if fits && !pair.embedding => {
                    layers.push(Self { id, name, pair });
                }
                _ => return Err(unfit(&name, &format!("does not fit a weight of {expected:?}"))),
            }
        }
        Ok(layers)
    }

    /// Returns the memory that the layers among these tensors take on a device.
    pub(crate) fn bytes_of(towers: &Towers) -> u64 {
        let tensors = towers.for_images().0;
        let each = tensors.iter().map(|(key, tensor)| {
            let element_bytes = match layer_tensor(key) {
                // DoRA also keeps a sum of squares in f64 and two factors.
                Some((_, TensorKind::Magnitude)) => 20,
                _ => 4,
            };
            element_bytes * tensor.elem_count() as u64
        });
        each.sum()
    }
}

fn unfit(name: &str, why: &str) -> EngineError {
    EngineError::input(format!(
        "adapter: `{}` {why}; was it trained on another base?",
        name.escape_debug()
    ))
}
