//! Layout of an adapter on a model: adapted modules, their sizes, and fully trained modules.

use super::copies::copying_key;
use super::kinds::{is_savable, kind_of};
use super::remarks::is_known_layer;
use super::resolve::all_linear;
use super::targets::ends_with;
use super::{AdapterConfig, AdapterShape, AdapterTargets, ModuleKind, TargetError};
use crate::ModelSpec;
use crate::model_spec::{EMBEDDING_MODULE, ModuleRole, ModuleSpec};
use crate::recipe::TargetModules;

/// Module with an adapter.
#[derive(Clone, Debug, PartialEq)]
pub struct AdaptedModule {
    /// Name in the model, such as `model.layers.0.self_attn.q_proj`.
    pub name: String,
    /// Kind of the module.
    pub kind: ModuleKind,
    /// Width of the output.
    pub out_features: usize,
    /// Width of the input; for an embedding, the vocabulary size.
    pub in_features: usize,
    /// Number of matrices of this size, each with its own adapter: the experts, or 1.
    pub experts: usize,
    /// Shape of the adapter.
    pub shape: AdapterShape,
}

/// Layout of an adapter on one model.
#[derive(Clone, Debug, PartialEq)]
pub struct AdapterLayout {
    /// Adapted modules in the model's order: embedding, blocks, head.
    pub modules: Vec<AdaptedModule>,
    /// Number of trainable parameters.
    pub parameters: u64,
    /// Number of trainable parameters that are copies of base weights: fully trained modules and
    /// biases.
    pub copied: u64,
    /// Number of activation elements per token that are kept for the backward pass.
    pub saved_per_token: u64,
}

impl AdapterConfig {
    /// Checks that every module name in this configuration exists in `model` or is a linear layer
    /// of another family. PEFT ignores unknown names.
    ///
    /// # Errors
    /// [`TargetError`] with the first unknown name.
    pub fn names_fit(&self, model: &ModelSpec) -> Result<(), TargetError> {
        let (config, modules) = (self.resolved(model)?, &model.live_graph().modules);
        AdapterTargets::of(&config)?;
        let shown = |name: &str| name.escape_debug().to_string();
        if let Some(name) = config.absent_targets(model).iter().find(|it| !is_known_layer(it)) {
            let expected = config.known_modules(model);
            return Err(TargetError::new("target_modules", shown(name), expected));
        }
        let weights = modules.iter().filter(|it| it.is_adaptable_parameter());
        let weights: Vec<_> = weights.map(|it| config.spelling.spell(&it.weight_name())).collect();
        let mut parameters = config.target_parameters.iter().flatten();
        match parameters.find(|name| !weights.iter().any(|it| ends_with(it, name))) {
            None => Ok(()),
            Some(name) => {
                Err(TargetError::new("target_parameters", shown(name), known_parameters(model)))
            }
        }
    }

    /// Computes the layout of this configuration on `model`.
    ///
    /// # Errors
    /// [`TargetError`] with the key if no module is selected, or if a module does not support this
    /// adapter.
    pub fn layout(&self, model: &ModelSpec) -> Result<AdapterLayout, TargetError> {
        self.resolved(model)?.resolved_layout(model)
    }

    fn resolved_layout(&self, model: &ModelSpec) -> Result<AdapterLayout, TargetError> {
        let targets = AdapterTargets::of(self)?;
        let saved = self.saved_module_parameters(model)?;
        let (mut parameters, mut saved_per_token) = (saved, 0);
        let mut modules = Vec::new();
        for spec in &model.live_graph().modules {
            let Some(module) = self.adapted(model, &targets, spec)? else { continue };
            let (out, inp) = (module.out_features, module.in_features);
            let (own, kept) = match module.shape {
                AdapterShape::Lora { r, .. } => {
                    let magnitudes = if self.use_dora { out } else { 0 };
                    let bias = if self.lora_bias { out } else { 0 };
                    (r * (out + inp) + magnitudes + bias, r + magnitudes)
                }
                AdapterShape::Scale { feedforward: true } => (inp, 0),
                AdapterShape::Scale { feedforward: false } => (out, out),
            };
            parameters += (module.experts * own) as u64;
            let rows = match (spec.role, &model.features.experts) {
                (ModuleRole::Embedding, _) => 0,
                (ModuleRole::Experts(_), Some(experts)) => experts.chosen,
                _ => 1,
            };
            saved_per_token += (rows * kept) as u64;
            modules.push(module);
        }
        if modules.is_empty() && saved == 0 {
            return Err(self.nothing_selected(model));
        }
        let biases = self.biases(model, &modules)?;
        Ok(AdapterLayout {
            modules,
            parameters: parameters + biases,
            copied: saved + biases,
            saved_per_token,
        })
    }

    /// Returns the error for a configuration without modules. It names the key that removed the last.
    fn nothing_selected(&self, model: &ModelSpec) -> TargetError {
        let shown = |modules: &TargetModules| match modules {
            TargetModules::Word(word) => word.clone(),
            TargetModules::Names(names) => names.join(", "),
        };
        let selects = |config: Self| config.resolved_layout(model).is_ok();
        if let Some(blocks) = &self.layers_to_transform
            && selects(Self { layers_to_transform: None, ..self.clone() })
        {
            let last = model.num_hidden_layers - 1;
            let expected = format!("blocks from 0 to {last} that have a layer to adapt");
            return TargetError::new(
                "layers_to_transform",
                format!("{:?}", blocks.to_vec()),
                expected,
            );
        }
        if let Some(excluded) = &self.exclude_modules
            && selects(Self { exclude_modules: None, ..self.clone() })
        {
            let expected = "only some of `target_modules`, so that others are left";
            return TargetError::new("exclude_modules", shown(excluded), expected);
        }
        let expected =
            format!("{}, so that at least one gets an adapter", self.known_modules(model));
        TargetError::new("target_modules", shown(&self.target_modules), expected)
    }

    /// Returns `module` with its adapter, if it gets one.
    fn adapted(
        &self,
        model: &ModelSpec,
        targets: &AdapterTargets,
        module: &ModuleSpec,
    ) -> Result<Option<AdaptedModule>, TargetError> {
        let kind = kind_of(module);
        let as_module = kind.map(|kind| targets.shape(&module.name, kind)).transpose()?.flatten();
        let as_parameter = if module.is_adaptable_parameter() {
            targets.parameter_shape(&module.weight_name())?
        } else {
            None
        };
        if as_module.is_some() && as_parameter.is_some() {
            let found = format!("a match of `{}`", self.spelling.spell(&module.weight_name()));
            return Err(TargetError::new(
                "target_parameters",
                found,
                "no weight of `target_modules`",
            ));
        }
        let Some(shape) = as_module.or(as_parameter) else { return Ok(None) };
        let experts = if let ModuleRole::Experts(count) = module.role { count } else { 1 };
        let (kind, rows, columns) =
            (kind.unwrap_or(ModuleKind::Linear), module.shape[0] / experts, module.shape[1]);
        let (out_features, in_features) =
            if kind == ModuleKind::Embedding { (columns, rows) } else { (rows, columns) };
        let adapted = AdaptedModule {
            name: module.name.clone(),
            kind,
            out_features,
            in_features,
            experts,
            shape,
        };
        self.supports(model, &adapted, as_parameter.is_some())?;
        Ok(Some(adapted))
    }

    /// Returns the number of parameters of fully trained modules.
    fn saved_module_parameters(&self, model: &ModelSpec) -> Result<u64, TargetError> {
        let all = &model.live_graph().modules;
        // PEFT would also save the bias of the choice, where the router has it.
        let has_parts = |it: &ModuleSpec| {
            it.role == ModuleRole::Router
                && all.iter().any(|part| part.name.starts_with(&format!("{}.", it.name)))
        };
        let modules: Vec<_> = all.iter().filter(|it| is_savable(it) && !has_parts(it)).collect();
        for name in self.modules_to_save.iter().flatten() {
            if !modules.iter().any(|it| self.spelling.spell(&it.name).ends_with(name.as_str())) {
                return Err(TargetError::new(
                    "modules_to_save",
                    name.escape_debug().to_string(),
                    format!(
                        "modules of the model, such as {}, lm_head or norm",
                        self.embedding_leaf()
                    ),
                ));
            }
        }
        Ok(modules
            .into_iter()
            .filter(|it| self.saves_module(&it.name))
            .map(ModuleSpec::parameters)
            .sum())
    }

    /// Returns the number of parameters of trainable biases. Those of experts have other names, so PEFT
    /// never trains them.
    fn biases(&self, model: &ModelSpec, adapted: &[AdaptedModule]) -> Result<u64, TargetError> {
        let is_trainable = |module: &ModuleSpec| {
            let is_adapted = |name: &str| adapted.iter().any(|other| other.name == name);
            copying_key(self, &format!("{}.bias", module.name), is_adapted) == Some("bias")
        };
        let mut sum = 0;
        for module in model.live_graph().modules.iter().filter(|it| it.bias && is_trainable(it)) {
            match module.role {
                ModuleRole::Experts(_) => {}
                ModuleRole::Convolution => {
                    let name = self.spelling.spell(&module.name);
                    let expected = format!(
                        "none or lora_only, because the bias of the convolution `{name}` cannot be adapted"
                    );
                    return Err(TargetError::new("bias", "all", expected));
                }
                _ => sum += module.shape[0] as u64,
            }
        }
        Ok(sum)
    }

    /// Returns the last part of the embedding's name.
    pub(super) fn embedding_leaf(&self) -> String {
        self.spelling.spell(EMBEDDING_MODULE).rsplit('.').next().unwrap_or_default().to_owned()
    }

    fn known_modules(&self, model: &ModelSpec) -> String {
        let (linears, embedding) =
            (all_linear(model, self.peft_type).join(", "), self.embedding_leaf());
        let mut known = format!("names of modules ({linears}, {embedding}, lm_head)");
        if self.spelling.is_multimodal() {
            known += &format!(" in `{}`", self.spelling.spell("model"));
        }
        if model.features.experts.is_some() {
            known += " beside the experts and routers of `target_parameters`";
        }
        known
    }
}

fn known_parameters(model: &ModelSpec) -> String {
    let mut names = Vec::new();
    for module in
        model.modules().iter().filter(|it| it.is_adaptable_parameter() && kind_of(it).is_none())
    {
        let name = module.weight_name().splitn(4, '.').last().unwrap_or_default().to_owned();
        if !names.contains(&name) {
            names.push(name);
        }
    }
    if names.is_empty() {
        return "it to be left out for a model without experts; use `target_modules`".into();
    }
    format!("names of parameters ({})", names.join(", "))
}

impl ModuleSpec {
    /// Returns whether `target_parameters` can select its weight.
    fn is_adaptable_parameter(&self) -> bool {
        matches!(self.role, ModuleRole::Linear | ModuleRole::Router | ModuleRole::Experts(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recipe::LoraBias;
    use crate::recipe::PeftType;

    fn model() -> ModelSpec {
        let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,"num_hidden_layers":2,
            "num_attention_heads":4,"num_key_value_heads":2,"vocab_size":512,"max_position_embeddings":512,
            "rms_norm_eps":1e-5,"attention_bias":true}"#;
        ModelSpec::from_hf_config(config).unwrap()
    }

    fn names(names: &[&str]) -> TargetModules {
        TargetModules::Names(names.iter().map(|name| (*name).to_owned()).collect())
    }

    fn lora(targets: &[&str]) -> AdapterConfig {
        AdapterConfig { target_modules: names(targets), r: 4, ..AdapterConfig::default() }
    }

    #[test]
    fn ranks_and_alphas_follow_their_patterns() {
        let config = AdapterConfig {
            rank_pattern: [("down_proj".to_owned(), 16), (r"layers\.1\..*q_proj".to_owned(), 2)]
                .into(),
            alpha_pattern: [("layers.1.self_attn.q_proj".to_owned(), 3.0)].into(),
            ..lora(&["q_proj", "down_proj"])
        };
        let layout = config.layout(&model()).unwrap();
        let shapes: Vec<AdapterShape> = layout.modules.iter().map(|m| m.shape).collect();
        let shape = |r, scaling| AdapterShape::Lora { r, scaling };
        assert_eq!(shapes, [shape(4, 2.0), shape(16, 0.5), shape(2, 1.5), shape(16, 0.5)]);
        assert_eq!(layout.parameters, 4 * 128 + 16 * 224 + 2 * 128 + 16 * 224);
    }

    #[test]
    fn the_first_pattern_that_matches_counts() {
        let full = "model.layers.0.self_attn.q_proj".to_owned();
        let ranks = |patterns: [(String, usize); 2]| -> Vec<AdapterShape> {
            let config = AdapterConfig { rank_pattern: patterns.into(), ..lora(&["q_proj"]) };
            config.layout(&model()).unwrap().modules.iter().map(|m| m.shape).collect()
        };
        let shape = |r| AdapterShape::Lora { r, scaling: 8.0 / r as f64 };
        let any = "q_proj".to_owned();
        assert_eq!(ranks([(full.clone(), 16), (any.clone(), 2)]), [shape(16), shape(2)]);
        assert_eq!(ranks([(any, 2), (full, 16)]), [shape(2), shape(2)]);
    }

    #[test]
    fn all_trainable_parameters_are_counted() {
        let count = |config: AdapterConfig| {
            let layout = config.layout(&model()).unwrap();
            (layout.parameters, layout.copied, layout.saved_per_token)
        };
        let plain = lora(&["q_proj", "v_proj"]);
        // q is 64 wide, v 32; two blocks.
        let pairs = 2 * 4 * (128 + 96);
        assert_eq!(count(plain.clone()), (pairs, 0, 16));
        let dora = AdapterConfig { use_dora: true, ..plain.clone() };
        assert_eq!(count(dora), (pairs + 192, 0, 16 + 192));
        let biases = AdapterConfig { bias: LoraBias::LoraOnly, ..plain.clone() };
        assert_eq!(count(biases), (pairs + 192, 192, 16));
        let all = AdapterConfig { bias: LoraBias::All, ..plain.clone() };
        assert_eq!(count(all).1, 2 * (64 + 32 + 32 + 64));
        let modules_to_save =
            Some(vec!["lm_head".into(), "embed_tokens".into(), "model.norm".into()]);
        let saved = AdapterConfig { modules_to_save, ..plain };
        let whole = 2 * 512 * 64 + 64;
        assert_eq!(count(saved), (pairs + whole, whole, 16));
        assert_eq!(count(lora(&["embed_tokens"])), (4 * (512 + 64), 0, 0));
        let ia3 = AdapterConfig {
            peft_type: PeftType::Ia3,
            feedforward_modules: Some(names(&["down_proj"])),
            ..lora(&["k_proj", "v_proj", "down_proj"])
        };
        assert_eq!(count(ia3), (2 * (32 + 32 + 160), 0, 2 * 64));
    }

    #[test]
    fn names_no_module_has_are_refused() {
        let refused = |config: AdapterConfig| config.layout(&model()).unwrap_err().to_string();
        let mixed = lora(&["q_proj", "c_attn"]);
        assert_eq!(mixed.layout(&model()).unwrap().modules.len(), 2);
        let unknown = mixed.names_fit(&model()).unwrap_err().to_string();
        assert!(
            unknown.contains("`target_modules` is c_attn") && unknown.contains("q_proj"),
            "{unknown}"
        );
        let word = TargetModules::Word("h.*".into());
        assert!(refused(AdapterConfig { target_modules: word, ..lora(&[]) }).contains("is h.*"));
        let modules_to_save = Some(vec!["score".to_owned()]);
        let message = refused(AdapterConfig { modules_to_save, ..lora(&["q_proj"]) });
        assert!(message.contains("`modules_to_save` is score"), "{message}");
        let pattern =
            AdapterConfig { rank_pattern: [("(".to_owned(), 1)].into(), ..lora(&["q_proj"]) };
        assert!(refused(pattern).contains("`rank_pattern` is `(`"));
        let ia3 = AdapterConfig { peft_type: PeftType::Ia3, ..lora(&["embed_tokens"]) };
        assert!(refused(ia3).contains("expected linear layers"));
        let dora = AdapterConfig { use_dora: true, ..lora(&["embed_tokens"]) };
        assert!(refused(dora).contains("`use_dora` is true"));
    }
}
