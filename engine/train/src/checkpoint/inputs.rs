//! Contents of a run's files, by which a resumed run knows them under any name.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use fleetune_data::sources::images::{hash_with_images, options_of_run};
use fleetune_model::ModelFingerprint;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::resume::RESUME_REMEDY;
use fleetune_shared::recipe::keys::{Key, Topic};
use fleetune_shared::recipe::settings::scorer::{HasScorers, ScorerRole};
use fleetune_shared::{BlobHash, DecodeLimits, InputSlot, TrainOrder};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::manifest;
use super::state::{STATE, not_resumable, require_same};
use crate::encoder_folders::{encoder_folders, reward_model_folders};
use crate::{EngineError, Result};

/// Part of `state.json`. Checkpoints of versions before 0.4.0 lack it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inputs {
    /// Hashes by the key that names the files. Training rows count by their tokens instead.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    files: BTreeMap<String, BlobHash>,
    /// Identity of the base, unless its weights are random.
    #[serde(skip_serializing_if = "Option::is_none")]
    base: Option<ModelFingerprint>,
    /// Rows of `max_length` in a pass, if the run splits its micro-batches on a GPU. Versions before 0.5.0
    /// pass them whole.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pass_rows: Option<usize>,
    /// Absent if a version before 0.6.0 has trained the run, whose rows then share no prompt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shared_prompts: Option<SharedPrompts>,
    /// Whether the model is recurrent, and its rows may share prompts. Before 0.7.0 they never do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) recurrent_rows_share: bool,
    /// Whether the run has begun on a GPU, and [fills its passes](crate::filled_passes) there. Versions
    /// before 0.7.0 do not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) fills_passes: bool,
    /// Limits of the decoder of the tasks, if they follow the memory. Before 0.7.0 they never do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) task_decoder: Option<DecodeLimits>,
    /// Sizes of online RL. Absent while a run keeps those with which a version before 0.8.0 has begun it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rollouts: Option<RolloutSizes>,
    /// Whether the process that wrote the checkpoint multiplied in INT8. Its device and memory decide that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) int8_products: bool,
    /// Whether the run has found that INT8 spoils its gradient, and so multiplies in floats for good.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_left_int8: bool,
}

/// Sizes that online RL has taken from its memory. They decide the rounding on a GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RolloutSizes {
    /// As [`Inputs::pass_rows`]. With that key, older versions would plan their memory for passes that
    /// they do not make.
    pub(crate) pass_rows: Option<usize>,
    /// Limits of the decoder for the longest prompt.
    pub(crate) decoder: DecodeLimits,
}

/// Record of a run whose rows may compute a common prompt once.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SharedPrompts {
    /// Whether a pass may exceed the largest micro-batch of the rows, up to the estimated size.
    pub(crate) grows: bool,
    /// Tokens that the completed steps did not have to compute.
    pub(crate) tokens: u64,
}

impl Inputs {
    /// Hashes the adapters of an order, and the files of its evaluations.
    pub(crate) fn of(order: &TrainOrder, base: Option<ModelFingerprint>) -> Result<Self> {
        let mut files = BTreeMap::new();
        let mut add = |key: &str, paths: &[PathBuf], hash: &dyn Fn(&Path) -> Result<BlobHash>| {
            let mut hasher = blake3::Hasher::new();
            for path in paths {
                hasher.update(&hash(path)?.0);
            }
            if !paths.is_empty() {
                files.insert(key.into(), BlobHash(*hasher.finalize().as_bytes()));
            }
            Ok::<_, EngineError>(())
        };
        let hash_of_rows = |path: &Path| -> Result<BlobHash> {
            let options =
                options_of_run(&order.recipe, &order.model, order.init_adapter.as_deref())?;
            hash_with_images(path, &options)?.map_or_else(|| hash_of_file(path), Ok)
        };
        add(InputSlot::HeldOut.key(), &order.data.held_out, &hash_of_rows)?;
        add(InputSlot::Tasks.key(), order.data.tasks.as_slice(), &hash_of_rows)?;
        add(InputSlot::Adapter.key(), order.init_adapter.as_slice(), &hash_of_adapter)?;
        let encoders = encoder_folders(order);
        let hash_of_scorer = |folder: &Path| {
            if encoders.values().any(|it| it == folder) {
                return hash_of_files(&fleetune_model::encoder::files::encoder_files(folder)?);
            }
            hash_of_reward_model(folder)
        };
        let models = reward_model_folders(order).to_vec();
        for (role, mut folders) in [(ScorerRole::Reward, models), (ScorerRole::Metric, Vec::new())]
        {
            let scorers = order.recipe.scorers_as(role).iter();
            folders.extend(scorers.filter_map(|it| encoders.get(&it.encoder()?.model)).cloned());
            add(role.key(), &folders, &hash_of_scorer)?;
        }
        Ok(Self { files, base, ..Self::default() })
    }

    /// Reads those of the checkpoint in `folder`.
    pub(crate) fn read(folder: &Path) -> Result<Self> {
        read_json(&folder.join(STATE))
    }

    /// Checks that these files of `order` are those of the checkpoint in `folder`, which has the
    /// recipe `earlier`. `is_base` tells whether the order's base has a fingerprint.
    pub(crate) fn check_resumes(
        &self,
        order: &TrainOrder,
        (folder, earlier): (&Path, &RecipeKeys),
        is_base: impl FnOnce(&ModelFingerprint) -> Result<bool>,
    ) -> Result<()> {
        let then = Self::read(folder)?;
        if !then.base.as_ref().map_or(Ok(true), is_base)? {
            let why = format!("the base model had other weights; {RESUME_REMEDY}");
            return Err(not_resumable(folder, why));
        }
        for (key, now) in Key::all().filter_map(|key| Some((key, self.files.get(key.name())?))) {
            let name = key.name();
            let selects_result =
                key.topic() == Topic::Evaluation && order.recipe.evaluation.selects_result();
            if let Some(then) = then.files.get(name) {
                require_same(folder, &format!("the content of `{name}`"), *then, *now)?;
            } else if selects_result && earlier.differs_in(order.recipe.keys(), key) {
                let then = earlier.written(key).unwrap_or_default();
                let why = format!(
                    "`{name}` was {then}, and the checkpoint has no hash of these rows, which \
                     select the result; name them as before"
                );
                return Err(not_resumable(folder, why));
            }
        }
        Ok(())
    }
}

pub(crate) fn hash_of_file(path: &Path) -> Result<BlobHash> {
    Ok(manifest::hash(path)?.0)
}

fn hash_of_reward_model(folder: &Path) -> Result<BlobHash> {
    if fleetune_model::WholeRewardModel::read(folder)?.is_none() {
        return hash_of_adapter(folder);
    }
    hash_of_files(&fleetune_model::files_of(folder)?)
}

fn hash_of_files(paths: &[PathBuf]) -> Result<BlobHash> {
    let mut hasher = blake3::Hasher::new();
    for path in paths {
        hasher.update(&hash_of_file(path)?.0);
    }
    Ok(BlobHash(*hasher.finalize().as_bytes()))
}

/// Hashes weights and settings, but not the path of the base, which people edit after a move.
pub(crate) fn hash_of_adapter(folder: &Path) -> Result<BlobHash> {
    let mut keys: Map<String, Value> = read_json(&folder.join("adapter_config.json"))?;
    keys.shift_remove("base_model_name_or_path");
    keys.sort_keys();
    let mut hasher = blake3::Hasher::new();
    hasher.update(&hash_of_file(&folder.join("adapter_model.safetensors"))?.0);
    hasher.update(Value::Object(keys).to_string().as_bytes());
    Ok(BlobHash(*hasher.finalize().as_bytes()))
}

pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T> {
    let read = fs::read(path).and_then(|text| Ok(serde_json::from_slice(&text)?));
    read.map_err(|e| EngineError::io(path, e))
}

pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    let text = serde_json::to_vec(value).map_err(std::io::Error::other);
    text.and_then(|text| fs::write(path, text)).map_err(|e| EngineError::io(path, e))
}
