//! Preparation of a training run: recipe, data set and trainable model.

use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::Tensor;
use fleetune_data::{Dataset, Datasets, Tokenizer};
use fleetune_model::adapter;
use fleetune_model::adapter::Adapter;
use fleetune_model::{Model, ModelFingerprint, attach_reads, unmatched_patterns};
use fleetune_shared::peft::UnmatchedName;
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::{
    CheckpointingLevel, Method, Objective, PeftType, Quantization, RecipeFile,
};
use fleetune_shared::{
    AdapterConfig, BlobHash, Device, MemoryPlan, ModelSpec, Recipe, TrainOrder, TrainerEvent,
};

use super::ends::Ends;
use super::{Observer, compat, unsupported};
use crate::checkpoint::State;
use crate::{EngineError, Result};

/// transformers' name of the layer that replaces the head in a reward model.
const SCORE: &str = "score";

/// Inputs of a training run.
pub(super) struct Setup {
    pub(super) recipe: Recipe,
    pub(super) dataset: Dataset,
    /// Held-out rows for evaluation.
    pub(super) held_out: Option<Dataset>,
    pub(super) model: Model,
    /// Configuration of the trained adapter; `None` if the model itself is trained.
    pub(super) adapter: Option<AdapterConfig>,
    /// The chat template to store beside the result.
    pub(super) template: Option<String>,
    /// Tokens that end the answers.
    pub(super) ends: Ends,
    /// Tells this base from another.
    pub(super) model_hash: BlobHash,
    /// BLAKE3 hash of all rows.
    pub(super) data_hash: BlobHash,
}

impl Setup {
    /// Prepares a run. `earlier` is the state of the checkpoint that it resumes from.
    pub(super) fn of(
        order: &TrainOrder,
        ops: &Arc<dyn Backend>,
        earlier: Option<&State>,
        observer: &mut dyn Observer,
    ) -> Result<Self> {
        let spec = fleetune_model::spec_of(&order.model)?;
        let recipe = compat::recipe(&order.recipe, earlier, observer)?.fit_model(&spec);
        let recipe = recipe.map_err(|e| EngineError::input(e.to_string()))?;
        unsupported::refuse(&recipe)?;
        let memory_plan = plan_memory(&recipe, &spec, order, &**ops, observer)?;
        if order.device == Device::Cuda && !recipe.quantization.computes_in_bf16() {
            let message = "computing in float32, which uses no tensor cores";
            observer.event(TrainerEvent::Log { message: message.into() });
        }
        let weights = read_ahead(order, &recipe, &spec, ops)?;
        let tokenising = Phase::begin("tokenising rows", 0);
        let tokenizer = Tokenizer::for_rows(&order.model, &recipe.data)?;
        let load = |rules| {
            let tokenizer = tokenizer.as_ref();
            Ok(Datasets::load_by(rules, &order.data, &recipe.data, tokenizer, &spec, recipe.seed)?)
        };
        let Datasets { train: mut dataset, mut held_out } =
            compat::datasets(load, earlier, observer)?;
        drop(tokenising);
        if matches!(recipe.objective, Objective::Kto(_)) {
            let rows = recipe.batching.micro_batch;
            dataset = dataset.mismatched(rows, &recipe.data);
            held_out = held_out.map(|held_out| held_out.mismatched(rows, &recipe.data));
        }
        let rewards = matches!(recipe.objective, Objective::Reward(_));
        let ends = Ends::of(&dataset, tokenizer.as_ref(), &order.model, &spec, &recipe, observer)?;
        // In a fleet the recipe's template arrives as the model's own, which the adapter's later base may not have.
        let kept = recipe.data.chat_template.is_some()
            || recipe.data.chat_template_path.is_some()
            || (ends.has_turns && recipe.method.makes_adapter());
        let template = tokenizer.as_ref().filter(|_| kept).and_then(Tokenizer::chat_template);
        let template = template.map(|(source, _)| source.to_owned());
        let stats = dataset.stats;
        observer.event(TrainerEvent::Log {
            message: format!(
                "{} rows, {} tokens, {} of them supervised, longest row {}; {} dropped, {} truncated",
                stats.rows,
                stats.tokens,
                stats.supervised,
                stats.longest,
                stats.dropped,
                stats.truncated
            ),
        });
        if recipe.data.packing.0.is_some() {
            let (sequences, space) = (dataset.len(), dataset.len() * recipe.data.max_length);
            let tokens: usize = (0..sequences).map(|i| dataset.tokens_of(i)).sum();
            let full = tokens as f64 / space as f64 * 100.0;
            observer.event(TrainerEvent::Log {
                message: format!("packed into {sequences} sequences, {full:.1} % full"),
            });
        }
        // Rows held out of one set have the notes of the rows that stay.
        let of_held_out = held_out.iter().flat_map(|held_out| &held_out.notes);
        let of_held_out = of_held_out.filter(|note| !dataset.notes.contains(note));
        for note in dataset.notes.iter().chain(of_held_out) {
            observer.event(TrainerEvent::Log { message: note.clone() });
        }
        if let Some(message) = fleetune_model::head_warning(&order.model, &spec)? {
            observer.event(TrainerEvent::Log { message });
        }
        let mut model = base(order, &recipe, weights, observer)?;
        model.memory_plan = memory_plan;
        model.neftune_noise_alpha = recipe.neftune_noise_alpha;
        model.router_aux_loss_coef = recipe.balancing_weight(&spec);
        model.disable_dropout = recipe.objective.disables_dropout();
        let mut score = None;
        let adapter = match &recipe.method {
            Method::Full if recipe.quantization == Quantization::Bfloat16 => {
                model.train_full_bf16()?;
                None
            }
            Method::Full => {
                model.read_tables(&|_| true)?;
                model.train_full();
                None
            }
            Method::Freeze(freeze) => {
                model.unfreeze_selected(freeze)?;
                warn_of_names(unmatched_patterns(&spec, freeze)?, observer);
                None
            }
            Method::Lora(_) | Method::Ia3(_) => {
                let (adapter, own_score) = adapter(order, &recipe, &spec)?;
                score = own_score;
                if let Some(message) = adapter.base_mismatch_warning(&order.model)? {
                    observer.event(TrainerEvent::Log { message });
                }
                let mut config = AdapterConfig {
                    base_model_name_or_path: Some(recipe.model.clone()),
                    ..adapter.config().clone()
                };
                let unmatched = config.unmatched_names(&spec);
                let unmatched = unmatched.map_err(|e| EngineError::input(format!("adapter: {e}")));
                warn_of_names(unmatched?, observer);
                if rewards {
                    config.task_type = Some("SEQ_CLS".into());
                    config.modules_to_save.get_or_insert_default().push(SCORE.into());
                }
                if model.attach(adapter)?.unties_head {
                    observer.event(TrainerEvent::Log {
                        message: "the head was tied to the embedding; this adapter unties them"
                            .into(),
                    });
                }
                Some(config)
            }
        };
        if rewards {
            model.add_score_head(score, recipe.seed)?;
        }
        Ok(Self {
            data_hash: dataset.hash(),
            model_hash: hash_of_base(&order.model, &spec)?,
            recipe,
            dataset,
            held_out,
            template,
            ends,
            model,
            adapter,
        })
    }
}

/// Warns of the names of modules and tensors that match nothing.
fn warn_of_names(unmatched: Vec<UnmatchedName>, observer: &mut dyn Observer) {
    for name in unmatched {
        observer.event(TrainerEvent::Log { message: format!("warning: {name}") });
    }
}

/// Plans activation checkpointing for the order's memory, or else for the free memory of the GPU.
/// Logs the plan if the recipe leaves the choice open.
fn plan_memory(
    recipe: &Recipe,
    spec: &ModelSpec,
    order: &TrainOrder,
    ops: &dyn Backend,
    observer: &mut dyn Observer,
) -> Result<MemoryPlan> {
    // The estimate counts the driver's memory, which is already taken. That leaves a margin.
    let free = if order.memory_bytes_limit.is_none() { ops.free_memory()? } else { None };
    let limit = order.memory_bytes_budget.or(order.memory_bytes_limit).or(free);
    let plan = fleetune_estimate::plan_within(spec, recipe, order.device, limit);
    let estimate = fleetune_estimate::estimate_with_plan(spec, recipe, order.device, &plan).total();
    if let Some(free) = free {
        // With short rows a run can fit although its estimate does not.
        ops.preallocate(estimate.min(free).0)?;
    }
    if recipe.gradient_checkpointing == CheckpointingLevel::Auto {
        let words = plan.describe(spec.num_hidden_layers);
        let bound = limit.map_or_else(|| "no limit".into(), |limit| format!("a limit of {limit}"));
        observer.event(TrainerEvent::Log {
            message: format!(
                "gradient_checkpointing: {words}, by an estimate of {estimate} under {bound}"
            ),
        });
    }
    Ok(plan)
}

/// Thread that loads the base model.
type BaseLoader = JoinHandle<Result<Model>>;

/// Starts to load the weights onto the device on a thread, in parallel with tokenisation. Returns
/// `None` for a model without weights.
///
/// Errors in the rows are thus reported before all weights are loaded.
fn read_ahead(
    order: &TrainOrder,
    recipe: &Recipe,
    spec: &ModelSpec,
    ops: &Arc<dyn Backend>,
) -> Result<Option<BaseLoader>> {
    if recipe.method == Method::Full && !fleetune_model::has_weights(&order.model)? {
        return Ok(None);
    }
    let (path, quantization) = (order.model.clone(), recipe.quantization);
    let config = match (&order.init_adapter, AdapterConfig::of(&recipe.method, spec, &recipe.model))
    {
        (Some(folder), Some(_)) => Some(adapter::config_of(folder)?),
        (_, asked) => asked,
    };
    let ops = Arc::clone(ops);
    Ok(Some(thread::spawn(move || {
        // Computed before the weights are loaded, so that the memory use of both does not add up.
        let identity = config.is_some().then(|| ModelFingerprint::of(&path)).transpose()?;
        let stays = |name: &str| config.as_ref().is_some_and(|config| attach_reads(config, name));
        let mut model = Model::load_onto(&path, quantization, &*ops, &stays)?;
        model.fingerprint = identity;
        Ok(model)
    })))
}

fn base(
    order: &TrainOrder,
    recipe: &Recipe,
    weights: Option<BaseLoader>,
    observer: &mut dyn Observer,
) -> Result<Model> {
    if let Some(weights) = weights {
        return weights.join().unwrap_or_else(|panic| resume_unwind(panic));
    }
    observer.event(TrainerEvent::Log {
        message: format!(
            "{} has a configuration but no weights: they are initialised randomly with seed {}",
            order.model.display(),
            recipe.seed
        ),
    });
    Model::random_as(&order.model, recipe.seed, recipe.quantization)
}

/// Returns the adapter that the run begins from, and the weight of its reward score, if any.
fn adapter(
    order: &TrainOrder,
    recipe: &Recipe,
    spec: &ModelSpec,
) -> Result<(Adapter, Option<Tensor>)> {
    let asked = AdapterConfig::of(&recipe.method, spec, &recipe.model)
        .ok_or_else(|| EngineError::internal("the recipe asks for no adapter"))?;
    let Some(folder) = &order.init_adapter else {
        return Ok((Adapter::initialize(spec, asked, recipe.seed)?, None));
    };
    let mut adapter = adapter::load(folder)?;
    // The base has none of these modules. PEFT lists both for a sequence classifier.
    let mut take = |module: &str| adapter.take_saved_module(&format!("{module}.weight"), module);
    let score = match &recipe.objective {
        Objective::Reward(_) => take("classifier").or_else(|| take(SCORE)),
        _ => None,
    };
    let vocab_size = adapter.resize(spec)?.vocab_size;
    if vocab_size != spec.vocab_size {
        return Err(EngineError::input(format!(
            "init_adapter {}: it was trained with a vocabulary of {vocab_size} tokens, the model has {}; merge it into \
             its base (`fleetune merge`) and train the merged model",
            folder.display(),
            spec.vocab_size
        )));
    }
    let asked = asked.resolved(spec).map_err(|e| EngineError::input(e.to_string()))?;
    let file = recipe.file();
    if let Some((key, asked, found)) = difference(file, &asked, adapter.config(), spec)? {
        return Err(EngineError::input(format!(
            "init_adapter {}: its `{key}` is {found}, the recipe's is {asked}; leave the key out of the recipe to \
             take the adapter's",
            folder.display()
        )));
    }
    // Dropout does not affect the trained weights, so the recipe may change it.
    let dropout = file.lora_dropout.unwrap_or(adapter.config().lora_dropout);
    Ok((adapter.with_dropout(dropout), score))
}

/// Returns the first key for which the recipe and the adapter differ, with the recipe's and the
/// adapter's value.
fn difference(
    file: &RecipeFile,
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
    for key in set {
        let (asked, found) = (text(asked, key), text(found, key));
        if asked != found {
            return Ok(Some((key, asked, found)));
        }
    }
    let chosen = [&file.target_modules, &file.exclude_modules].into_iter().any(Option::is_some);
    if !chosen && file.layers_to_transform.is_none() && file.target_parameters.is_none() {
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

/// Returns a hash of the model configuration and the file sizes. It detects a wrong model without
/// reading all weights. File names are not included, because they differ in a cache.
fn hash_of_base(path: &Path, spec: &ModelSpec) -> Result<BlobHash> {
    let mut hasher = blake3::Hasher::new();
    // Checkpoints of the releases were hashed without this field.
    let spec = ModelSpec { dense_linears: Default::default(), ..spec.clone() };
    let shape = serde_json::to_vec(&spec).map_err(|e| EngineError::internal(e.to_string()))?;
    hasher.update(&shape);
    for size in fleetune_model::weight_file_sizes(path)? {
        hasher.update(&size.to_le_bytes());
    }
    Ok(BlobHash(*hasher.finalize().as_bytes()))
}
