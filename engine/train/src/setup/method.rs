//! Choice of the trainable tensors: an adapter, or tensors of the base.

use std::collections::BTreeSet;

use fleetune_compute::tensor::Tensor;
use fleetune_model::adapter::{Adapter, require_own_base};
use fleetune_model::train_tower::{adapted_parts, has_idle_tensors};
use fleetune_model::{Model, check_score, unfrozen_tensors, unmatched_patterns};
use fleetune_shared::model_spec::{EMBEDDING_MODULE, HEAD_MODULE};
use fleetune_shared::peft::UnmatchedName;
use fleetune_shared::peft::copies::with_task_type;
use fleetune_shared::peft::tower::{TowerTraining, names_tower, text_method};
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::{Method, Objective, PeftType, Quantization, RecipeKeys};
use fleetune_shared::{AdapterConfig, ModelSpec, Notice, Recipe, TrainOrder, TrainerEvent};

use crate::adapter_source::{AdapterSource, LoadedBase};
use crate::reward_model::SCORE;
use crate::trained::LAYER_KEYS;
use crate::{EngineError, Observer, Result};

/// Gives the text model its trainable tensors. Returns the configuration of its adapter, or `None` if
/// the model itself is trained, and what is to train of the vision tower.
pub(super) fn make_trainable(
    model: &mut Model,
    order: &TrainOrder,
    recipe: &Recipe,
    observer: &mut dyn Observer,
) -> Result<(Option<AdapterConfig>, TowerTraining)> {
    let planned = plan(&LoadedBase { model, path: &order.model }, order, recipe, observer)?;
    let (config, score, tower) = match planned {
        None => unfreeze(model, recipe).map(|()| (None, None, TowerTraining::default()))?,
        Some(Planned { adapter, config, score, tower }) => {
            if model.attach(adapter)?.unties_head {
                let message = "the head was tied to the embedding; this adapter unties them";
                observer.event(TrainerEvent::Log { message: message.into() });
            }
            (Some(config), score, tower)
        }
    };
    if matches!(recipe.objective, Objective::Reward(_)) {
        model.add_score_head(score, recipe.seed)?;
    }
    Ok((config, tower))
}

/// Adapter that a run begins from. It fits the recipe and the base.
pub(crate) struct Planned {
    pub(crate) adapter: Adapter,
    /// Configuration of the trained adapter.
    pub(crate) config: AdapterConfig,
    /// Weight of its reward score, if it has one.
    score: Option<Tensor>,
    /// Trained parts and new pairs of the vision tower.
    tower: TowerTraining,
}

/// Checks the recipe's method on a base. Returns `None` if the model itself is trained.
pub(crate) fn plan(
    base: &dyn AdapterSource,
    order: &TrainOrder,
    recipe: &Recipe,
    observer: &mut dyn Observer,
) -> Result<Option<Planned>> {
    let spec = base.spec();
    if let Method::Freeze(freeze) = &recipe.method {
        unfrozen_tensors(spec, freeze)?;
        warn_of_names(unmatched_patterns(spec, freeze)?, observer);
    }
    if !recipe.method.makes_adapter() {
        return Ok(None);
    }
    let (adapter, score) = adapter(order, recipe, base, observer)?;
    if order.init_adapter.is_some() && !recipe.keys().allows_other_base() {
        require_own_base(base.base_mismatch(&adapter)?)?;
    }
    let mut config = AdapterConfig {
        base_model_name_or_path: Some(recipe.model.clone()),
        ..adapter.config().clone()
    };
    config = with_task_type(config, &recipe.objective);
    let unmatched = config.unmatched_names(spec);
    let mut unmatched = unmatched.map_err(|e| EngineError::input(format!("adapter: {e}")))?;
    let mut tower = TowerTraining::default();
    if let Some(vision) = recipe.vision() {
        let graph = vision.tower.graph();
        let adapted = adapted_parts(&adapter, &graph).map_err(|error| error.at("init_adapter"))?;
        tower = TowerTraining::of(recipe, &config, &graph, adapted)
            .map_err(|e| EngineError::input(format!("recipe: {e}")))?;
        tower.notices.iter().for_each(|notice| observer.notice(notice.clone()));
        unmatched.retain(|name| !names_tower(name, &graph));
    }
    warn_of_names(unmatched, observer);
    if matches!(recipe.objective, Objective::Reward(_)) {
        config.modules_to_save.get_or_insert_default().push(SCORE.into());
    }
    Ok(Some(Planned { adapter, config, score, tower }))
}

/// Makes the tensors of the base trainable that the recipe's method trains.
pub(super) fn unfreeze(model: &mut Model, recipe: &Recipe) -> Result<()> {
    match &recipe.method {
        Method::Full if recipe.quantization == Quantization::Bfloat16 => model.train_full_bf16(),
        Method::Full => model.read_tables(&|_| true).map(|()| model.train_full()),
        Method::Freeze(freeze) => model.unfreeze_selected(freeze),
        Method::Lora(_) | Method::Ia3(_) => Ok(()),
    }
}

/// Warns of the names of modules and tensors that match nothing.
fn warn_of_names(unmatched: Vec<UnmatchedName>, observer: &mut dyn Observer) {
    for name in unmatched {
        observer.notice(Notice::warning(name));
    }
}

/// Returns the adapter that the run begins from, and the weight of its reward score, if any.
fn adapter(
    order: &TrainOrder,
    recipe: &Recipe,
    base: &dyn AdapterSource,
    observer: &mut dyn Observer,
) -> Result<(Adapter, Option<Tensor>)> {
    let spec = base.spec();
    let asked = AdapterConfig::of(&text_method(recipe, spec), spec, &recipe.model)
        .ok_or_else(|| EngineError::internal("the recipe asks for no adapter"))?;
    let Some(folder) = &order.init_adapter else {
        let remarks = asked.notices(spec).map_err(|e| EngineError::input(format!("adapter: {e}")));
        remarks?.into_iter().for_each(|notice| observer.notice(notice));
        let mut new = base.initialize(asked, recipe.seed)?;
        new.fit(spec)?;
        // Checkpoints and the result must be readable.
        let saved = new.config().to_json().to_string();
        AdapterConfig::read(&saved).map_err(|why| EngineError::input(why).at("recipe"))?;
        return Ok((new, None));
    };
    let named = |error: EngineError| error.at(format_args!("init_adapter {}", folder.display()));
    let mut adapter = base.load(folder)?;
    if adapter.has_token_rows() {
        let text = "init_adapter has `trainable_token_indices`; this run trains their whole tables";
        observer.notice(Notice::note(text));
        base.expand_token_rows(&mut adapter).map_err(named)?;
    }
    let (has_unused, example) = match recipe.vision() {
        Some(_) => (has_idle_tensors(&adapter), "an audio tower"),
        None => (!adapter.towers().is_empty(), "a vision tower in a run without images"),
    };
    if has_unused {
        let fate = match adapter.config().init_lora_weights.changes_base() {
            true => "the result loses them, unless you first convert it to plain LoRA with PEFT",
            false => "the result keeps them unchanged",
        };
        observer.notice(Notice::note(format!(
            "init_adapter has tensors that are neither used nor trained, such as those of \
             {example}; {fate}"
        )));
    }
    let score = match &recipe.objective {
        Objective::Reward(_) => adapter.take_score(),
        _ => None,
    };
    let vocab_size = adapter.fit(spec).map_err(named)?.vocab_size;
    score.iter().try_for_each(|score| check_score(score, spec)).map_err(named)?;
    if vocab_size != spec.vocab_size {
        return Err(EngineError::input(format!(
            "init_adapter {}: it was trained with a vocabulary of {vocab_size} tokens, the model has {}; repeat its \
             `add_tokens` and `add_special_tokens` in the recipe, or merge it into its base (`fleetune merge`) and train the merged model",
            folder.display(),
            spec.vocab_size
        )));
    }
    let asked = asked.resolved(spec).map_err(|e| EngineError::input(e.to_string()))?;
    let file = recipe.keys();
    if lacks_tables_for_tokens(file, adapter.config()) {
        return Err(EngineError::input(format!(
            "init_adapter {}: it trains neither the embedding nor the head, so it cannot learn the tokens that \
             the recipe adds; merge it into its base (`fleetune merge`) and train the merged model",
            folder.display()
        )));
    }
    if let Some((key, asked, found)) = difference(file, &asked, adapter.config(), spec)? {
        return Err(EngineError::input(format!(
            "init_adapter {}: its `{key}` is {found}, the recipe's is {asked}; leave the key out of the recipe to \
             take the adapter's",
            folder.display()
        )));
    }
    // Dropout does not affect the trained weights, so the recipe may change it.
    let dropout = file.lora_dropout.unwrap_or(adapter.config().lora_dropout);
    let adapter = adapter.with_dropout(dropout);
    adapter.check_compatible(spec).map_err(named)?;
    Ok((adapter, score))
}

/// Returns whether a recipe adds tokens, and the adapter that it continues has no table with rows for them.
/// Stored work of the first edition runs as it began.
fn lacks_tables_for_tokens(file: &RecipeKeys, found: &AdapterConfig) -> bool {
    let has_table = found.saves_module(EMBEDDING_MODULE) || found.saves_module(HEAD_MODULE);
    file.adds_tokens() && !has_table && file.default_since(2, true, false)
}

/// Returns the first key for which the recipe and the adapter differ, with the recipe's and the
/// adapter's value.
fn difference(
    file: &RecipeKeys,
    asked: &AdapterConfig,
    found: &AdapterConfig,
    spec: &ModelSpec,
) -> Result<Option<(&'static str, String, String)>> {
    let kind = |config: &AdapterConfig| match config.peft_type {
        PeftType::Lora => "LORA",
        PeftType::Ia3 => "IA3",
    };
    let text = |config: &AdapterConfig, key: &str| config.to_json()[key].to_string();
    let set = [
        ("r", file.r.is_some()),
        ("lora_alpha", file.lora_alpha.is_some()),
        ("use_rslora", file.use_rslora.is_some()),
        ("use_dora", file.use_dora.is_some()),
        ("rank_pattern", file.rank_pattern.is_some()),
        ("alpha_pattern", file.alpha_pattern.is_some()),
        ("modules_to_save", file.modules_to_save.is_some()),
        ("bias", file.bias.is_some()),
        ("lora_bias", file.lora_bias.is_some()),
    ];
    let set = set.into_iter().filter(|(_, set)| *set).map(|(key, _)| key);
    let lora = set.clone().next().is_some();
    if kind(asked) != kind(found) && (lora || file.peft_type.is_some()) {
        return Ok(Some(("peft_type", kind(asked).into(), kind(found).into())));
    }
    let saved = |config: &AdapterConfig| -> Vec<bool> {
        spec.modules().iter().map(|module| config.saves_module(&module.name)).collect()
    };
    for key in set.filter(|key| *key != "modules_to_save" || saved(asked) != saved(found)) {
        let (asked, found) = (text(asked, key), text(found, key));
        if asked != found {
            return Ok(Some((key, asked, found)));
        }
    }
    if LAYER_KEYS.into_iter().filter_map(Key::named).all(|key| file.written(key).is_none()) {
        return Ok(None);
    }
    let names = |config: &AdapterConfig| -> Result<BTreeSet<String>> {
        let layout = config.layout(spec).map_err(|e| EngineError::input(e.to_string()))?;
        Ok(layout.modules.into_iter().map(|module| module.name).collect())
    };
    let (asked, found) = (names(asked)?, names(found)?);
    // Lists only the last name components that differ.
    let list = |names: &BTreeSet<String>, others: &BTreeSet<String>| {
        let names: Vec<&str> = names.difference(others).map(String::as_str).collect();
        let last: BTreeSet<&str> =
            names.iter().filter_map(|name| name.rsplit('.').next()).collect();
        if last.is_empty() {
            "without them".to_owned()
        } else {
            format!("for {}", last.into_iter().collect::<Vec<_>>().join(", "))
        }
    };
    Ok((asked != found).then(|| ("target_modules", list(&asked, &found), list(&found, &asked))))
}
