//! Record of the inputs and settings of a merge, saved with the result.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use fleetune_model::adapter::MERGE_RECORD;
use fleetune_model::files_of;
use fleetune_shared::phase::Phase;
use fleetune_shared::progress::ProgressReader;
use fleetune_shared::{BlobHash, MergeOnto};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::rounding::MergedChange;
use crate::{EngineError, Result};

/// Inputs and settings of a merge.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Origin {
    /// Name of the method.
    pub(super) method: String,
    /// All other settings that affect the result.
    pub(super) parameters: Value,
    pub(super) parents: Vec<Parent>,
}

/// Model or adapter used as input.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Parent {
    role: &'static str,
    /// Path as given by the user.
    path: String,
    /// Hashes by file name.
    files: BTreeMap<String, BlobHash>,
}

impl Parent {
    /// Describes a model folder or a GGUF file.
    pub(super) fn model(role: &'static str, path: &Path) -> Result<Self> {
        Self::of(role, path, files_of(path)?.iter().map(PathBuf::as_path))
    }

    /// Describes a PEFT folder.
    pub(super) fn adapter(path: &Path) -> Result<Self> {
        let files = ["adapter_config.json", "adapter_model.safetensors"].map(|f| path.join(f));
        Self::of("adapter", path, files.iter().map(PathBuf::as_path))
    }

    fn of<'a>(
        role: &'static str,
        path: &Path,
        files: impl Iterator<Item = &'a Path>,
    ) -> Result<Self> {
        let hash = |file: &Path| {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let io = |e| EngineError::io(file, e);
            let mut hasher = blake3::Hasher::new();
            hasher.update_reader(ProgressReader(File::open(file).map_err(io)?)).map_err(io)?;
            Ok((name, BlobHash(*hasher.finalize().as_bytes())))
        };
        let _phase = Phase::begin("hashing the inputs", 0);
        let files = files.map(hash).collect::<Result<_>>()?;
        Ok(Self { role, path: path.display().to_string(), files })
    }
}

impl Origin {
    /// Writes `origin.json`.
    pub(super) fn save(&self, folder: &Path) -> Result<()> {
        self.save_with(folder, None)
    }

    /// Writes `origin.json`, with what is kept of a merged adapter.
    pub(super) fn save_with(&self, folder: &Path, change: Option<MergedChange>) -> Result<()> {
        #[derive(Serialize)]
        struct Content<'a> {
            #[serde(flatten)]
            origin: &'a Origin,
            #[serde(skip_serializing_if = "Option::is_none")]
            change: Option<MergedChange>,
        }
        let path = folder.join(MERGE_RECORD);
        let text = serde_json::to_string_pretty(&Content { origin: self, change })
            .map_err(std::io::Error::other);
        text.and_then(|text| std::fs::write(&path, text + "\n"))
            .map_err(|e| EngineError::io(&path, e))
    }
}

/// Record of a merged adapter in `origin.json`.
pub(crate) struct AdapterMerge {
    pub(crate) onto: MergeOnto,
    /// `None` before version 0.6.0.
    change: Option<MergedChange>,
    base: PathBuf,
    base_files: BTreeMap<String, BlobHash>,
}

impl AdapterMerge {
    /// Reads the record of the model at `model`; `None` if it has none, or that of another method.
    pub(crate) fn read(model: &Path) -> Result<Option<Self>> {
        let path = model.join(MERGE_RECORD);
        let bytes = match std::fs::read(&path) {
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            content => content.map_err(|e| EngineError::io(&path, e))?,
        };
        Self::parse(&bytes).map_err(|why| EngineError::input(format!("{}: {why}", path.display())))
    }

    fn parse(bytes: &[u8]) -> serde_json::Result<Option<Self>> {
        let origin: Value = serde_json::from_slice(bytes)?;
        if origin["method"] != "merge" {
            return Ok(None);
        }
        let base = &origin["parents"][0];
        Ok(Some(Self {
            onto: Deserialize::deserialize(&origin["parameters"]["onto"])?,
            change: Deserialize::deserialize(&origin["change"])?,
            base: Deserialize::deserialize(&base["path"])?,
            base_files: Deserialize::deserialize(&base["files"])?,
        }))
    }

    /// Returns what the merge kept of the adapter.
    pub(crate) fn change(&self) -> Result<MergedChange> {
        let why = "an earlier version merged it, and may have rounded a small change away; merge it again";
        self.change.ok_or_else(|| EngineError::input(why))
    }

    /// Returns the base: the `given` one, or else the recorded path from the current folder or from one
    /// above `model`.
    ///
    /// # Errors
    /// If the base is gone, or has other weights than at the merge.
    pub(crate) fn find_base(&self, model: &Path, given: Option<&Path>) -> Result<PathBuf> {
        let folders = std::iter::once(Path::new("")).chain(model.ancestors().skip(1));
        let recorded = folders.map(|folder| folder.join(&self.base)).find(|path| path.exists());
        let why = match given.map(Path::to_owned).or(recorded) {
            Some(path) => {
                if weight_hashes(&Parent::model("base", &path)?.files)
                    == weight_hashes(&self.base_files)
                {
                    return Ok(path);
                }
                format!("{} has other weights than the base of the merge", path.display())
            }
            // After a merge on the fleet, the recorded path is a temporary one of an agent.
            None => "the base of the merge was not found".to_owned(),
        };
        Err(EngineError::input(format!("{why}; name the base with --base to measure it")))
    }
}

/// Returns the hashes of a model's shards, or of its single GGUF file.
fn weight_hashes(files: &BTreeMap<String, BlobHash>) -> BTreeSet<BlobHash> {
    let weights =
        files.iter().filter(|(name, _)| files.len() == 1 || name.ends_with(".safetensors"));
    weights.map(|(_, hash)| *hash).collect()
}

/// Returns whether `model` is the result of merging an adapter.
///
/// # Errors
/// If its `origin.json` cannot be read.
pub fn is_merged_adapter(model: &Path) -> Result<bool> {
    Ok(AdapterMerge::read(model)?.is_some())
}
