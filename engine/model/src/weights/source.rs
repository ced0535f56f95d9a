//! Configuration of a base model in a safetensors folder or a GGUF file, and the tensors that it
//! implies.

use std::path::Path;

use fleetune_spec::limits::MODEL_CONFIG_BYTES_MAX;
use fleetune_spec::model_spec::ModuleSpec;
use fleetune_spec::model_spec::original_model::{
    MODEL_CARD, has_unreadable_quantization, original_model_advice,
};
use fleetune_spec::model_spec::packed::PackedConfig;
use fleetune_spec::model_spec::packed::blocks::is_packed_checkpoint;
use fleetune_spec::{ModelSpec, ModelSpecError, StoredWeights};

use crate::weights::checkpoint::{Checkpoint, FormatSettings};
use crate::weights::files::{Layout, Shard, invalid_file};
use crate::weights::gguf::GgufFile;
use crate::weights::modelopt::refuse_modelopt;
use crate::{EngineError, Result};

/// Token embedding.
pub const EMBEDDING: &str = "model.embed_tokens.weight";
/// Weight of the head, which computes the logits; absent if tied to the embedding.
pub const HEAD: &str = "lm_head.weight";
/// Weight that a reward model has in place of the head, `[1, H]`.
pub const SCORE: &str = "score.weight";

/// Reads the configuration of the model at `path` from `config.json` or the GGUF header. Reads no
/// weights, except to compare head and embedding if the configuration says that they are tied.
///
/// # Errors
/// [`EngineError::input`] if there is no model or it is not supported.
pub fn spec_of(path: &Path) -> Result<ModelSpec> {
    match Layout::of(path)? {
        Layout::Gguf(file) => Ok(GgufFile::open(&file)?.spec),
        Layout::Folder { config, shards } => {
            let spec = read_config(&config, ModelSpec::from_hf_config)?;
            refuse_modelopt(path)?;
            if shards.is_empty() || !spec.tie_word_embeddings && !is_packed_checkpoint(&spec) {
                return Ok(spec);
            }
            match open_tensors(&config, &shards) {
                Ok(checkpoint) => corrected(spec, &checkpoint),
                // Loading the weights reports the error.
                Err(_) => Ok(spec),
            }
        }
    }
}

/// Opens the files `shards` of a folder, and returns them with its configuration.
pub(super) fn open_checkpoint(config: &Path, shards: &[Shard]) -> Result<(ModelSpec, Checkpoint)> {
    let spec = read_config(config, ModelSpec::from_hf_config)?;
    config.parent().map_or(Ok(()), refuse_modelopt)?;
    let checkpoint = open_tensors(config, shards)?;
    Ok((corrected(spec, &checkpoint)?, checkpoint))
}

/// Opens the files `shards` in the number formats that the file `config` describes.
pub(super) fn open_tensors(config: &Path, shards: &[Shard]) -> Result<Checkpoint> {
    let fp8_block = read_config(config, StoredWeights::fp8_block_of)?;
    let packed = read_config(config, PackedConfig::from_hf_config)?;
    Checkpoint::open(shards, FormatSettings { fp8_block, packed })
}

/// Returns the settings of the model at `path`, if it has integers of AWQ, GPTQ or compressed-tensors.
///
/// # Errors
/// As [`spec_of`].
pub fn integer_settings(path: &Path) -> Result<Option<PackedConfig>> {
    let Layout::Folder { config, .. } = Layout::of(path)? else { return Ok(None) };
    Ok(read_config(&config, PackedConfig::from_hf_config)?.filter(PackedConfig::has_integers))
}

/// Returns `spec` with what only the files can tell.
fn corrected(spec: ModelSpec, checkpoint: &Checkpoint) -> Result<ModelSpec> {
    let spec = with_own_head(spec, checkpoint)?;
    Ok(if is_packed_checkpoint(&spec) { checkpoint.with_own_blocks(spec) } else { spec })
}

/// Corrects `tie_word_embeddings` of `spec`: a head that differs from the embedding is used even if
/// the configuration says that they are tied, as in transformers.
fn with_own_head(spec: ModelSpec, checkpoint: &Checkpoint) -> Result<ModelSpec> {
    if !spec.tie_word_embeddings {
        return Ok(spec);
    }
    let in_file = |wanted: &str| {
        let mut names = checkpoint.tensors().map(|(part, _)| part.name);
        names.find(|name| spec.canonical_name(name).is_some_and(|name| name == wanted))
    };
    let tied = match (in_file(HEAD), in_file(EMBEDDING)) {
        // The codes of a packed weight have another name, and never equal a table of floats.
        (Some(head), Some(embedding)) => {
            [&head, &embedding].iter().all(|name| checkpoint.shards.dtype(name).is_some())
                && checkpoint.shards.same(&head, &embedding)?
        }
        _ => true,
    };
    Ok(ModelSpec { tie_word_embeddings: tied, ..spec })
}

/// Returns a warning if `spec`, the configuration of the model at `path`, has a head although
/// `config.json` says that it is tied.
///
/// # Errors
/// As [`spec_of`].
pub fn head_warning(path: &Path, spec: &ModelSpec) -> Result<Option<String>> {
    let Layout::Folder { config, .. } = Layout::of(path)? else { return Ok(None) };
    let denied = !spec.tie_word_embeddings
        && read_config(&config, ModelSpec::from_hf_config)?.tie_word_embeddings;
    Ok(denied.then(|| {
        format!(
            "{}: `tie_word_embeddings` is true, but the weights hold an {HEAD} that differs from {EMBEDDING}; it is \
             used as the head. Set `tie_word_embeddings` to false to confirm that, or remove the tensor",
            config.display()
        )
    }))
}

/// Refuses a whole reward model by its configuration, for a model whose weights are elsewhere.
///
/// # Errors
/// [`EngineError::input`] if it is one, and as [`spec_of`].
pub fn refuse_classifier(path: &Path) -> Result<()> {
    if is_classifier(path)? { Err(whole_reward_model(path)) } else { Ok(()) }
}

/// Returns whether the configuration of a model is that of a whole reward model.
pub(crate) fn is_classifier(path: &Path) -> Result<bool> {
    let Layout::Folder { config, .. } = Layout::of(path)? else { return Ok(false) };
    // Other mistakes of the file are left to `spec_of`.
    let keys = read_config(&config, |text| Ok(serde_json::from_str::<serde_json::Value>(text)))?;
    let keys = keys.unwrap_or_default();
    Ok(keys["architectures"][0]
        .as_str()
        .is_some_and(|it| it.ends_with("ForSequenceClassification")))
}

pub(super) fn whole_reward_model(path: &Path) -> EngineError {
    let why = "is a whole reward model, which scores texts and writes none; name it under \
               `rewards`, serve it, or name its base and its adapter";
    invalid_file(path, why)
}

pub(super) fn read_config<T>(
    config: &Path,
    parse: fn(&str) -> Result<T, ModelSpecError>,
) -> Result<T> {
    let io = |e| EngineError::io(config, e);
    let bytes = std::fs::metadata(config).map_err(io)?.len();
    if bytes > MODEL_CONFIG_BYTES_MAX {
        let limit = MODEL_CONFIG_BYTES_MAX >> 20;
        return Err(invalid_file(
            config,
            &format!("has {bytes} bytes, expected at most {limit} MiB"),
        ));
    }
    let text = std::fs::read_to_string(config).map_err(io)?;
    let folder = config.parent().unwrap_or(config);
    parse(&text).map_err(|error| match advice_of_card(folder, &text) {
        Some(advice) => invalid_file(folder, &format!("{error}; {advice}")),
        None => invalid_file(folder, &error.to_string()),
    })
}

/// Names the original of the model in `folder`, if its `config` has a quantisation that cannot be read.
/// A card that cannot be read only costs this advice.
#[must_use]
pub fn advice_of_card(folder: &Path, config: &str) -> Option<String> {
    let card = folder.join(MODEL_CARD);
    let is_small =
        card.metadata().is_ok_and(|it| it.is_file() && it.len() <= MODEL_CONFIG_BYTES_MAX);
    let is_wanted = is_small && has_unreadable_quantization(config);
    original_model_advice(&is_wanted.then(|| std::fs::read_to_string(card))?.ok()?)
}

/// Returns the shape of the table `name`, which is [`EMBEDDING`] or [`HEAD`].
pub(crate) fn table_shape(spec: &ModelSpec, name: &str) -> [usize; 2] {
    [if name == HEAD { spec.head_rows() } else { spec.vocab_size }, spec.hidden_size]
}

/// Returns names and shapes of all tensors of a model with this configuration.
pub fn expected_tensors(spec: &ModelSpec) -> Vec<(String, Vec<usize>)> {
    spec.stored_modules().iter().flat_map(ModuleSpec::tensors).collect()
}
