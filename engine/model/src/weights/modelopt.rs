//! Checkpoints of NVIDIA's Model Optimizer, whose `config.json` may not say that they are quantised.

use std::path::Path;

use crate::weights::files::{Layout, invalid_file, read_json};
use crate::weights::shards::Shards;
use crate::{EngineError, Result};

const QUANT_CONFIG: &str = "hf_quant_config.json";

/// Refuses the model in `folder` if its `hf_quant_config.json` names a format of weights, such as NVFP4.
///
/// # Errors
/// [`EngineError::input`] with the format and the way out; also if the file cannot be read.
pub fn refuse_modelopt(folder: &Path) -> Result<()> {
    let path = folder.join(QUANT_CONFIG);
    if !path.try_exists().map_err(|e| EngineError::io(&path, e))? {
        return Ok(());
    }
    let config = read_json(&path)?;
    let keys = config.get("quantization").unwrap_or(&config);
    let Some(format) = keys["quant_algo"].as_str() else { return Ok(()) };
    // A dequantised copy may still have the file.
    if let Layout::Folder { shards, .. } = Layout::of(folder)?
        && !shards.is_empty()
        && !Shards::open(&shards)?.shapes().any(|(name, ..)| name.ends_with(".weight_scale"))
    {
        return Ok(());
    }
    let why = format!(
        "the weights are in ModelOpt's format {}, which cannot be read; use the model they were made from, with \
         `load_in_4bit: true` if memory is short",
        format.escape_debug()
    );
    Err(invalid_file(&path, &why))
}
