//! Writing the files of a model in the format of transformers.

use std::path::Path;

use fleetune_data::{ModelFormat, Tokenizer};
use fleetune_spec::ModelSpec;
use safetensors::tensor::Dtype;
use serde_json::{Map, Value};

use crate::weights::files::{
    CONFIG, Layout, companions, copy_companion, copy_json, join_templates,
};
use crate::weights::stored::Stored;
use crate::weights::tensor_file::TensorFile;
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
    save_for(Linears::Floats, dir, spec, base, dtype)
}

/// Runs [`save_config_and_tokenizer`] for a copy that keeps the 4-bit integers of `base`.
///
/// # Errors
/// If a file cannot be read or written.
pub fn save_packed_config_and_tokenizer(
    dir: &Path,
    spec: &ModelSpec,
    base: &Path,
    dtype: Dtype,
) -> Result<()> {
    save_for(Linears::Packed, dir, spec, base, dtype)
}

/// Format of the saved weights of linear layers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Linears {
    Floats,
    /// As the base stores them.
    Packed,
}

fn save_for(
    linears: Linears,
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
    let path = dir.join(CONFIG);
    match Layout::of(base)? {
        Layout::Gguf(file) => {
            // A missing tokenizer must not prevent saving the weights.
            match Tokenizer::load(&file) {
                Ok(tokenizer) => ModelFormat::from(tokenizer).portable_tokenizer()?.save(dir)?,
                Err(error) => tracing::warn!("the model is saved without a tokenizer: {error}"),
            }
            let mut config = spec.to_hf_config();
            config["torch_dtype"] = dtype.into();
            std::fs::write(&path, format!("{config:#}\n")).map_err(|e| EngineError::io(&path, e))
        }
        Layout::Folder { config, .. } => {
            for name in companions() {
                copy_companion(base, dir, name)?;
            }
            join_templates(dir)?;
            copy_json(&config, &path, |config| update_config(config, spec, dtype, linears))
        }
    }
}

/// Makes the configuration of the base describe the saved weights.
fn update_config(config: &mut Value, spec: &ModelSpec, dtype: &str, linears: Linears) {
    let update = |keys: &mut Map<String, Value>, is_text: bool| {
        // The name of the key differs between transformers 4 and 5; both read the older one.
        keys.remove("dtype");
        keys.insert("torch_dtype".into(), dtype.into());
        keys.insert("tie_word_embeddings".into(), spec.tie_word_embeddings.into());
        // LFM's spelling.
        if let Some(tied) = keys.get_mut("tie_embedding") {
            *tied = spec.tie_word_embeddings.into();
        }
        if is_text || keys.contains_key("vocab_size") {
            keys.insert("vocab_size".into(), spec.vocab_size.into());
        }
        if linears == Linears::Floats {
            keys.remove("quantization_config");
        }
        // The publisher's code is not copied; transformers has its own for every family.
        keys.remove("auto_map");
    };
    let Some(outer) = config.as_object_mut() else { return };
    let is_wrapper = spec.features.wrapper.is_some();
    update(outer, !is_wrapper);
    if let Some(Value::Object(text)) = outer.get_mut("text_config").filter(|_| is_wrapper) {
        update(text, true);
    }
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
    let entries: Vec<_> = tensors.iter().map(|(name, tensor)| tensor.entry(name)).collect();
    let mut file = TensorFile::create_with(path, &entries, own)?;
    for (_, tensor) in tensors {
        tensor.write(&mut file)?;
    }
    file.finish()
}
