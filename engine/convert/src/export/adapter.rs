//! Export of LoRA adapters to GGUF, in the format of llama.cpp's `convert_lora_to_gguf.py`.
//!
//! Each module has the tensors `NAME.lora_a` `[r, in]` and `NAME.lora_b` `[out, r]`. Experts have
//! one more dimension before these. The file has one alpha, which llama.cpp divides by the rank of each module.

use std::path::Path;

use fleetune_compute::tensor::Tensor;
use fleetune_data::ModelFormat;
use fleetune_data::chat::tokenizer::text_tokens::text_token_ids;
use fleetune_model::adapter;
use fleetune_model::adapter::{Adapter, Layer};
use fleetune_model::spec_of;
use fleetune_shared::ModelSpec;
use fleetune_shared::model_spec::ModuleRole;

use super::file::{Entry, GgufWriter, Value};
use super::layout::{Order, parts};
use super::rows::in_chunks;
use super::{ExportSummary, FileType, limits, write_atomically};
use crate::{EngineError, Result};

/// Exports the PEFT adapter in `folder` to the GGUF file `out`. `base` is the model it was trained
/// for.
///
/// # Errors
/// [`EngineError::input`] if the adapter does not fit the base, or if llama.cpp does not support
/// it.
pub fn export_adapter(
    folder: &Path,
    base: &Path,
    out: &Path,
    kind: FileType,
) -> Result<ExportSummary> {
    let (adapter, spec) = exportable(folder, base)?;
    let warnings =
        format_warning(folder, base)?.into_iter().chain(differences(&adapter, &spec)).collect();
    let alpha = adapter.config().lora_alpha;
    let text = |text: &str| Value::Text(text.to_owned());
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    let keys = [
        ("general.architecture".to_owned(), text(spec.gguf_architecture())),
        ("general.type".to_owned(), text("adapter")),
        ("adapter.type".to_owned(), text("lora")),
        ("general.name".to_owned(), text(&name)),
        ("general.file_type".to_owned(), Value::U32(kind.file_type())),
        ("adapter.lora.alpha".to_owned(), Value::F32(alpha as f32)),
    ];
    let tensors = tensors(&adapter, &spec)?;
    let entry = |Factor { name, shape, .. }: &Factor| Entry {
        name: name.clone(),
        shape: shape.clone(),
        kind: kind.for_adapter(shape),
    };
    let entries: Vec<Entry> = tensors.iter().map(entry).collect();
    let (count, bytes) = write_atomically(out, |path| {
        let mut file = GgufWriter::create(path, &keys, entries)?;
        for Factor { matrix, orders, .. } in &tensors {
            in_chunks(matrix, *orders, |chunk| file.put(chunk))?;
        }
        file.finish()?;
        Ok(tensors.len())
    })?;
    Ok(ExportSummary {
        path: out.to_owned(),
        kind: "adapter",
        architecture: spec.gguf_architecture().into(),
        tensors: count,
        bytes,
        warnings,
    })
}

/// Reads the adapter in `folder` and the configuration of `base`, if llama.cpp can apply one to the other.
pub(super) fn exportable(folder: &Path, base: &Path) -> Result<(Adapter, ModelSpec)> {
    let mut adapter = adapter::load(folder)?;
    let spec = spec_of(base)?;
    limits::check_architecture(base, &spec, "convert_lora_to_gguf.py")?;
    let resized = adapter.resize(&spec)?;
    adapter.check_compatible(&resized)?;
    let resized = (resized.vocab_size != spec.vocab_size).then_some(
        "was trained with another vocabulary than the base's; merge it into its base and export that",
    );
    if let Some(why) = resized.or_else(|| unsupported_reason(&adapter, &spec)) {
        return Err(EngineError::input(format!("{}: {why}", folder.display())));
    }
    Ok((adapter, spec))
}

/// Returns a warning if llama.cpp, which takes the format from `base`, would ask the adapter in
/// another way than it was trained.
fn format_warning(folder: &Path, base: &Path) -> Result<Option<String>> {
    let Some(of_base) = ModelFormat::resolve_if_any(base, None, None)? else { return Ok(None) };
    let own = of_base.of_adapter(folder)?;
    let has_same_tokens = own.tokenizer().has_tokens_of(of_base.tokenizer())
        && text_token_ids(own.tokenizer()) == text_token_ids(of_base.tokenizer());
    if has_same_tokens && let Some(warning) = super::tokenizer::style_warning(&own) {
        return Ok(Some(warning));
    }
    let template = folder.join("chat_template.jinja");
    let remedy = match template.is_file() && has_same_tokens {
        true => format!("start llama.cpp with `--chat-template-file {}`", template.display()),
        false => "merge it into its base and export that".to_owned(),
    };
    // The saved template writes the tools of rows, which that of the base may drop.
    let (portable, portable_base) = (own.portable_tokenizer()?, of_base.portable_tokenizer()?);
    let [source, base_source] =
        [&portable, &portable_base].map(|it| it.chat_template().map(|(source, _)| source));
    let part = own.difference(&of_base).or((source != base_source).then_some("chat template"));
    Ok(part.map(|part| {
        format!("the adapter was trained with another {part} than its base's; {remedy}")
    }))
}

/// Iterates over the parts of the adapter that llama.cpp does not get, or applies in another way.
fn differences(adapter: &Adapter, base: &ModelSpec) -> impl Iterator<Item = String> {
    let towers = (!adapter.towers().is_empty())
        .then_some("the adapter's part for vision or audio is left out; `fleetune merge` keeps it");
    let adapts_down = adapter.layers().any(|(module, _)| module.ends_with(".experts.down_proj"));
    let scale = (adapts_down && base.gguf_architecture() == "gemma4").then_some(
        "llama.cpp b11549, unlike b9222, gives other results for an adapter of Gemma 4's experts.down_proj; for \
         newer builds, merge it into its base and export that",
    );
    towers.into_iter().chain(scale).map(str::to_owned)
}

/// Returns the reason why llama.cpp cannot apply the adapter, if there is one.
fn unsupported_reason(adapter: &Adapter, base: &ModelSpec) -> Option<&'static str> {
    let config = adapter.config();
    if adapter.layers().any(|(_, layer)| matches!(layer, Layer::Scale(_))) {
        Some("is IA³, which llama.cpp does not support; merge it into its base and export that")
    } else if config.use_dora {
        Some("is DoRA, which llama.cpp does not support; merge it into its base and export that")
    } else if adapter.has_token_rows() {
        Some(
            "has `trainable_token_indices`, which llama.cpp does not apply; merge it into its base and export that",
        )
    } else if config.lora_bias || adapter.saved_modules().next().is_some() {
        Some(
            "contains trained biases or `modules_to_save`, which llama.cpp does not apply; merge it into its base and export \
             that",
        )
    } else if base.tie_word_embeddings && adapter.changes_tables() {
        Some(
            "adapts embed_tokens or lm_head of a model whose head is its embedding, which llama.cpp cannot apply; merge \
             it into its base and export that",
        )
    } else if adapter.layer("model.per_layer_model_projection").is_some() {
        Some(
            "adapts per_layer_model_projection, for which llama.cpp ignores adapters; merge it into its base and export \
             that",
        )
    } else if config.init_lora_weights.changes_base() {
        Some("changed its base at initialisation, so it fits no stored model")
    } else if config.lora_alpha == 0.0 {
        Some("has `lora_alpha` 0, so it changes nothing")
    } else {
        None
    }
}

/// A or B of one part of a module.
pub(super) struct Factor {
    pub(super) name: String,
    pub(super) shape: Vec<usize>,
    pub(super) matrix: Tensor,
    /// Orders of the rows and of the columns.
    pub(super) orders: (Order, Order),
}

/// Returns the tensors of the file, in its order.
pub(super) fn tensors(adapter: &Adapter, spec: &ModelSpec) -> Result<Vec<Factor>> {
    let (mut all, modules) = (Vec::new(), spec.modules());
    for (name, layer) in adapter.layers() {
        let Layer::Lora(layer) = layer else { continue };
        let Some(module) = modules.iter().find(|module| module.name == name) else {
            return Err(EngineError::internal(format!("the base has no module `{name}`")));
        };
        // llama.cpp scales every module by alpha / r. rsLoRA and `alpha_pattern` need another
        // factor.
        let factor = layer.scaling * layer.b.dim(1)? as f64 / adapter.config().lora_alpha;
        let b = if factor == 1.0 { layer.b.clone() } else { (&layer.b * factor)? };
        // llama.cpp looks up rows of an embedding's A by token, so A is transposed.
        let a = if layer.embedding { layer.a.t()?.contiguous()? } else { layer.a.clone() };
        for part in parts(spec, module) {
            for (side, matrix, orders) in
                [("a", &a, (Order::Same, part.columns)), ("b", &b, (part.rows, Order::Same))]
            {
                let (count, width) = matrix.dims2()?;
                let shape = match (module.role, orders.0.count(count)) {
                    (ModuleRole::Experts(experts), count) => vec![experts, count / experts, width],
                    (_, count) => vec![count, width],
                };
                let name = format!("{}.lora_{side}", part.module.gguf_tensors()[0]);
                all.push(Factor { name, shape, matrix: matrix.clone(), orders });
            }
        }
    }
    Ok(all)
}
