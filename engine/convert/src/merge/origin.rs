//! Record of the inputs and settings of a merge, saved with the result.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use fleetune_model::files_of;
use fleetune_shared::BlobHash;
use fleetune_shared::phase::Phase;
use fleetune_shared::progress::ProgressReader;
use serde::Serialize;
use serde_json::Value;

use crate::{EngineError, Result};

const FILE: &str = "origin.json";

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
        Self::of(role, path, files_of(path)?.iter().map(std::path::PathBuf::as_path))
    }

    /// Describes a PEFT folder.
    pub(super) fn adapter(path: &Path) -> Result<Self> {
        let files = ["adapter_config.json", "adapter_model.safetensors"].map(|f| path.join(f));
        Self::of("adapter", path, files.iter().map(std::path::PathBuf::as_path))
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
        let path = folder.join(FILE);
        let text = serde_json::to_string_pretty(self).map_err(std::io::Error::other);
        text.and_then(|text| std::fs::write(&path, text + "\n"))
            .map_err(|e| EngineError::io(&path, e))
    }
}
