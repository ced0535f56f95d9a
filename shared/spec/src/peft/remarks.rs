//! Remarks on a new adapter that is valid, but may not be what its recipe meant.

use super::kinds::kind_of;
use super::resolve::is_bypassed;
use super::targets::ends_with;
use super::{AdapterConfig, TargetError};
use crate::model_spec::gpt_form::GptForm;
use crate::model_spec::{ModuleRole, ModuleSpec};
use crate::recipe::{PeftType, TargetModules};
use crate::{ModelSpec, Notice};

/// Linear layers in the attention, MLPs and recurrent layers of families with RMSNorm. One list of
/// `target_modules` often serves several families, so these names are no misspellings.
const KNOWN_LAYERS: &str = "q_proj k_proj v_proj o_proj g_proj qkv_proj gate_proj up_proj gate_up_proj \
    down_proj w1 w2 w3 input_linear output_linear in_proj in_proj_qkv in_proj_z in_proj_a in_proj_b out_proj";

/// Returns whether one of those families has a linear layer of this name.
pub(super) fn is_known_layer(name: &str) -> bool {
    let parents = ["self_attn.", "mlp.", "shared_mlp."];
    let leaf = parents.iter().find_map(|parent| name.strip_prefix(parent)).unwrap_or(name);
    KNOWN_LAYERS.split(' ').any(|known| known == leaf)
}

impl AdapterConfig {
    /// Returns the names in the resolved `target_modules` that select no module of `model`.
    pub(crate) fn absent_targets(&self, model: &ModelSpec) -> Vec<&str> {
        let TargetModules::Names(names) = &self.target_modules else { return Vec::new() };
        let graph = model.live_graph();
        let modules = graph.modules.iter().filter(|it| kind_of(it).is_some());
        let present: Vec<_> = modules.map(|it| self.spelling.spell(&it.name)).collect();
        let is_absent = |name: &&str| !present.iter().any(|module| ends_with(module, name));
        names.iter().map(String::as_str).filter(is_absent).collect()
    }

    /// Returns what to know before training this adapter on `model`: layers that its names miss, and
    /// layers that make it large or keep it from an export. Each remark has the way out.
    ///
    /// # Errors
    /// As [`Self::layout`].
    pub fn notices(&self, model: &ModelSpec) -> Result<Vec<Notice>, TargetError> {
        let config = self.resolved(model)?;
        let (layout, mut remarks) = (config.layout(model)?, Vec::new());
        let (absent, modules) = (config.absent_targets(model), model.modules());
        if !absent.is_empty() {
            remarks.push(Notice::warning(format!(
                "`target_modules` has {}, but this model has no such linear layers; the other names apply",
                absent.join(", ")
            )));
        }
        if self.peft_type != PeftType::Lora {
            return Ok(remarks);
        }
        let missed = config.missed_layers(model, &modules, !absent.is_empty());
        if !missed.is_empty() {
            remarks.push(Notice::warning(format!(
                "these layers get no adapter: {missed}; to adapt them, add them to `target_modules` or \
                 set it to `all-linear`"
            )));
        }
        let experts = paths(modules.iter().filter(|it| matches!(it.role, ModuleRole::Experts(_))));
        let adapts_experts = layout.modules.iter().any(|it| it.experts > 1);
        if !adapts_experts && !experts.is_empty() && !absent.is_empty() {
            remarks.push(Notice::warning(format!(
                "the experts get no adapter; to adapt them, set `target_parameters: [{experts}]`"
            )));
        }
        if adapts_experts && self.target_parameters.is_none() {
            remarks.push(Notice::note(
                "every expert gets its own LoRA matrices, as in PEFT; `target_modules: [q_proj, \
                 k_proj, v_proj, o_proj]` needs less memory, and allows `lora_dropout`, DoRA, \
                 PiSSA and OLoRA",
            ));
        }
        if layout.modules.iter().any(|it| ends_with(&it.name, "per_layer_model_projection")) {
            remarks.push(Notice::note(
                "this adapter must be merged before an export to GGUF; to export it alone, train with \
                 `exclude_modules: [per_layer_model_projection]`",
            ));
        }
        Ok(remarks)
    }

    /// Lists the linear layers that a list of names leaves out: all of them if the list `is_foreign`,
    /// and otherwise the recurrent ones, if it has none of those.
    fn missed_layers(&self, model: &ModelSpec, modules: &[ModuleSpec], is_foreign: bool) -> String {
        let TargetModules::Names(names) = &self.target_modules else { return String::new() };
        let is_named = |module: &&ModuleSpec| {
            names.iter().any(|name| ends_with(&self.spelling.spell(&module.name), name))
        };
        // In a family with LayerNorm, every linear layer is part of attention or the MLP.
        let counts_all = GptForm::of(model).is_some();
        let linears = modules.iter().filter(|it| {
            it.role == ModuleRole::Linear
                && (counts_all || is_known_layer(it.leaf))
                && !is_bypassed(model, it.leaf)
        });
        if is_foreign {
            return paths(linears.filter(|it| !is_named(it)));
        }
        let inputs = modules.iter().filter(|it| it.leaf.starts_with("in_proj"));
        let parents: Vec<_> = inputs.filter_map(|it| it.name.strip_suffix(it.leaf)).collect();
        let recurrent = linears.filter(|it| parents.iter().any(|path| it.name.starts_with(path)));
        if names.is_empty() || recurrent.clone().any(|it| is_named(&it)) {
            return String::new();
        }
        paths(recurrent)
    }
}

/// Lists the different paths of `modules` within their blocks.
fn paths<'a>(modules: impl Iterator<Item = &'a ModuleSpec>) -> String {
    let paths = modules.filter_map(|it| it.name.splitn(4, '.').last());
    Vec::from_iter(paths.collect::<indexmap::IndexSet<_>>()).join(", ")
}
