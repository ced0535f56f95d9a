//! Names in a configuration that match nothing in a model, and so have no effect.
//!
//! They are reported and not refused, as in PEFT, because one configuration can serve several
//! models. [`AdapterConfig::names_fit`] refuses misspelled `target_modules`.

use std::fmt;

use super::kinds::kind_of;
use super::saved::has_passed_over_pattern;
use super::targets::last_parts;
use super::{AdapterConfig, AdapterTargets, ModuleKind, Pattern, TargetError};
use crate::ModelSpec;
use crate::recipe::TargetModules;

/// A name, pattern or number without effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmatchedName {
    /// Key that contains it.
    pub key: &'static str,
    /// The name as it was written.
    pub name: String,
    /// What it was compared with, such as "adapted module".
    pub among: &'static str,
    /// A name that exists.
    pub example: String,
}

impl fmt::Display for UnmatchedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, name, among, example } = self;
        write!(
            f,
            "`{name}` in `{key}` matches no {among} (such as {example}), so it has no effect; \
             correct it or leave it out"
        )
    }
}

impl AdapterConfig {
    /// Returns the entries of `exclude_modules`, `feedforward_modules`, `rank_pattern`,
    /// `alpha_pattern` and `layers_to_transform` that match nothing in `model`.
    ///
    /// # Errors
    /// As [`Self::layout`].
    pub fn unmatched_names(&self, model: &ModelSpec) -> Result<Vec<UnmatchedName>, TargetError> {
        let (config, modules) = (self.resolved(model)?, model.modules());
        let spelled = |name: &str, kind| (config.spelling.spell(name), kind);
        let all: Vec<_> =
            modules.iter().filter_map(|it| Some(spelled(&it.name, kind_of(it)?))).collect();
        let (targets, mut adapted) = (AdapterTargets::of(&config)?, Vec::new());
        for module in config.layout(model)?.modules {
            // Patterns are compared with the name of a weight that `target_parameters` selects.
            let weight = format!("{}.weight", module.name);
            let name =
                if targets.parameter_shape(&weight)?.is_some() { weight } else { module.name };
            adapted.push(spelled(&name, module.kind));
        }
        let unmatched = |key, name: &str, among, modules: &[Named]| {
            let example = modules.get(modules.len() / 2).or(all.first());
            let example = example.map(|(name, _)| name.clone()).unwrap_or_default();
            UnmatchedName { key, name: name.to_owned(), among, example }
        };
        let mut found = Vec::new();
        for (key, modules) in [
            ("exclude_modules", &self.exclude_modules),
            ("feedforward_modules", &self.feedforward_modules),
        ] {
            for (name, alone) in modules.iter().flat_map(entries) {
                let pattern = Pattern::new(key, &alone)?;
                let names_towers = has_passed_over_pattern(name);
                if !names_towers && !any(&all, |(module, kind)| pattern.matches(module, *kind))? {
                    found.push(unmatched(key, name, "module of the model", &all));
                }
            }
        }
        let ranks = self.rank_pattern.keys().map(|name| ("rank_pattern", name));
        let alphas = self.alpha_pattern.keys().map(|name| ("alpha_pattern", name));
        for (key, name) in ranks.chain(alphas) {
            let pattern = last_parts(key, name)?;
            if !any(&adapted, |(module, _)| pattern.is_match(module))? {
                found.push(unmatched(key, name, "adapted module", &adapted));
            }
        }
        let blocks = self.layers_to_transform.iter().flat_map(|layers| layers.to_vec());
        let beyond = blocks.filter(|block| *block >= model.num_hidden_layers);
        found.extend(beyond.map(|block| UnmatchedName {
            key: "layers_to_transform",
            name: block.to_string(),
            among: "block of the model",
            example: format!("0 to {}", model.num_hidden_layers.saturating_sub(1)),
        }));
        Ok(found)
    }
}

/// Returns each entry of a selection, with the selection that has only this entry.
fn entries(modules: &TargetModules) -> Vec<(&String, TargetModules)> {
    match modules {
        TargetModules::Word(word) => vec![(word, modules.clone())],
        TargetModules::Names(names) => {
            names.iter().map(|name| (name, TargetModules::Names(vec![name.clone()]))).collect()
        }
    }
}

/// Spelled name of a module, and its kind.
type Named = (String, ModuleKind);

fn any(
    modules: &[Named],
    matches: impl Fn(&Named) -> Result<bool, TargetError>,
) -> Result<bool, TargetError> {
    modules.iter().map(matches).find(|found| *found != Ok(false)).unwrap_or(Ok(false))
}
