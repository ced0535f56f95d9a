//! The layers of a vision tower and its projector that a run with images trains.

use indexmap::{IndexMap, IndexSet};

use super::targets::{ends_with, last_parts};
use super::{
    AdaptedModule, AdapterConfig, AdapterShape, AdapterTargets, Expression, ModuleKind, Pattern,
    Spelling, TargetError, UnmatchedName,
};
use crate::model_spec::{ModuleId, ModuleSpec};
use crate::recipe::{Lora, Method, PeftType, Recipe, Targets};
use crate::vision::{TowerGraph, TowerPart, TowerParts};
use crate::{ModelSpec, Notice};

/// Last parts of the names of linear layers in the towers and projectors of any family, but for those
/// that all text models have too.
const TOWER_LAYERS: &str = "qkv proj out_proj fc1 fc2 linear_fc1 linear_fc2 linear linear_1 linear_2 \
    merging_layer input_proj patch_dense embedding_projection mlp.0 mlp.2";

/// Trained layers of a tower and its projector. The default has none.
#[derive(Clone, Debug, Default)]
pub struct TowerTraining {
    /// Parts whose LoRA layers train.
    pub parts: TowerParts,
    /// Modules that get a new pair, with their ids in the tower's graph.
    pub new_pairs: Vec<(ModuleId, AdaptedModule)>,
    /// Number of parameters of those pairs, with their biases and DoRA's magnitudes.
    pub new_parameters: u64,
    /// The choices, for the user.
    pub notices: Vec<Notice>,
}

/// Linear layer of a tower.
type Candidate<'a> = (ModuleId, &'a ModuleSpec);

impl TowerTraining {
    /// Chooses what `recipe` trains with an adapter that has `config`, and layers in the parts `adapted`.
    ///
    /// Those layers train unless the recipe freezes their part. Another part gets new pairs if the recipe
    /// unfreezes it: on the layers that `target_modules` selects in it, or else on all, without those
    /// of `exclude_modules`. `layers_to_transform` counts only blocks of the text model.
    ///
    /// # Errors
    /// [`TargetError`] if an unfrozen part can get no pair, or a pattern is invalid.
    pub fn of(
        recipe: &Recipe,
        config: &AdapterConfig,
        graph: &TowerGraph,
        adapted: TowerParts,
    ) -> Result<Self, TargetError> {
        let mut training = Self::default();
        let Method::Lora(lora) = &recipe.method else { return Ok(training) };
        let mut trains = |part: TowerPart, is_frozen: Option<bool>| -> Result<bool, TargetError> {
            let (key, title) = names_of(part);
            let text = match (adapted.has(part), is_frozen) {
                (false, Some(false)) => training.add_pairs(lora, config, graph, part)?,
                (false, _) => return Ok(false),
                (true, Some(true)) => {
                    format!(
                        "the layers of init_adapter in the {title} are applied, and stay frozen"
                    )
                }
                (true, _) => format!(
                    "the layers of init_adapter in the {title} train too; `{key}: true` freezes them"
                ),
            };
            training.notices.push(Notice::note(text));
            Ok(is_frozen != Some(true))
        };
        let tower = trains(TowerPart::Tower, recipe.keys().freeze_vision_tower)?;
        let projector = trains(TowerPart::Projector, recipe.keys().freeze_multi_modal_projector)?;
        Ok(Self { parts: TowerParts { tower, projector }, ..training })
    }

    /// Adds the new pairs of `part`, and describes them.
    fn add_pairs(
        &mut self,
        lora: &Lora,
        config: &AdapterConfig,
        graph: &TowerGraph,
        part: TowerPart,
    ) -> Result<String, TargetError> {
        let (key, title) = names_of(part);
        let refuse = |why: &str| TargetError::new(key, "false", format!("true {why}"));
        if let Some(why) = obstacle(config) {
            return Err(refuse(why));
        }
        let mut all: Vec<Candidate<'_>> = (0..).map(ModuleId).zip(graph.modules()).collect();
        all.retain(|(id, _)| graph.part_of(*id) == part && graph.is_adaptable(*id));
        if all.is_empty() {
            return Err(refuse(&format!(
                "for this model, whose {title} has no linear layer for LoRA"
            )));
        }
        let named = selected(&all, "target_modules", &lora.target_modules)?;
        let reason =
            if named.is_empty() { ", since `target_modules` names none of it" } else { "" };
        let mut chosen = if named.is_empty() { all } else { named };
        if let Some(targets) = &lora.exclude_modules {
            let excluded = selected(&chosen, "exclude_modules", targets)?;
            chosen.retain(|(id, _)| excluded.iter().all(|(other, _)| other != id));
        }
        if chosen.is_empty() {
            return Err(refuse(&format!("where `exclude_modules` leaves no layer of the {title}")));
        }
        let mut exact =
            AdapterConfig { spelling: Spelling::Text, modules_to_save: None, ..config.clone() };
        exact.select_only(chosen.iter().map(|(_, module)| module.name.clone()).collect());
        let targets = AdapterTargets::of(&exact)?;
        let vectors = usize::from(config.use_dora) + usize::from(config.lora_bias);
        let mut parameters = 0;
        for (id, module) in &chosen {
            let kind = ModuleKind::Linear;
            let Some(shape @ AdapterShape::Lora { r, .. }) = targets.shape(&module.name, kind)?
            else {
                unreachable!("`{}` is selected by its full name", module.name)
            };
            let (out_features, in_features) = (module.shape[0], module.shape[1]);
            parameters += (r * (out_features + in_features) + vectors * out_features) as u64;
            let name = module.name.clone();
            let pair = AdaptedModule { name, kind, out_features, in_features, experts: 1, shape };
            self.new_pairs.push((*id, pair));
        }
        self.new_parameters += parameters;
        let paths = chosen.iter().map(|(_, module)| module.name.as_str());
        let paths: IndexSet<_> =
            paths.map(|name| around_block(name).map_or(name, |[.., path]| path)).collect();
        Ok(format!(
            "the {title} gets LoRA with {parameters} parameters on {}{reason}",
            Vec::from_iter(paths).join(", ")
        ))
    }
}

/// Returns the recipe key that freezes `part`, and its name in messages.
fn names_of(part: TowerPart) -> (&'static str, &'static str) {
    match part {
        TowerPart::Tower => ("freeze_vision_tower", "vision tower"),
        TowerPart::Projector => ("freeze_multi_modal_projector", "projector"),
    }
}

/// Returns why an adapter with `config` can get no pairs in a tower, if it cannot.
fn obstacle(config: &AdapterConfig) -> Option<&'static str> {
    if config.peft_type != PeftType::Lora {
        Some("with an IA3 adapter")
    } else if config.init_lora_weights.changes_base() {
        Some("with PiSSA or OLoRA, which would change the tower's weights")
    } else if config.spelling != Spelling::Wrapper {
        Some(
            "with an `init_adapter` whose names PEFT cannot combine with those of the tower; merge it \
             into its base (`fleetune merge`) and train the merged model",
        )
    } else {
        None
    }
}

/// Returns those of `modules` that the value of `key` selects. The name of Gemma 4's wrapper stands for
/// the `linear` inside it.
fn selected<'a>(
    modules: &[Candidate<'a>],
    key: &'static str,
    targets: &Targets,
) -> Result<Vec<Candidate<'a>>, TargetError> {
    let pattern = match targets {
        Targets::AllLinear => Pattern::AllLinear,
        Targets::Names(names) => Pattern::Names(names.clone()),
        Targets::Regex(text) => Pattern::Regex(Expression::full_match(key, text)?),
    };
    let matches = |name: &str| pattern.matches(name, ModuleKind::Linear);
    let mut found = Vec::new();
    for (id, module) in modules {
        if matches(&module.name)? || matches(wrapper_of(&module.name))? {
            found.push((*id, *module));
        }
    }
    Ok(found)
}

fn wrapper_of(module: &str) -> &str {
    module.strip_suffix(".linear").unwrap_or(module)
}

/// Splits a name into the path of its blocks, the number of its block, and the path within that.
fn around_block(name: &str) -> Option<[&str; 3]> {
    name.match_indices('.').find_map(|(at, _)| {
        let (number, path) = name[at + 1..].split_once('.')?;
        number.parse::<usize>().is_ok().then_some([&name[..at], number, path])
    })
}

/// Returns a regular expression that matches exactly these full names.
#[must_use]
pub fn exact_expression(modules: &[String]) -> String {
    let mut blocks: IndexMap<(&str, &str), Vec<&str>> = IndexMap::new();
    let mut choices = Vec::new();
    for name in modules {
        match around_block(name) {
            Some([stem, number, path]) => blocks.entry((stem, path)).or_default().push(number),
            None => choices.push(regex::escape(name)),
        }
    }
    for ((stem, path), numbers) in blocks {
        let (stem, path) = (regex::escape(stem), regex::escape(path));
        choices.push(format!(r"{stem}\.(?:{})\.{path}", numbers.join("|")));
    }
    choices.join("|")
}

/// Returns the recipe's method as it applies to the text model. If a tower or a projector is unfrozen,
/// `target_modules` may also list their layers, which are left out here unless it has no others.
#[must_use]
pub fn text_method(recipe: &Recipe, model: &ModelSpec) -> Method {
    let mut method = recipe.method.clone();
    if recipe.trained_parts().any()
        && let Method::Lora(Lora { target_modules: Targets::Names(names), .. }) = &mut method
    {
        let (graph, spelling) = (model.live_graph(), Spelling::of(model));
        let is_of_text = |name: &String| {
            let is_known = TOWER_LAYERS.split(' ').any(|layer| ends_with(name, layer));
            !(is_known || Spelling::passes_over(name))
                || graph.modules.iter().any(|it| ends_with(&spelling.spell(&it.name), name))
        };
        if names.iter().any(is_of_text) {
            names.retain(is_of_text);
        }
    }
    method
}

/// Returns whether a name that matches nothing in the text model matches a module of the tower.
#[must_use]
pub fn names_tower(unmatched: &UnmatchedName, graph: &TowerGraph) -> bool {
    // An entry of a list need not be a valid expression, and then keeps its warning.
    let Ok(pattern) = last_parts(unmatched.key, &unmatched.name) else { return false };
    let mut names = graph.modules().iter().flat_map(|it| [it.name.as_str(), wrapper_of(&it.name)]);
    unmatched.key != "layers_to_transform" && names.any(|name| pattern.is_match(name) == Ok(true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vision::VisionSpec;

    const BOTH: &str = "freeze_vision_tower: false\nfreeze_multi_modal_projector: false\n";

    fn inputs(family: &str, keys: &str) -> (Recipe, ModelSpec, TowerGraph) {
        let root = env!("CARGO_MANIFEST_DIR");
        let path = format!("{root}/../../tests/fixtures/vision/{family}/model/config.json");
        let text = std::fs::read_to_string(path).unwrap();
        let model = ModelSpec::from_hf_config(&text).unwrap();
        let recipe = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"));
        let graph = VisionSpec::from_hf_config(&text).unwrap().unwrap().graph();
        (recipe.unwrap().fit_model(&model).unwrap(), model, graph)
    }

    fn training(family: &str, keys: &str, adapted: TowerParts) -> Result<TowerTraining, String> {
        let (recipe, model, graph) = inputs(family, keys);
        let config = AdapterConfig::of(&text_method(&recipe, &model), &model, "").unwrap();
        TowerTraining::of(&recipe, &config, &graph, adapted).map_err(|error| error.to_string())
    }

    fn paths(family: &str, keys: &str) -> String {
        let pairs = training(family, keys, TowerParts::default()).unwrap().new_pairs;
        let names = pairs.iter().map(|(_, module)| module.name.as_str());
        let paths: IndexSet<_> =
            names.map(|name| around_block(name).map_or(name, |[.., path]| path)).collect();
        Vec::from_iter(paths).join(" ")
    }

    #[test]
    fn a_part_gets_the_layers_that_are_named_or_else_all() {
        assert_eq!(paths("qwen3_5", ""), "");
        assert_eq!(
            paths("qwen3_5", &format!("{BOTH}target_modules: [q_proj, qkv]")),
            "attn.qkv model.visual.merger.linear_fc1 model.visual.merger.linear_fc2"
        );
        assert_eq!(
            paths("qwen3_5", "freeze_vision_tower: false\nexclude_modules: [linear_fc1, qkv]"),
            "attn.proj mlp.linear_fc2"
        );
        assert_eq!(
            paths("gemma4", "freeze_vision_tower: false\ntarget_modules: [q_proj]"),
            "self_attn.q_proj.linear"
        );
    }

    #[test]
    fn parameters_follow_rank_patterns_and_dora() {
        let keys = "freeze_multi_modal_projector: false\nuse_dora: true\nrank_pattern: {proj: 3}";
        let found = training("idefics3", keys, TowerParts::default()).unwrap();
        let [(_, pair)] = &found.new_pairs[..] else { panic!("{found:?}") };
        assert_eq!(found.new_parameters as usize, 3 * pair.in_features + 4 * pair.out_features);
    }

    #[test]
    fn layers_of_an_adapter_train_unless_they_are_frozen() {
        let both = TowerParts { tower: true, projector: true };
        assert_eq!(training("qwen3_5", "", both).unwrap().parts, both);
        let found = training("qwen3_5", "freeze_vision_tower: true", both).unwrap();
        assert_eq!(found.parts, TowerParts { tower: false, projector: true });
        assert!(training("qwen3_5", BOTH, both).unwrap().new_pairs.is_empty());
    }

    #[test]
    fn a_part_that_can_get_no_pair_is_refused_by_its_key() {
        let refusal =
            |family, keys: &str| training(family, keys, TowerParts::default()).unwrap_err();
        let message = refusal("gemma3", BOTH);
        assert!(message.starts_with("`freeze_multi_modal_projector` is false"), "{message}");
        let message = refusal("qwen3_5", &format!("{BOTH}init_lora_weights: pissa"));
        assert!(message.contains("PiSSA"), "{message}");
    }

    #[test]
    fn an_exact_expression_matches_no_other_name() {
        let names = ["a.0.q", "a.12.q", "a.1.mlp.0", "merger.mlp.2"].map(str::to_owned);
        let pattern = Expression::full_match("key", &exact_expression(&names)).unwrap();
        assert!(names.iter().all(|name| pattern.is_match(name).unwrap()));
        for other in ["a.1.q", "a.0.qk", "a.0.mlp.0", "merger.mlp.0", "a_0.q", "b.a.0.q"] {
            assert!(!pattern.is_match(other).unwrap(), "{other}");
        }
    }
}
