//! Loading of a run's base model.

use std::fs::File;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::loading::help_loader;
use fleetune_model::load::load_for_adapter;
use fleetune_model::{
    EMBEDDING, HEAD, Model, ModelFingerprint, WholeRewardModel, adapter, attach_reads,
};
use fleetune_shared::model_spec::ModuleId;
use fleetune_shared::recipe::Method;
use fleetune_shared::{AdapterConfig, BlobHash, ModelSpec, Recipe, TrainOrder, TrainerEvent};

use crate::encoder_folders::reward_model_folders;
use crate::{EngineError, Observer, Result};

/// Thread that loads the base model.
type BaseLoader = JoinHandle<Result<Model>>;

/// Fewest rows of a micro-batch with which the head may be mapped. A backward pass of fewer labels
/// converts the whole head to f32 each time.
const MAPPED_HEAD_ROWS_MIN: usize = 4;

/// Returns whether the run starts from random weights.
pub(crate) fn is_random(order: &TrainOrder, recipe: &Recipe) -> Result<bool> {
    Ok(recipe.method == Method::Full && !fleetune_model::has_weights(&order.model)?)
}

/// Starts to load the weights onto the device on a thread, in parallel with tokenisation. Returns
/// `None` for a model without weights. An embedding that will be offloaded stays on the CPU, and
/// streamed blocks go to host memory.
///
/// Errors in the rows are thus reported before all weights are loaded.
pub(super) fn read_ahead(
    order: &TrainOrder,
    recipe: &Recipe,
    spec: &ModelSpec,
    ops: &Arc<dyn Backend>,
    (offloads_embedding, streamed_blocks): (bool, usize),
) -> Result<Option<BaseLoader>> {
    if is_random(order, recipe)? {
        return Ok(None);
    }
    let (path, quantization) = (order.model.clone(), recipe.quantization);
    let config = match (&order.init_adapter, AdapterConfig::of(&recipe.method, spec, &recipe.model))
    {
        (Some(folder), Some(_)) => Some(adapter::config_of(folder)?),
        (_, asked) => asked,
    };
    let maps_tables = ops.device().is_cpu()
        && recipe.batching.micro_batch >= MAPPED_HEAD_ROWS_MIN
        && config.as_ref().is_some_and(|it| !it.use_dora && !it.init_lora_weights.changes_base());
    let ops = Arc::clone(ops);
    let offloaded = offloads_embedding.then(|| spec.modules()[ModuleId::EMBEDDING.0].weight_name());
    Ok(Some(thread::spawn(move || {
        // Computed before the weights are loaded, so that the memory use of both does not add up.
        let identity = ModelFingerprint::of(&path)?;
        let stays = |name: &str| {
            let is_mapped = maps_tables && [EMBEDDING, HEAD].contains(&name);
            offloaded.as_deref() == Some(name)
                || !is_mapped && config.as_ref().is_some_and(|config| attach_reads(config, name))
        };
        let mut model = match config {
            Some(_) => load_for_adapter(&path, quantization, &*ops, &stays, streamed_blocks)?,
            None => Model::load_onto(&path, quantization, &*ops, &stays)?,
        };
        model.fingerprint = Some(identity);
        Ok(model)
    })))
}

/// Waits for the weights.
pub(super) fn loaded(weights: BaseLoader) -> Result<Model> {
    help_loader(&weights);
    weights.join().unwrap_or_else(|panic| resume_unwind(panic))
}

/// Waits for the weights, or initialises those of a model that has none.
pub(super) fn base(
    order: &TrainOrder,
    recipe: &Recipe,
    weights: Option<BaseLoader>,
    observer: &mut dyn Observer,
) -> Result<Model> {
    if let Some(weights) = weights {
        return loaded(weights);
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

/// Returns a hash of the model configuration and the file sizes. It detects a wrong model without
/// reading all weights. File names are not included, because they differ in a cache. The weights of
/// adapters that give rewards count in full.
pub(crate) fn hash_of_models(order: &TrainOrder, spec: &ModelSpec) -> Result<BlobHash> {
    let mut hasher = blake3::Hasher::new();
    // Checkpoints of the releases were hashed without this field.
    let spec = ModelSpec { dense_linears: Default::default(), ..spec.clone() };
    let shape = serde_json::to_vec(&spec).map_err(|e| EngineError::internal(e.to_string()))?;
    hasher.update(&shape);
    for size in fleetune_model::weight_file_sizes(&order.model)? {
        hasher.update(&size.to_le_bytes());
    }
    for folder in reward_model_folders(order) {
        if WholeRewardModel::read(folder)?.is_some() {
            continue;
        }
        let path = folder.join("adapter_model.safetensors");
        File::open(&path)
            .and_then(|file| hasher.update_reader(file))
            .map_err(|e| EngineError::io(&path, e))?;
    }
    Ok(BlobHash(*hasher.finalize().as_bytes()))
}
