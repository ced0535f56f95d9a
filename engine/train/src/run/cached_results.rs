//! The cached results that a run may take, by all that determines its forward pass before the first step.

use std::sync::Arc;

use fleetune_model::{Model, Role};
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::{LoraInit, Method, Objective};
use fleetune_shared::{AdapterConfig, Notice, TrainOrder};

use crate::checkpoint::hash_of_adapter;
use crate::result_cache::{CacheKey, KnownHashes, ResultCache, RunKeys};
use crate::setup::Setup;
use crate::{Observer, Result};

/// Opens the cache if the order has one, and the run has results to share.
pub(super) fn open(
    order: &TrainOrder,
    setup: &Setup,
    model: &Model,
    known: &KnownHashes,
    is_new: bool,
    observer: &mut dyn Observer,
) -> Option<ResultCache> {
    let has_metrics = setup.recipe.evaluation.on_start && setup.data.held_out_rows().is_some();
    let has_results = matches!(setup.recipe.objective, Objective::Dpo(_) | Objective::Kto(_))
        || is_new && (has_metrics || setup.tasks.is_some() || setup.sample_answers.is_some());
    // Random weights have no fingerprint, and no files to hash.
    let folder = order.data.cache.clone().filter(|_| has_results && model.fingerprint.is_some())?;
    match keys(order, setup, model, known) {
        Ok(keys) => Some(ResultCache::new(folder, keys, Arc::clone(&setup.ops))),
        Err(error) => {
            observer.notice(Notice::warning(format!("{error}; the run uses no cached results")));
            None
        }
    }
}

/// Opens the cache for the precision of the base, if the order has one. The fingerprint tells the base,
/// so that no run reads all its files for this.
pub(super) fn of_base(
    order: &TrainOrder,
    setup: &Setup,
    model: &Model,
) -> Result<Option<ResultCache>> {
    let Some(folder) = order.data.cache.clone() else { return Ok(None) };
    let mut key = CacheKey::of_machine(&*setup.ops)?;
    key.add((&model.fingerprint, setup.model_hash, setup.recipe.quantization));
    let keys = RunKeys { passes: key.hash(), answers: key.hash() };
    Ok(Some(ResultCache::new(folder, keys, Arc::clone(&setup.ops))))
}

/// Hashes the program, the devices and the initial model of a run. Reads the model's files that `known` lacks.
fn keys(order: &TrainOrder, setup: &Setup, model: &Model, known: &KnownHashes) -> Result<RunKeys> {
    let _phase = Phase::begin("identifying the base model", 0);
    let (mut key, recipe) = (CacheKey::of_machine(&*setup.ops)?, &setup.recipe);
    key.add_model(&order.model, known)?;
    key.add(order.init_adapter.as_deref().map(hash_of_adapter).transpose()?);
    key.add((recipe.quantization, recipe.vision(), order.device, setup.ops.device_name()));
    let of_files = key.hash();

    let unnamed = |config| AdapterConfig { base_model_name_or_path: None, ..config };
    key.add(setup.adapter.clone().map(unnamed));
    key.add((&recipe.method, recipe.seed));
    key.add(Vec::from_iter(model.trainables().map(|it| &it.name)));
    let answers = if method_changes_nothing(order, setup, model) { of_files } else { key.hash() };

    let offloads = setup.sized.offloads_embedding(model.spec(), order.device);
    key.add((offloads, setup.plan.host_embedding.0));

    // Each entry names its pass. These only keep runs from overwriting each other's entries.
    key.add((recipe.batching, recipe.data.sampling, recipe.evaluation.micro_batch));
    Ok(RunKeys { passes: key.hash(), answers })
}

/// Returns whether the initial model computes what its files do, whatever the rank and the seed. A new LoRA
/// pair adds zeros, whereas DoRA's magnitudes and trained copies of tensors round differently.
fn method_changes_nothing(order: &TrainOrder, setup: &Setup, model: &Model) -> bool {
    let Method::Lora(lora) = &setup.recipe.method else { return false };
    let has_only_pairs = model
        .trainables()
        .all(|it| matches!(it.role, Role::LoraA | Role::LoraB | Role::LoraEmbedding));
    let begins_at_zero = matches!(lora.init, LoraInit::Default | LoraInit::Gaussian);
    has_only_pairs && (begins_at_zero || order.init_adapter.is_some())
}
