//! The configuration that is saved with an adapter. PEFT knows more modules than Fleetune adapts, and must
//! create adapters for none of them.

use super::kinds::{is_savable, kind_of};
use super::remarks::is_known_layer;
use super::spelling::passed_over;
use super::targets::ends_with;
use super::{AdapterConfig, AdapterTargets, ModuleKind, TargetError};
use crate::ModelSpec;
use crate::recipe::{PeftType, TargetModules};

/// Returns an expression for all modules in the parts [`passed_over`].
fn passed_over_pattern() -> String {
    format!(r"(?:.*\.)?(?:{})(?:\..*)?", Vec::from_iter(passed_over()).join("|"))
}

/// Returns whether `expression` has the [`passed_over_pattern`] of any release. All begin alike.
pub(super) fn has_passed_over_pattern(expression: &str) -> bool {
    expression.contains(r"(?:.*\.)?(?:audio_tower|") && expression.contains("|indexer")
}

impl AdapterConfig {
    /// Returns the configuration with which PEFT adapts exactly the modules of [`Self::layout`].
    ///
    /// # Errors
    /// As [`Self::resolved`].
    pub fn for_peft(&self, model: &ModelSpec) -> Result<Self, TargetError> {
        let mut config = self.resolved(model)?;
        config.spell_out_saved_modules(model, |_| true);
        // PEFT takes some names of other families for experts.
        let absent = config.absent_targets(model).into_iter().filter(|it| is_known_layer(it));
        let absent: Vec<_> = absent.map(str::to_owned).collect();
        if let (PeftType::Lora, TargetModules::Names(names)) =
            (self.peft_type, &mut config.target_modules)
            && names.len() > absent.len()
        {
            names.retain(|name| !absent.contains(name));
        }
        if let Some(names) = config.names_for_wide_expression(model)? {
            config.target_modules = TargetModules::Names(names);
        }
        if config.spelling.is_multimodal() || model.features.attention.indexer.is_some() {
            config.exclude_passed_over();
        }
        Ok(config)
    }

    /// Replaces an entry of `modules_to_save` by full names if it also matches a part of a word, as
    /// `norm` does in `input_layernorm`. Versions of PEFT differ in such modules, so `is_saved` decides.
    pub fn spell_out_saved_modules(&mut self, model: &ModelSpec, is_saved: impl Fn(&str) -> bool) {
        let Some(entries) = &mut self.modules_to_save else { return };
        let graph = model.live_graph();
        let spell_out = |entry: String| {
            let savable = graph.modules.iter().filter(|it| is_savable(it));
            let names = savable.map(|it| (&it.name, self.spelling.spell(&it.name)));
            let mut found: Vec<_> = names.filter(|(_, name)| name.ends_with(&entry)).collect();
            let is_exact = found.iter().all(|(_, name)| ends_with(name, &entry));
            found.retain(|(module, name)| ends_with(name, &entry) || is_saved(module));
            if is_exact || found.is_empty() {
                return vec![entry];
            }
            found.into_iter().map(|(_, name)| name).collect()
        };
        *entries = entries.drain(..).flat_map(spell_out).collect();
    }

    /// Returns the class of transformers that has the names of this adapter, if `AutoModelForCausalLM`
    /// gives another or none.
    #[must_use]
    pub fn base_class(&self, model: &ModelSpec) -> Option<&'static str> {
        let generates = self.task_type.as_deref().is_none_or(|task| task == "CAUSAL_LM");
        let wrapper = model.features.wrapper.as_deref();
        match wrapper.filter(|_| generates && self.spelling.is_multimodal())? {
            "idefics3" => Some("Idefics3ForConditionalGeneration"),
            "smolvlm" => Some("SmolVLMForConditionalGeneration"),
            "qwen2_5_vl" => Some("Qwen2_5_VLForConditionalGeneration"),
            "qwen3_vl" => Some("Qwen3VLForConditionalGeneration"),
            "qwen3_vl_moe" => Some("Qwen3VLMoeForConditionalGeneration"),
            "apertus1p5" => Some("Apertus1p5ForConditionalGeneration"),
            "lfm2_vl" => Some("Lfm2VlForConditionalGeneration"),
            "lfm3_vl" => Some("Lfm3VlForConditionalGeneration"),
            "muse_glimmer" => Some("MuseGlimmerForConditionalGeneration"),
            "mistral3" => Some("Mistral3ForConditionalGeneration"),
            "qwen3_5" => Some("Qwen3_5ForConditionalGeneration"),
            "qwen3_5_moe" => Some("Qwen3_5MoeForConditionalGeneration"),
            "qwen4" => Some("Qwen4ForConditionalGeneration"),
            "qwen4_moe" => Some("Qwen4MoeForConditionalGeneration"),
            _ => None,
        }
    }

    /// Selects exactly the modules with these full names.
    pub fn select_only(&mut self, modules: Vec<String>) {
        if let Some(TargetModules::Names(names)) = &mut self.feedforward_modules {
            // PEFT requires them among the targets.
            let is_named = |module: &&String| names.iter().any(|name| ends_with(module, name));
            *names = modules.iter().filter(is_named).cloned().collect();
        }
        self.target_modules = TargetModules::Names(modules);
        (self.exclude_modules, self.layers_to_transform, self.layers_pattern) = (None, None, None);
    }

    /// Returns whether `exclude_modules` has what [`Self::exclude_passed_over`] adds.
    pub(super) fn excludes_passed_over(&self) -> bool {
        matches!(&self.exclude_modules, Some(TargetModules::Word(it)) if has_passed_over_pattern(it))
    }

    /// Adds vision and audio towers and Qwen4's indexer to `exclude_modules`, unless they are there.
    pub fn exclude_passed_over(&mut self) {
        let own = match &self.exclude_modules {
            _ if self.excludes_passed_over() => return,
            Some(TargetModules::Word(word)) => format!("(?:{word})|"),
            Some(TargetModules::Names(names)) if !names.is_empty() => {
                let names: Vec<_> = names.iter().map(|name| regex::escape(name)).collect();
                format!(r"(?:.*\.)?(?:{})|", names.join("|"))
            }
            _ => String::new(),
        };
        self.exclude_modules = Some(TargetModules::Word(own + &passed_over_pattern()));
    }

    /// Returns the full names of the selected modules, if `target_modules` is an expression that also
    /// matches a norm, a convolution or a whole layer. PEFT would adapt those, or fail.
    fn names_for_wide_expression(
        &self,
        model: &ModelSpec,
    ) -> Result<Option<Vec<String>>, TargetError> {
        let is_expression = matches!(&self.target_modules, TargetModules::Word(it) if !it.eq_ignore_ascii_case("all-linear"));
        // Names of `feedforward_modules` would have to be among the full names.
        if !is_expression || matches!(self.feedforward_modules, Some(TargetModules::Names(_))) {
            return Ok(None);
        }
        let (targets, mut names, mut is_wide) = (AdapterTargets::of(self)?, Vec::new(), false);
        for module in model.modules() {
            let weight = module.weight_name();
            for path in weight.match_indices('.').map(|(end, _)| &weight[..end]) {
                match kind_of(&module).filter(|_| path == module.name) {
                    Some(kind) if targets.matches(path, kind)? => {
                        names.push(self.spelling.spell(path));
                    }
                    Some(_) => {}
                    None => is_wide = is_wide || targets.matches(path, ModuleKind::Linear)?,
                }
            }
        }
        Ok((is_wide && !names.is_empty()).then_some(names))
    }
}
