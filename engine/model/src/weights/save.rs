//! Writing the files of a model in the format of transformers.

use std::path::Path;

use fleetune_data::Tokenizer;
use fleetune_shared::ModelSpec;
use safetensors::tensor::Dtype;

use crate::weights::files::{
    CONFIG, Layout, companions, copy_companion, join_templates, read_json,
};
use crate::weights::stored::Stored;
use crate::weights::tensor_file::{TensorEntry, TensorFile};
use crate::{EngineError, Result};

/// Writes all files of [`crate::save()`] except the weights, which have the dtype `dtype`.
///
/// # Errors
/// If a file cannot be read or written.
pub fn save_config_and_tokenizer(
    dir: &Path,
    spec: &ModelSpec,
    base: &Path,
    dtype: Dtype,
) -> Result<()> {
    let dtype = match dtype {
        Dtype::F16 => "float16",
        Dtype::BF16 => "bfloat16",
        _ => "float32",
    };
    let config = match Layout::of(base)? {
        Layout::Gguf(file) => {
            // A missing tokenizer must not prevent saving the weights.
            match Tokenizer::load(&file) {
                Ok(tokenizer) => tokenizer.save(dir)?,
                Err(error) => tracing::warn!("the model is saved without a tokenizer: {error}"),
            }
            let mut config = spec.to_hf_config();
            config["torch_dtype"] = dtype.into();
            config
        }
        Layout::Folder { config, .. } => {
            for name in companions() {
                copy_companion(base, dir, name)?;
            }
            join_templates(dir)?;
            let mut value = read_json(&config)?;
            if let Some(keys) = value.as_object_mut() {
                // The name of the key differs between transformers 4 and 5; both read the older
                // one.
                keys.remove("dtype");
                keys.insert("torch_dtype".into(), dtype.into());
                keys.insert("tie_word_embeddings".into(), spec.tie_word_embeddings.into());
                keys.insert("vocab_size".into(), spec.vocab_size.into());
                // The saved weights are not quantised.
                keys.remove("quantization_config");
            }
            value
        }
    };
    let path = dir.join(CONFIG);
    std::fs::write(&path, format!("{config:#}\n")).map_err(|e| EngineError::io(&path, e))
}

/// Writes f32 and bf16 tensors in the format of transformers and PEFT. `own` is a key and text
/// added to the file's metadata, which both libraries ignore.
pub(crate) fn write_tensors<'a, S: Into<Stored<'a>>>(
    path: &Path,
    tensors: impl Iterator<Item = (&'a str, S)>,
    own: Option<(&str, String)>,
) -> Result<()> {
    let tensors: Vec<(&str, Stored<'_>)> =
        tensors.map(|(name, tensor)| (name, tensor.into())).collect();
    let entry = |(name, tensor): &(&str, Stored<'_>)| TensorEntry {
        name: (*name).to_owned(),
        dtype: tensor.dtype(),
        shape: tensor.dims().to_vec(),
    };
    let entries: Vec<_> = tensors.iter().map(entry).collect();
    let mut file = TensorFile::create_with(path, &entries, own)?;
    for (_, tensor) in tensors {
        tensor.write(&mut file)?;
    }
    file.finish()
}
