//! Export of a vision tower with its projector, as the second file that llama.cpp's `--mmproj` takes.
//!
//! Names and keys follow `tools/mtmd/clip.cpp` of build 9222 and its converter.

mod keys;
mod tensors;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use fleetune_compute::memory;
use fleetune_compute::tensor::slices;
use fleetune_data::Tokenizer;
use fleetune_model::{EMBEDDING, WeightFiles};
use fleetune_shared::vision::{ImageProcessor, TowerKind, VisionSpec};

use self::keys::Settings;
use self::tensors::Piece;
use super::file::{Entry, GgufWriter};
use super::file_type::TensorType;
use super::{ExportSummary, FileType, write_atomically};
use crate::{EngineError, Result};

/// Token that ends a line of Pixtral's image tokens. llama.cpp takes its embedding from the mmproj.
const LINE_BREAK: &str = "[IMG_BREAK]";

/// The mmproj of a model, checked and ready to be written.
#[derive(Debug)]
pub struct Mmproj {
    files: WeightFiles,
    name: String,
    settings: Settings,
    pieces: Vec<Piece>,
    /// Id of [`LINE_BREAK`], for Pixtral.
    line_break: Option<usize>,
}

impl Mmproj {
    /// Prepares the mmproj of the model at `model`; `None` if it has no tower.
    ///
    /// # Errors
    /// The reason why llama.cpp cannot run this tower, or why its files cannot be read.
    pub fn prepare(model: &Path) -> Result<Option<Self>> {
        let Some(tower) = tower_of(model)? else { return Ok(None) };
        let refused = |why: String| EngineError::input(format!("{}: {why}", model.display()));
        let [first, second] = ImageProcessor::FILES;
        let texts = [text_of(&model.join(first))?, text_of(&model.join(second))?];
        let processor = ImageProcessor::read(&tower, [texts[0].as_deref(), texts[1].as_deref()]);
        let mut settings = Settings::of(&tower, &processor.map_err(refused)?).map_err(refused)?;

        let files = WeightFiles::open(model)?;
        let mut pieces = Vec::new();
        for (name, shape) in files.unused_tensors() {
            pieces.extend(tensors::pieces(&tower, &name, &shape).map_err(refused)?);
        }
        if pieces.is_empty() {
            return Err(refused("has no weights for its vision tower".into()));
        }
        if files.unused_tensors().any(|(name, _)| name.contains("audio_tower.")) {
            settings
                .warnings
                .push("the mmproj has only the vision tower, and none for audio".into());
        }
        let line_break = match tower.kind {
            TowerKind::Pixtral { .. } => {
                let missing = || refused(format!("its tokenizer has no {LINE_BREAK}"));
                Some(added_token(model, LINE_BREAK)?.ok_or_else(missing)?)
            }
            _ => None,
        };
        let name = model.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Some(Self { files, name, settings, pieces, line_break }))
    }

    /// Returns the path of the mmproj of the file `gguf`. llama.cpp's downloads know it by its start.
    #[must_use]
    pub fn path_beside(gguf: &Path) -> PathBuf {
        let name = gguf.file_name().unwrap_or_default().to_string_lossy();
        gguf.with_file_name(format!("mmproj-{name}"))
    }

    /// Returns the flags with which llama.cpp gives images about the sizes of training. It reads no
    /// limits of sizes from the file.
    #[must_use]
    pub fn flags(&self) -> &[String] {
        &self.settings.flags
    }

    /// Writes the file `out`. Matrices are in `kind` if that is a type of floats, and otherwise in f16.
    ///
    /// # Errors
    /// If a tensor cannot be read, or the file cannot be written. No file is left in this case.
    pub fn write(&self, out: &Path, kind: FileType) -> Result<ExportSummary> {
        let (kind, matrices) = match kind {
            FileType::F32 => (FileType::F32, TensorType::F32),
            FileType::Bf16 => (FileType::Bf16, TensorType::Bf16),
            _ => (FileType::F16, TensorType::F16),
        };
        let mut entries: Vec<Entry> = self.pieces.iter().map(|it| it.entry(matrices)).collect();
        if self.line_break.is_some() {
            let name = "v.token_embd.img_break".to_owned();
            let shape = vec![self.files.spec().hidden_size];
            entries.push(Entry { name, shape, kind: TensorType::F32 });
        }
        let count = entries.len();
        let keys = self.settings.metadata(&self.name, kind);
        let (count, bytes) = write_atomically(out, |path| {
            let mut file = GgufWriter::create(path, &keys, entries)?;
            for piece in &self.pieces {
                memory::check()?;
                let source = self.files.read_unused(&piece.source)?;
                file.put(&piece.values(&slices::view(&source)?))?;
            }
            if let Some(id) = self.line_break {
                let row = self.files.read_rows(EMBEDDING, id..id + 1)?;
                file.put(&slices::view(&row)?)?;
            }
            file.finish()?;
            Ok(count)
        })?;
        Ok(ExportSummary {
            path: out.to_owned(),
            kind: "mmproj",
            architecture: self.settings.projector.into(),
            tensors: count,
            bytes,
            warnings: self.settings.warnings.clone(),
        })
    }
}

/// Returns the tower of the model at `model`. A GGUF file has none.
pub(super) fn tower_of(model: &Path) -> Result<Option<VisionSpec>> {
    if !model.is_dir() {
        return Ok(None);
    }
    let Some(config) = text_of(&model.join("config.json"))? else { return Ok(None) };
    VisionSpec::from_hf_config(&config)
        .map_err(|error| EngineError::input(format!("{}: {error}", model.display())))
}

fn text_of(path: &Path) -> Result<Option<String>> {
    match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some).map_err(|error| EngineError::io(path, error)),
    }
}

/// Returns the id of the added token `text` in the tokenizer of `model`.
fn added_token(model: &Path, text: &str) -> Result<Option<usize>> {
    let json = Tokenizer::load(model)?.to_json()?;
    let found =
        json["added_tokens"].as_array().into_iter().flatten().find(|it| it["content"] == text);
    Ok(found.and_then(|it| it["id"].as_u64()).map(|id| id as usize))
}
