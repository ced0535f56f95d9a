//! Models of the hub, stored in the cache folder of Python's `huggingface_hub`, so that each model
//! is downloaded once for both.
//!
//! ```text
//!   ~/.cache/huggingface/hub/models--ORG--NAME/refs/main              commit
//!                                             /snapshots/COMMIT/…     files
//! ```

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_shared::ModelSpec;

use super::{Hub, Kind};
use crate::Failure;
use crate::output::{Output, Progress};

/// Minimum size of files whose download is shown.
const SHOWN_BYTES_MIN: u64 = 8 << 20;
/// Revision that is used unless another one is named as `ORG/NAME@REVISION`.
const MAIN: &str = "main";

const CONFIGURATION: &str = "config.json";

/// Files of a model to download.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModelFiles {
    /// Only the configuration, which is enough for estimates.
    Configuration,
    /// Everything but the weights.
    Tokenizer,
    /// Everything that is needed to train or to generate.
    All,
}

impl ModelFiles {
    fn wants(self, name: &str) -> bool {
        let is_weight = |name: &str| {
            // Other weights in the same repository are copies for other programs.
            name == "model.safetensors"
                || (name.starts_with("model-") && name.ends_with(".safetensors"))
        };
        let is_template = name.ends_with(".jinja") && !name.contains("..");
        match self {
            Self::Configuration => name == CONFIGURATION,
            Self::Tokenizer => {
                is_template
                    || (name.ends_with(".json")
                        && !name.contains('/')
                        && name != "trainer_state.json")
            }
            Self::All => is_weight(name) || Self::Tokenizer.wants(name),
        }
    }
}

/// Returns the folder of Python's `huggingface_hub`.
fn python_home() -> Option<PathBuf> {
    let home = || set("HOME").map(|home| home.join(".cache"));
    let base = || set("XDG_CACHE_HOME").or_else(home).map(|cache| cache.join("huggingface"));
    set("HF_HOME").or_else(base)
}

fn set(key: &str) -> Option<PathBuf> {
    std::env::var_os(key).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Returns the cache folder of Python's `huggingface_hub`.
pub(super) fn python_cache() -> Option<PathBuf> {
    set("HF_HUB_CACHE").or_else(|| Some(python_home()?.join("hub")))
}

/// Returns the token that `hf auth login` saved.
pub(super) fn python_token() -> Option<String> {
    let path = set("HF_TOKEN_PATH").or_else(|| Some(python_home()?.join("token")))?;
    let token = fs::read_to_string(path).ok()?;
    Some(token.trim().to_owned()).filter(|token| !token.is_empty())
}

impl Hub {
    /// Returns the folder of a model, such as `Qwen/Qwen2.5-0.5B` or `ORG/NAME@REVISION`. Downloads
    /// missing files. Without a network, it uses the files that were downloaded last.
    pub(crate) fn model(
        &self,
        name: &str,
        files: ModelFiles,
        output: &Output,
    ) -> Result<PathBuf, Failure> {
        let (id, revision) = name.split_once('@').unwrap_or((name, MAIN));
        let folder = self.models.join(format!("models--{}", id.replace('/', "--")));
        let reference = folder.join("refs").join(revision);
        let known = || {
            let sha = fs::read_to_string(&reference).ok()?;
            let snapshot = folder.join("snapshots").join(sha.trim());
            snapshot.join("config.json").exists().then_some(snapshot)
        };
        if self.offline {
            return known().ok_or_else(|| {
                Failure::new("hub", format!("{id}: not in {}", self.models.display()))
                    .hint("HF_HUB_OFFLINE is set; download the model without it first")
            });
        }
        let repository = match self.repository(Kind::Model, id, revision) {
            Ok(repository) => repository,
            Err(failure) => {
                let Some(snapshot) = known().filter(|_| failure.is_network()) else {
                    return Err(failure);
                };
                output.note(&format!("{id}: the hub does not answer, using the downloaded files"));
                return Ok(snapshot);
            }
        };
        let snapshot = folder.join("snapshots").join(&repository.sha);
        let mut names: Vec<_> = repository.files().filter(|name| files.wants(name)).collect();
        if files == ModelFiles::All && !names.iter().any(|name| name.ends_with(".safetensors")) {
            return Err(Failure::new(
                "hub",
                format!("{id}: the repository has no model.safetensors"),
            )
            .hint("weights in other formats cannot be read; look for a converted copy"));
        }
        // A model that cannot be trained is refused before its weights are downloaded.
        names.sort_by_key(|name| *name != CONFIGURATION);
        for name in names {
            let mut progress = Progress::bytes(output, &format!("{id}: {name}"));
            let (sha, path) = (&repository.sha, snapshot.join(name));
            self.file(Kind::Model, id, sha, name, &path, &mut |done, total| {
                if total >= SHOWN_BYTES_MIN {
                    progress.at(done, total, "");
                }
            })?;
            progress.clear();
            if name == CONFIGURATION && files == ModelFiles::All {
                let text = fs::read_to_string(&path).map_err(|error| Failure::io(&path, &error))?;
                ModelSpec::from_hf_config(&text)
                    .map_err(|error| Failure::new("input", format!("{id}: {error}")))?;
            }
        }
        write_reference(&reference, &repository.sha)
            .map_err(|error| Failure::io(&reference, &error))?;
        Ok(snapshot)
    }
}

fn write_reference(path: &Path, sha: &str) -> std::io::Result<()> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    fs::write(path, sha)
}
