//! The configuration that is saved with an adapter. PEFT knows more modules than Fleetune adapts, and must
//! create adapters for none of them.

use super::kinds::kind_of;
use super::spelling::PASSED_OVER;
use super::{AdapterConfig, AdapterTargets, ModuleKind, TargetError};
use crate::ModelSpec;
use crate::recipe::TargetModules;

/// Returns an expression for all modules in the parts [`PASSED_OVER`].
pub(super) fn passed_over_pattern() -> String {
    format!(r"(?:.*\.)?(?:{})(?:\..*)?", PASSED_OVER.join("|"))
}

impl AdapterConfig {
    /// Returns the configuration with which PEFT adapts exactly the modules of [`Self::layout`].
    ///
    /// # Errors
    /// As [`Self::resolved`].
    pub fn for_peft(&self, model: &ModelSpec) -> Result<Self, TargetError> {
        let mut config = self.resolved(model)?;
        if let Some(names) = config.names_for_wide_expression(model)? {
            config.target_modules = TargetModules::Names(names);
        }
        if config.spelling.is_multimodal() || model.features.attention.indexer.is_some() {
            config.exclude_passed_over();
        }
        Ok(config)
    }

    /// Adds vision and audio towers and Qwen4's indexer to `exclude_modules`, unless they are there.
    pub fn exclude_passed_over(&mut self) {
        let own = match &self.exclude_modules {
            Some(TargetModules::Word(word)) if word.contains(&passed_over_pattern()) => return,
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
