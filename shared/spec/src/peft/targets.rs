//! Selection of the modules that get an adapter, with the rules of PEFT
//! (`check_target_module_exists`).

use indexmap::IndexMap;

use super::{AdapterConfig, Spelling};
use crate::expression::{Expression, TargetError};
use crate::recipe::{PeftType, TargetModules};

/// Set of modules, as in PEFT.
#[derive(Clone, Debug)]
pub enum Pattern {
    /// All linear layers except the head.
    AllLinear,
    /// Full names, or the last parts of names.
    Names(Vec<String>),
    /// Regular expression that matches full names.
    Regex(Expression),
}

impl Pattern {
    /// Reads the value of `key`.
    ///
    /// # Errors
    /// [`TargetError`] for an empty list, and as [`Expression::new`].
    pub fn new(key: &'static str, modules: &TargetModules) -> Result<Self, TargetError> {
        match modules {
            TargetModules::Word(word) if word.eq_ignore_ascii_case("all-linear") => {
                Ok(Self::AllLinear)
            }
            TargetModules::Word(word) => Ok(Self::Regex(Expression::full_match(key, word)?)),
            TargetModules::Names(names) if names.is_empty() => Err(TargetError::new(
                key,
                "an empty list",
                "names of modules, a regular expression or `all-linear`",
            )),
            TargetModules::Names(names) => Ok(Self::Names(names.clone())),
        }
    }

    /// Returns whether `module`, such as `model.layers.0.self_attn.q_proj`, is in the set.
    ///
    /// # Errors
    /// As [`Expression::is_match`].
    pub fn matches(&self, module: &str, kind: ModuleKind) -> Result<bool, TargetError> {
        match self {
            Self::AllLinear => Ok(kind == ModuleKind::Linear),
            Self::Names(names) => Ok(names.iter().any(|name| ends_with(module, name))),
            Self::Regex(expression) => expression.is_match(module),
        }
    }
}

/// Returns whether `name` is `module` or its last parts.
pub(super) fn ends_with(module: &str, name: &str) -> bool {
    module.strip_suffix(name).is_some_and(|head| head.is_empty() || head.ends_with('.'))
}

/// Modules selected by a configuration, and the shapes of their adapters. Its methods take the names of
/// the model's table, and compare the patterns with their spelling.
#[derive(Clone, Debug)]
pub struct AdapterTargets {
    spelling: Spelling,
    include: Pattern,
    /// Entries of `target_parameters`.
    parameters: Vec<String>,
    exclude: Option<Pattern>,
    /// Names of fully trained modules, which get no adapter.
    saved: Vec<String>,
    /// Selected blocks, and expressions that find the block number in a module's name.
    layers: Option<(Vec<usize>, Vec<Expression>)>,
    beside: AdaptedPattern,
}

#[derive(Clone, Debug)]
enum AdaptedPattern {
    Lora { r: usize, alpha: f64, root: bool, ranks: Patterns<usize>, alphas: Patterns<f64> },
    Scale { feedforward: Option<Pattern> },
}

/// Patterns in the order of the configuration. The first match counts.
type Patterns<T> = Vec<(Expression, T)>;

impl AdapterTargets {
    /// Returns the selection of `config`.
    ///
    /// # Errors
    /// [`TargetError`] with the key.
    pub fn of(config: &AdapterConfig) -> Result<Self, TargetError> {
        let parameters = config
            .target_parameters
            .clone()
            .filter(|_| config.peft_type == PeftType::Lora)
            .unwrap_or_default();
        let include = match &config.target_modules {
            TargetModules::Names(names) if !parameters.is_empty() => Pattern::Names(names.clone()),
            modules => Pattern::new("target_modules", modules)?,
        };
        let exclude = match &config.exclude_modules {
            None => None,
            Some(TargetModules::Names(names)) if names.is_empty() => None,
            Some(modules) => Some(Pattern::new("exclude_modules", modules)?),
        };
        let layers = match config.layers_to_transform.as_ref().map(|layers| layers.to_vec()) {
            None => None,
            Some(layers) if layers.is_empty() => None,
            Some(_) if matches!(include, Pattern::Regex(_)) => {
                return Err(TargetError::new(
                    "layers_to_transform",
                    "set",
                    "it to be left out where `target_modules` is a regular expression, which can name blocks itself",
                ));
            }
            Some(layers) => {
                let patterns = config.layers_pattern.iter().flat_map(|patterns| patterns.to_vec());
                let patterns: Vec<String> = patterns.filter(|p| !p.is_empty()).collect();
                let mut finders = Vec::new();
                for pattern in &patterns {
                    let text = format!(r"^(?:.*?\.)?(?:{pattern})\.(?P<index>\d+)\.");
                    finders.push(Expression::within("layers_pattern", pattern, &text)?);
                }
                if finders.is_empty() {
                    let any = r"^.*?\.[^.]*\.(?P<index>\d+)\.";
                    finders.push(Expression::new("layers_pattern", any)?);
                }
                Some((layers, finders))
            }
        };
        let saved = config.modules_to_save.clone().unwrap_or_default();
        let beside = match config.peft_type {
            PeftType::Lora => AdaptedPattern::Lora {
                r: config.r,
                alpha: config.lora_alpha,
                root: config.use_rslora,
                ranks: patterns("rank_pattern", &config.rank_pattern)?,
                alphas: patterns("alpha_pattern", &config.alpha_pattern)?,
            },
            PeftType::Ia3 => AdaptedPattern::Scale {
                feedforward: match &config.feedforward_modules {
                    None => None,
                    Some(TargetModules::Names(names)) if names.is_empty() => None,
                    Some(modules) => Some(Pattern::new("feedforward_modules", modules)?),
                },
            },
        };
        Ok(Self { spelling: config.spelling, include, parameters, exclude, saved, layers, beside })
    }

    /// Returns the shape of the adapter of `module`, if it gets one.
    ///
    /// # Errors
    /// As [`Expression::is_match`].
    pub fn shape(
        &self,
        module: &str,
        kind: ModuleKind,
    ) -> Result<Option<AdapterShape>, TargetError> {
        self.matches(module, kind)?
            .then(|| self.shape_of(&self.spelling.spell(module), kind))
            .transpose()
    }

    /// Returns the shape of the adapter of the tensor `weight`, if `target_parameters` selects it. The rank is
    /// that of one expert.
    ///
    /// # Errors
    /// As [`Expression::is_match`].
    pub fn parameter_shape(&self, weight: &str) -> Result<Option<AdapterShape>, TargetError> {
        let weight = self.spelling.spell(weight);
        let is_selected = self.parameters.iter().any(|name| ends_with(&weight, name));
        is_selected.then(|| self.shape_of(&weight, ModuleKind::Linear)).transpose()
    }

    /// Returns the shape for the spelled name `module`.
    fn shape_of(&self, module: &str, kind: ModuleKind) -> Result<AdapterShape, TargetError> {
        Ok(match &self.beside {
            AdaptedPattern::Lora { r, alpha, root, ranks, alphas } => {
                let r = by_pattern(ranks, module)?.unwrap_or(*r);
                let alpha = by_pattern(alphas, module)?.unwrap_or(*alpha);
                let divisor = if *root { (r as f64).sqrt() } else { r as f64 };
                AdapterShape::Lora { r, scaling: alpha / divisor }
            }
            AdaptedPattern::Scale { feedforward } => {
                let feedforward = feedforward.as_ref().map(|set| set.matches(module, kind));
                AdapterShape::Scale { feedforward: feedforward.transpose()?.unwrap_or(false) }
            }
        })
    }

    /// Returns whether `module` gets an adapter.
    ///
    /// # Errors
    /// As [`Expression::is_match`].
    pub fn matches(&self, module: &str, kind: ModuleKind) -> Result<bool, TargetError> {
        let module = self.spelling.spell(module);
        let module = module.as_str();
        if self.saved.iter().any(|name| has_part(module, name)) {
            return Ok(false);
        }
        if let Some(exclude) = &self.exclude
            && exclude.matches(module, kind)?
        {
            return Ok(false);
        }
        if !self.include.matches(module, kind)? {
            return Ok(false);
        }
        match (&self.layers, &self.include) {
            (None, _) => Ok(true),
            // A module given by its full name is selected in any block.
            (_, Pattern::Names(names)) if names.iter().any(|name| name == module) => Ok(true),
            (Some((layers, finders)), _) => {
                for finder in finders {
                    if let Some(index) = finder.capture("index", module)? {
                        return Ok(index.parse().is_ok_and(|index| layers.contains(&index)));
                    }
                }
                Ok(false)
            }
        }
    }
}

/// Returns whether `module` contains the dotted `name`, whole parts only.
fn has_part(module: &str, name: &str) -> bool {
    format!(".{module}.").contains(&format!(".{name}."))
}

fn patterns<T: Copy>(
    key: &'static str,
    patterns: &IndexMap<String, T>,
) -> Result<Patterns<T>, TargetError> {
    let compile = |(pattern, value): (&String, &T)| Ok((last_parts(key, pattern)?, *value));
    patterns.iter().map(compile).collect()
}

/// Compiles a pattern of `key` that matches the last parts of a name.
pub(super) fn last_parts(key: &'static str, pattern: &str) -> Result<Expression, TargetError> {
    Expression::within(key, pattern, &format!(r"^(?:.*\.)?(?:{pattern})$"))
}

/// Returns the value of the first pattern that matches the end of `module`, like PEFT's
/// `get_pattern_key`. Each pattern is a regular expression for the last parts of a name.
fn by_pattern<T: Copy>(patterns: &Patterns<T>, module: &str) -> Result<Option<T>, TargetError> {
    for (expression, value) in patterns {
        if expression.is_match(module)? {
            return Ok(Some(*value));
        }
    }
    Ok(None)
}

/// Kind of a module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModuleKind {
    /// Linear layer of a block, of its router, or of all its experts.
    Linear,
    /// Linear layer that computes the logits.
    Head,
    /// Token embedding.
    Embedding,
}

/// Shape of the adapter of one module.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum AdapterShape {
    /// A `[r, in]`, B `[out, r]` and, with DoRA, magnitudes `[out]`.
    Lora {
        /// Rank.
        r: usize,
        /// Factor applied to B·A.
        scaling: f64,
    },
    /// IA³: a scale for each input or output.
    Scale {
        /// `true` if the input is scaled instead of the output.
        feedforward: bool,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recipe::{OneOrMany, OneOrManyLayers};

    const Q0: &str = "model.layers.0.self_attn.q_proj";
    const Q1: &str = "model.layers.1.self_attn.q_proj";
    const UP: &str = "model.layers.1.mlp.up_proj";

    fn as_str(text: &str) -> TargetModules {
        TargetModules::Word(text.into())
    }

    fn names(names: &[&str]) -> TargetModules {
        TargetModules::Names(names.iter().map(|name| (*name).to_owned()).collect())
    }

    fn config(target_modules: TargetModules) -> AdapterConfig {
        AdapterConfig { target_modules, ..AdapterConfig::default() }
    }

    fn named(config: &AdapterConfig) -> Vec<&'static str> {
        let targets = AdapterTargets::of(config).unwrap();
        let linear = [Q0, Q1, UP].map(|module| (module, ModuleKind::Linear));
        let others = [("lm_head", ModuleKind::Head), ("model.embed_tokens", ModuleKind::Embedding)];
        let all = linear.into_iter().chain(others);
        all.filter(|(module, kind)| targets.matches(module, *kind).unwrap())
            .map(|(module, _)| module)
            .collect()
    }

    #[test]
    fn names_are_whole_or_last_parts() {
        assert_eq!(named(&config(names(&["q_proj"]))), [Q0, Q1]);
        assert_eq!(named(&config(names(&["self_attn.q_proj"]))), [Q0, Q1]);
        assert_eq!(named(&config(names(&[Q1, "lm_head"]))), [Q1, "lm_head"]);
        assert_eq!(named(&config(names(&["proj"]))), [""; 0]);
    }

    #[test]
    fn an_expression_matches_the_whole_name() {
        assert_eq!(named(&config(as_str(r".*\.(q|up)_proj"))), [Q0, Q1, UP]);
        assert_eq!(named(&config(as_str(r"q_proj"))), [""; 0]);
        assert_eq!(named(&config(as_str(r"model\.layers\.1\..*"))), [Q1, UP]);
        assert_eq!(named(&config(as_str("a|.*up_proj"))), [UP]);
        assert_eq!(named(&config(as_str(r"(?!.*\.0\.).*q_proj"))), [Q1]);
    }

    #[test]
    fn all_linear_leaves_head_and_embedding_out() {
        assert_eq!(named(&config(as_str("all-linear"))), [Q0, Q1, UP]);
        assert_eq!(named(&config(as_str("ALL-linear"))), [Q0, Q1, UP]);
    }

    #[test]
    fn excluded_and_saved_modules_are_not_adapted() {
        let all = config(as_str("all-linear"));
        let without = |exclude_modules| AdapterConfig { exclude_modules, ..all.clone() };
        assert_eq!(named(&without(Some(names(&["q_proj"])))), [UP]);
        assert_eq!(named(&without(Some(as_str(r".*\.0\..*")))), [Q1, UP]);
        let modules_to_save = Some(vec!["up_proj".to_owned()]);
        assert_eq!(named(&AdapterConfig { modules_to_save, ..all.clone() }), [Q0, Q1]);
    }

    #[test]
    fn some_blocks_only() {
        let ends = config(names(&["q_proj", UP]));
        let some = |layers| AdapterConfig { layers_to_transform: Some(layers), ..ends.clone() };
        assert_eq!(named(&some(OneOrManyLayers::One(0))), [Q0, UP]);
        assert_eq!(named(&some(OneOrManyLayers::Many(vec![1, 7]))), [Q1, UP]);
        let pattern = |pattern: &str| AdapterConfig {
            layers_pattern: Some(OneOrMany::One(pattern.into())),
            ..some(OneOrManyLayers::One(1))
        };
        assert_eq!(named(&pattern("layers")), [Q1, UP]);
        assert_eq!(named(&pattern("h")), [UP]);
    }

    #[test]
    fn patterns_that_cannot_be_are_named() {
        let refused = |config: AdapterConfig| AdapterTargets::of(&config).unwrap_err().to_string();
        let message = refused(config(as_str("(?=q")));
        assert!(message.contains("`(?=q`") && message.contains("Python"), "{message}");
        assert!(refused(config(names(&[]))).contains("an empty list"));
        let both = AdapterConfig {
            layers_to_transform: Some(OneOrManyLayers::One(1)),
            ..config(as_str(".*q_proj"))
        };
        assert!(refused(both).contains("`layers_to_transform` is set"));
    }
}
