//! The LoRA of a run in a tower and its projector.

use fleetune_shared::model_spec::ModuleId;
use fleetune_shared::peft::AdapterShape;
use fleetune_shared::peft::tower::{TowerTraining, text_method};
use fleetune_shared::recipe::Method;
use fleetune_shared::vision::{TowerGraph, TowerParts};
use fleetune_shared::{AdapterConfig, ModelSpec, Recipe};

use crate::F32;
use crate::walk::Tuning;

/// Pairs of a tower. The default has none.
#[derive(Default)]
pub(crate) struct TowerLora {
    /// Parts that train.
    pub(super) parts: TowerParts,
    /// Entries by [`ModuleId`], or none.
    pub(super) tunings: Vec<Tuning>,
    pub(super) has_dropout: bool,
    pub(super) has_magnitudes: bool,
    /// Bytes of all pairs.
    pub(crate) bytes: u64,
    /// Number of trainable parameters.
    pub(crate) trained: u64,
    /// Rows and columns of the trainable matrices.
    pub(crate) sides: u64,
}

impl TowerLora {
    /// A recipe does not tell the layers of its `init_adapter`, so that counts with a pair on each.
    pub(super) fn of(model: &ModelSpec, recipe: &Recipe, graph: &TowerGraph) -> Self {
        let Method::Lora(lora) = &recipe.method else { return Self::default() };
        let inherits = recipe.init_adapter.is_some();
        let adapted = TowerParts { tower: inherits, projector: inherits };
        // The preflight refuses a recipe whose pairs cannot be chosen.
        let config = AdapterConfig::of(&text_method(recipe, model), model, &recipe.model);
        let chosen = config.and_then(|it| TowerTraining::of(recipe, &it, graph, adapted).ok());
        let TowerTraining { parts, new_pairs, .. } = chosen.unwrap_or_default();
        let mut own = Self {
            parts,
            has_dropout: lora.dropout > 0.0,
            has_magnitudes: lora.use_dora,
            ..Self::default()
        };
        for (id, module) in (0..).map(ModuleId).zip(graph.modules()) {
            let adapter = match inherits && graph.is_adaptable(id) {
                true => Some(AdapterShape::Lora { r: lora.r, scaling: 1.0 }),
                false => new_pairs.iter().find(|it| it.0 == id).map(|it| it.1.shape),
            };
            own.tunings.push(Tuning { is_trained: false, adapter });
            let Some(AdapterShape::Lora { r, .. }) = adapter else { continue };
            let [r, out, inp] = [r, module.shape[0], module.shape[1]].map(|size| size as u64);
            let magnitudes = u64::from(lora.use_dora) * out;
            let parameters = r * (out + inp) + magnitudes + u64::from(lora.lora_bias) * out;
            // Each magnitude has four further numbers, as in the text model.
            own.bytes += F32 * (parameters + 4 * magnitudes);
            if parts.has(graph.part_of(id)) {
                own.trained += parameters;
                own.sides += out + inp + 2 * r;
            }
        }
        own
    }
}
