//! Export of models and LoRA adapters to GGUF files for llama.cpp and Ollama.
//!
//! ```text
//!   model folder ─ limits ─▶ metadata + tokenizer + each module's layout ─▶ model.gguf
//!   PEFT folder  ─▶ lora_a, lora_b in the layout of their module ─────────▶ adapter.gguf
//!   model folder ─▶ vision tower + settings for images ───────────────────▶ mmproj-model.gguf
//!   chat template ─▶ prompt layout ───────────────────────────────────────▶ Modelfile
//! ```
//!
//! The file format follows ggml's `docs/gguf.md`. Names and orders follow llama.cpp's
//! `convert_hf_to_gguf.py` and `convert_lora_to_gguf.py`. The modules `model` and `data` read GGUF
//! files.

mod adapter;
pub mod change;
mod file;
mod file_type;
mod layout;
mod limits;
mod llama_cpp;
mod metadata;
pub mod mmproj;
mod model;
mod mxfp4;
mod ollama;
mod rope;
mod rows;
mod tokenizer;

pub use adapter::export_adapter;
pub use file_type::FileType;
pub use model::export_model;
pub use ollama::{Modelfile, ModelfileOrder};

use std::path::{Path, PathBuf};

use fleetune_shared::ByteSize;
use serde::Serialize;

use crate::{EngineError, Result};

/// Summary of an exported file.
#[derive(Clone, Debug, Serialize)]
pub struct ExportSummary {
    /// Path of the file.
    pub path: PathBuf,
    /// `model`, `adapter` or `mmproj`.
    pub kind: &'static str,
    /// llama.cpp's name of the architecture.
    pub architecture: String,
    /// Number of tensors.
    pub tensors: usize,
    /// Size of the file.
    pub bytes: ByteSize,
    /// Ways in which llama.cpp's results will differ from those of training.
    pub warnings: Vec<String>,
}

/// Calls `fill` with a temporary path beside `out`, and renames the complete file to `out`.
fn write_atomically(
    out: &Path,
    fill: impl FnOnce(&Path) -> Result<usize>,
) -> Result<(usize, ByteSize)> {
    let io = |e| EngineError::io(out, e);
    if out.is_dir() {
        return Err(EngineError::input(format!(
            "{}: is a folder, expected the name of a .gguf file",
            out.display()
        )));
    }
    if let Some(folder) = out.parent().filter(|folder| !folder.as_os_str().is_empty()) {
        std::fs::create_dir_all(folder).map_err(io)?;
    }
    // A name without the number could be that of a user's file.
    let unfinished = out.with_extension(format!("{}.unfinished.gguf", std::process::id()));
    let filled = fill(&unfinished).and_then(|tensors| {
        let bytes = std::fs::metadata(&unfinished).map_err(io)?.len();
        std::fs::rename(&unfinished, out).map_err(io)?;
        Ok((tensors, ByteSize(bytes)))
    });
    if filled.is_err() {
        // The unfinished file has no use, so a failed removal is ignored.
        let _ = std::fs::remove_file(&unfinished);
    }
    filled
}
