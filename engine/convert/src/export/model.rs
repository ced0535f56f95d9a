//! Export of complete models to GGUF, tensor by tensor.

use std::path::Path;

use fleetune_compute::memory;
use fleetune_compute::tensor::slices;
use fleetune_data::chat::tokenizer::text_tokens::text_token_ids;
use fleetune_data::{ModelFormat, gguf_header};
use fleetune_model::WeightFiles;
use fleetune_shared::model_spec::{ModuleRole, ModuleSpec};
use fleetune_shared::{GgufValue, ModelSpec};
use serde_json::Value as Json;

use super::file::{Entry, GgufWriter};
use super::file_type::{TensorPlace, TensorType};
use super::layout::{Order, parts};
use super::rows::in_chunks;
use super::{
    ExportSummary, FileType, limits, llama_cpp, metadata, mmproj, mxfp4, rope, tokenizer,
    write_atomically,
};
use crate::Result;

/// Architectures that have a head even if it equals the embedding.
const WITH_HEAD: [&str; 3] = ["gpt-oss", "gptneox", "olmo2"];

/// Exports the model at `model`, a folder or GGUF file, with its tokenizer to the file `out`. Of a
/// multimodal model it exports the text part.
///
/// Matrices are stored as in llama.cpp's files of type `kind`, vectors as f32. Needs memory for the
/// largest matrix in f32; experts and per-layer embeddings are read in pieces.
///
/// # Errors
/// [`EngineError::input`](crate::EngineError::input) if the model or its tokenizer cannot be read or
/// represented in GGUF. No file is left in this case.
pub fn export_model(model: &Path, out: &Path, kind: FileType) -> Result<ExportSummary> {
    let files = WeightFiles::open(model)?;
    let spec = files.spec();
    limits::check(model, spec)?;
    let format = ModelFormat::resolve(model, None, None)?;
    let tokenizer = format.portable_tokenizer()?;
    tokenizer.check_fits(spec)?;
    let mut json = tokenizer.to_json()?;
    // llama.cpp leaves special tokens out of its answers.
    for token in json["added_tokens"].as_array_mut().into_iter().flatten() {
        let id = token["id"].as_u64().and_then(|id| u32::try_from(id).ok());
        if id.is_some_and(|id| text_token_ids(&tokenizer).binary_search(&id).is_ok()) {
            token["special"] = false.into();
        }
    }
    let name = name_of(model, &json)?;
    // The text works without a tower, and preparing the mmproj reports what is wrong with one.
    let tower = mmproj::tower_of(model).ok().flatten();
    let mut keys = metadata::for_model(spec, tower.as_ref(), &name, kind);
    keys.extend(tokenizer::for_model(&tokenizer, &json, spec)?);
    keys.extend(tokenizer::prompting(&format));
    let (factors, modules) = (rope::factors(spec), stored_modules(spec));
    let mut entries = Vec::new();
    for (name, factors) in &factors {
        let shape = vec![factors.len()];
        entries.push(Entry { name: (*name).into(), shape, kind: TensorType::F32 });
    }
    for module in &modules {
        entries.extend(entries_of(&files, module, kind)?);
    }
    let (count, bytes) = write_atomically(out, |path| {
        let count = entries.len();
        let mut file = GgufWriter::create(path, &keys, entries)?;
        for (_, factors) in &factors {
            file.put(factors)?;
        }
        for module in &modules {
            memory::check()?;
            write_module(&mut file, &files, module)?;
        }
        file.finish()?;
        Ok(count)
    })?;
    Ok(ExportSummary {
        path: out.to_owned(),
        kind: "model",
        architecture: spec.gguf_architecture().into(),
        tensors: count,
        bytes,
        warnings: llama_cpp::differences(spec, &json, &name)
            .into_iter()
            .chain(tokenizer::style_warning(&format))
            .collect(),
    })
}

/// Returns the modules that the file has.
pub(super) fn stored_modules(spec: &ModelSpec) -> Vec<ModuleSpec> {
    if WITH_HEAD.contains(&spec.gguf_architecture()) {
        spec.modules()
    } else {
        spec.stored_modules()
    }
}

/// Returns the header entries of `module`.
fn entries_of(files: &WeightFiles, module: &ModuleSpec, kind: FileType) -> Result<Vec<Entry>> {
    let (spec, role) = (files.spec(), module.role);
    let (layers, is_tied) = (spec.num_hidden_layers, spec.tie_word_embeddings);
    let is_mxfp4 = kind != FileType::F32 && is_mxfp4(files, module)?;
    let entry = |(name, shape): (String, Vec<usize>)| {
        let kind = if name.ends_with(".bias") {
            TensorType::F32
        } else if is_mxfp4 {
            TensorType::Mxfp4
        } else {
            kind.for_tensor(&TensorPlace { name: &name, shape: &shape, role, layers, is_tied })
        };
        Entry { name, shape, kind }
    };
    Ok(parts(spec, module).iter().flat_map(|part| part.tensors(spec)).map(entry).collect())
}

/// Returns whether `module` is experts of gpt-oss that still have the values they were published with.
/// The values decide, because a merged model can store them as floats.
fn is_mxfp4(files: &WeightFiles, module: &ModuleSpec) -> Result<bool> {
    let is_experts = matches!(module.role, ModuleRole::Experts(_));
    if !is_experts || files.spec().gguf_architecture() != "gpt-oss" {
        return Ok(false);
    }
    let name = module.weight_name();
    for rows in files.pieces(&name)? {
        if !mxfp4::holds(&slices::view(&files.read_rows(&name, rows)?)?, module.shape[1]) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Writes the tensors of [`entries_of`].
fn write_module(file: &mut GgufWriter, files: &WeightFiles, module: &ModuleSpec) -> Result<()> {
    let name = module.weight_name();
    for part in parts(files.spec(), module) {
        // Each expert has the same order of rows.
        for rows in files.pieces(&name)? {
            in_chunks(&files.read_rows(&name, rows)?, (part.rows, part.columns), |chunk| {
                if let Some(function) = part.function() {
                    chunk.iter_mut().for_each(|x| *x = function(*x));
                }
                file.put(chunk)
            })?;
        }
        if let Some((name, _)) = module.bias_tensor() {
            let bias = files.read(&name)?.flatten_all()?;
            in_chunks(&bias, (part.rows, Order::Same), |chunk| file.put(chunk))?;
        }
    }
    Ok(())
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
