//! Outlines: the files of a result without its weights.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_data::FormatFiles;
use fleetune_model::adapter::{self, Adapter};
use fleetune_model::{mark_as_classifier, save_config_and_tokenizer, write_stop_tokens};
use fleetune_shared::{AdapterConfig, ModelSpec};
use safetensors::Dtype;

use crate::{EngineError, Result};

/// File with the configuration of an adapter's base, which gives the shapes of its tensors.
const BASE: &str = "outline_base.json";

/// All that is known of a result before its job has run.
#[derive(Clone, Debug)]
pub(super) struct Outline {
    pub(super) base: PathBuf,
    pub(super) spec: ModelSpec,
    /// `None` for a whole model.
    pub(super) adapter: Option<AdapterConfig>,
    /// Whether it is a reward model.
    pub(super) scores: bool,
    pub(super) format: Arc<FormatFiles>,
    pub(super) stop_ids: Vec<u32>,
}

impl Outline {
    pub(super) fn write(&self, folder: &Path) -> Result<()> {
        let io = |error| EngineError::io(folder, error);
        fs::create_dir_all(folder).map_err(io)?;
        let Some(config) = &self.adapter else {
            save_config_and_tokenizer(folder, &self.spec, &self.base, Dtype::F32)?;
            if self.scores {
                mark_as_classifier(folder)?;
            }
            self.format.write(folder)?;
            return write_stop_tokens(folder, &self.stop_ids);
        };
        let plain = config.init_lora_weights.changes_base().then(|| config.with_doubled_rank());
        let saved = plain.as_ref().unwrap_or(config).for_peft(&self.spec);
        let saved = saved.map_err(|error| EngineError::input(format!("adapter: {error}")))?;
        fs::write(folder.join("adapter_config.json"), saved.to_json().to_string()).map_err(io)?;
        fs::write(folder.join(BASE), serde_json::json!(self.spec).to_string()).map_err(io)?;
        Ok(self.format.write(folder)?)
    }
}

/// Reads an adapter without its weights. Unless it is an outline, it is taken to be trained on `base`.
pub(super) fn read_adapter(folder: &Path, base: &ModelSpec) -> Result<Adapter> {
    let path = folder.join(BASE);
    let own = match fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
        Err(error) if error.kind() == ErrorKind::NotFound => base.clone(),
        read => read.map_err(|error| EngineError::io(&path, error))?,
    };
    let shapes = Adapter::expected_shapes(&own, adapter::config_of(folder)?);
    shapes.map_err(|error| error.at(folder.display()))
}
