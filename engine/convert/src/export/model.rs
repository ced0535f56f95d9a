//! Export of complete models to GGUF, tensor by tensor.

use std::path::Path;

use fleetune_compute::memory;
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices;
use fleetune_data::{Tokenizer, gguf_header};
use fleetune_model::{WeightFiles, gguf_name, interleave_rope_rows};
use fleetune_shared::{GgufValue, ModelSpec, RopeScaling};
use serde_json::Value as Json;

use super::file::{Entry, GgufWriter};
use super::file_type::{TensorPlace, TensorType};
use super::{ExportSummary, FileType, llama_cpp, metadata, tokenizer, write_atomically};
use crate::{EngineError, Result};

/// Exports the model at `model`, a folder or GGUF file, with its tokenizer to the file `out`.
///
/// Matrices are stored as in llama.cpp's files of type `kind`, vectors as f32. Needs memory for two copies of the largest
/// tensor.
///
/// # Errors
/// [`EngineError::input`] if the model or its tokenizer cannot be read or represented in GGUF. No
/// file is left in this case.
pub fn export_model(model: &Path, out: &Path, kind: FileType) -> Result<ExportSummary> {
    let files = WeightFiles::open(model)?;
    let spec = files.spec();
    if let Some(what) = llama_cpp::unloadable(spec) {
        return Err(EngineError::input(format!(
            "{}: llama.cpp cannot load a {} model with {what}; serve it with transformers",
            model.display(),
            spec.gguf_architecture()
        )));
    }
    let tokenizer = Tokenizer::load(model)?;
    tokenizer.check_fits(spec)?;
    let json = tokenizer.to_json()?;
    let name = name_of(model, &json)?;
    let mut keys = metadata::for_model(spec, &name, kind);
    keys.extend(tokenizer::for_model(model, spec)?);
    let mut entries = Vec::new();
    let factors = rotary_factors(spec)?;
    for (name, factors) in &factors {
        let shape = factors.dims().to_vec();
        entries.push(Entry { name: (*name).into(), shape, kind: TensorType::F32 });
    }
    let tensors = files.tensors();
    for (name, shape) in &tensors {
        let name = named(name, spec)?;
        let (layers, is_tied) = (spec.num_hidden_layers, spec.tie_word_embeddings);
        let kind = kind.for_tensor(&TensorPlace { name: &name, shape, layers, is_tied });
        entries.push(Entry { name, shape: shape.clone(), kind });
    }
    let (count, bytes) = write_atomically(out, |path| {
        let count = entries.len();
        let mut file = GgufWriter::create(path, &keys, entries)?;
        for (_, factors) in &factors {
            file.put(factors)?;
        }
        for (name, _) in &tensors {
            memory::check()?;
            file.put(&as_stored(name, files.read(name)?, spec)?)?;
        }
        file.finish()?;
        let read = ModelSpec::from_gguf(&gguf_header(path)?);
        let read = read.map_err(|error| EngineError::internal(error.to_string()))?;
        match first_mismatch(&read, spec) {
            None => Ok(count),
            Some(what) => Err(EngineError::input(format!(
                "{}: GGUF cannot represent this model's {what}, so llama.cpp would compute something else",
                model.display()
            ))),
        }
    })?;
    Ok(ExportSummary {
        path: out.to_owned(),
        kind: "model",
        architecture: spec.gguf_architecture().into(),
        tensors: count,
        bytes,
        warnings: llama_cpp::differences(spec, &json, &name),
    })
}

/// Returns `general.name` for the model at `path`, whose `tokenizer.json` is `tokenizer`.
fn name_of(path: &Path, tokenizer: &Json) -> Result<String> {
    if path.is_dir() {
        let folder = path.file_name().unwrap_or_default().to_string_lossy();
        return Ok(llama_cpp::model_name(&folder, tokenizer));
    }
    // Only its name tells how llama.cpp tokenizes for a GGUF file.
    let header = gguf_header(path)?;
    let name = header.metadata.get("general.name").and_then(GgufValue::as_str);
    Ok(name.unwrap_or("model").to_owned())
}

/// Returns the first property of the model that a reader of the file, who finds `read`, would get
/// wrong.
///
/// llama.cpp derives some properties from the architecture alone.
fn first_mismatch(read: &ModelSpec, spec: &ModelSpec) -> Option<&'static str> {
    let windows =
        |spec: &ModelSpec| (0..spec.num_hidden_layers).map(|l| spec.window(l)).collect::<Vec<_>>();
    let ignored = spec.gguf_architecture() == "llama";
    let difference = |a: f64, b: f64| (a / b - 1.0).abs() > 1e-5;
    if !ignored && windows(read) != windows(spec) {
        Some("pattern of sliding windows")
    } else if difference(read.attention_scale(), spec.attention_scale()) {
        Some("`query_pre_attn_scalar`")
    } else if read.rope_local_base_freq != spec.rope_local_base_freq {
        Some("local rotary base")
    } else if read.tie_word_embeddings != spec.tie_word_embeddings {
        Some("tied head")
    } else {
        None
    }
}

/// Returns llama.cpp's name of the tensor `name`.
pub(super) fn named(name: &str, spec: &ModelSpec) -> Result<String> {
    gguf_name(name, spec).ok_or_else(|| {
        EngineError::input(format!("tensor `{name}` has no name in GGUF for this architecture"))
    })
}

/// Converts the tensor `name` to llama.cpp's convention.
fn as_stored(name: &str, value: Tensor, spec: &ModelSpec) -> Result<Tensor> {
    if spec.norm_unit_offset && name.ends_with("norm.weight") {
        return value + 1.0;
    }
    interleaved_heads(name, spec)
        .map_or(Ok(value.clone()), |heads| interleave_rope_rows(&value, heads))
}

/// Returns the number of heads of a projection whose rows llama.cpp reorders, else `None`.
pub(super) fn interleaved_heads(name: &str, spec: &ModelSpec) -> Option<usize> {
    if spec.gguf_architecture() != "llama" {
        return None;
    }
    match name.rsplit('.').nth(1) {
        Some("q_proj") => Some(spec.num_attention_heads),
        Some("k_proj") => Some(spec.num_key_value_heads),
        _ => None,
    }
}

/// Returns the tensors with which GGUF stores scaled rotary frequencies.
fn rotary_factors(spec: &ModelSpec) -> Result<Vec<(&'static str, Tensor)>> {
    let of = |elements: Vec<f32>| {
        let length = elements.len();
        slices::tensor(elements, &[length])
    };
    let narrow = |factors: &[f64]| of(factors.iter().map(|x| *x as f32).collect());
    Ok(match &spec.rope_scaling {
        Some(RopeScaling::Llama3 { .. }) => {
            let plain = ModelSpec { rope_scaling: None, ..spec.clone() };
            let (plain, scaled) = (plain.frequencies(), spec.frequencies());
            let factors = plain.inverse.iter().zip(&scaled.inverse).map(|(p, s)| p / s);
            vec![("rope_freqs.weight", of(factors.collect())?)]
        }
        Some(RopeScaling::LongRope { short_factor, long_factor, .. }) => vec![
            ("rope_factors_short.weight", narrow(short_factor)?),
            ("rope_factors_long.weight", narrow(long_factor)?),
        ],
        _ => Vec::new(),
    })
}
