//! Identity of the model from which a quantised base was made, stored in the metadata of its file.
//! Checkpoints and adapters are thus the same with the original and with the quantised base.

use std::path::Path;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::weights::files::{Layout, invalid_file};
use crate::weights::shards::metadata;
use crate::{EngineError, Result};

/// Key in the metadata.
pub(crate) const KEY: &str = "fleetune.origin";

/// Identity of an original model. `F` is its fingerprint.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Origin<F> {
    pub(crate) fingerprint: F,
    /// See [`weight_file_sizes`].
    pub(crate) file_sizes: Vec<u64>,
}

impl<F: DeserializeOwned> Origin<F> {
    /// Returns the origin of the model at `path`; `None` unless it is a quantised base.
    pub(crate) fn stored_in(path: &Path) -> Result<Option<Self>> {
        let Layout::Folder { shards, .. } = Layout::of(path)? else { return Ok(None) };
        let [shard] = &shards[..] else { return Ok(None) };
        let origin = metadata(&shard.path, KEY)?.map(|text| serde_json::from_str(&text));
        origin.transpose().map_err(|e| invalid_file(&shard.path, &format!("metadata `{KEY}`: {e}")))
    }
}

/// Returns the sizes in bytes of a model's weight files, sorted. For a quantised base they are
/// those of the model that it was made from.
///
/// # Errors
/// As [`files_of`](crate::files_of).
pub fn weight_file_sizes(path: &Path) -> Result<Vec<u64>> {
    if let Some(origin) = Origin::<IgnoredAny>::stored_in(path)? {
        return Ok(origin.file_sizes);
    }
    let files = match Layout::of(path)? {
        Layout::Gguf(file) => vec![file],
        Layout::Folder { shards, .. } => shards.into_iter().map(|shard| shard.path).collect(),
    };
    let files = files
        .iter()
        .filter(|file| file.extension().is_some_and(|e| e == "safetensors" || e == "gguf"));
    let size = |file| Ok(std::fs::metadata(file).map_err(|e| EngineError::io(file, e))?.len());
    let mut sizes = files.map(|file| size(file.as_path())).collect::<Result<Vec<_>>>()?;
    sizes.sort_unstable();
    Ok(sizes)
}
