//! Weights of a base model in a safetensors folder or a GGUF file, checked against its
//! configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use fleetune_compute::quant::QuantizedMatrix;
use fleetune_compute::tensor::Tensor;
use fleetune_shared::ModelSpec;
use fleetune_shared::model_spec::ModuleSpec;
use safetensors::tensor::Dtype;

use crate::weights::bitsandbytes::Checkpoint;
use crate::weights::files::{Layout, invalid_file};
use crate::weights::gguf::GgufFile;
use crate::weights::shards::Shards;
use crate::{EngineError, Result};

/// Maximum size of a configuration.
const CONFIG_BYTES_MAX: u64 = 4 << 20;

/// Token embedding.
pub const EMBEDDING: &str = "model.embed_tokens.weight";
/// Weight of the head, which computes the logits; absent if tied to the embedding.
pub const HEAD: &str = "lm_head.weight";

/// Reads the configuration of the model at `path` from `config.json` or the GGUF header. Reads no
/// weights, except to compare head and embedding if the configuration says that they are tied.
///
/// # Errors
/// [`EngineError::input`] if there is no model or it is not supported.
pub fn spec_of(path: &Path) -> Result<ModelSpec> {
    match Layout::of(path)? {
        Layout::Gguf(file) => Ok(GgufFile::open(&file)?.spec),
        Layout::Folder { config, shards } => {
            let spec = read_config(&config)?;
            if !spec.tie_word_embeddings || shards.is_empty() {
                return Ok(spec);
            }
            match Checkpoint::open(&shards) {
                Ok(checkpoint) => with_own_head(spec, &checkpoint),
                // Loading the weights reports the error.
                Err(_) => Ok(spec),
            }
        }
    }
}

/// Corrects `tie_word_embeddings` of `spec`: a head that differs from the embedding is used even if
/// the configuration says that they are tied, as in transformers.
fn with_own_head(spec: ModelSpec, checkpoint: &Checkpoint) -> Result<ModelSpec> {
    let tied = spec.tie_word_embeddings
        && !(checkpoint.has(HEAD)
            && checkpoint.has(EMBEDDING)
            && !checkpoint.same(HEAD, EMBEDDING)?);
    Ok(ModelSpec { tie_word_embeddings: tied, ..spec })
}

/// Returns a warning if `spec`, the configuration of the model at `path`, has a head although
/// `config.json` says that it is tied.
///
/// # Errors
/// As [`spec_of`].
pub fn head_warning(path: &Path, spec: &ModelSpec) -> Result<Option<String>> {
    let Layout::Folder { config, .. } = Layout::of(path)? else { return Ok(None) };
    let denied = !spec.tie_word_embeddings && read_config(&config)?.tie_word_embeddings;
    Ok(denied.then(|| {
        format!(
            "{}: `tie_word_embeddings` is true, but the weights hold an {HEAD} that differs from {EMBEDDING}; it is \
             used as the head. Set `tie_word_embeddings` to false to confirm that, or remove the tensor",
            config.display()
        )
    }))
}

fn read_config(config: &Path) -> Result<ModelSpec> {
    let io = |e| EngineError::io(config, e);
    let bytes = std::fs::metadata(config).map_err(io)?.len();
    if bytes > CONFIG_BYTES_MAX {
        return Err(invalid_file(config, &format!("has {bytes} bytes, expected at most 4 MiB")));
    }
    let text = std::fs::read_to_string(config).map_err(io)?;
    ModelSpec::from_hf_config(&text)
        .map_err(|e| invalid_file(config.parent().unwrap_or(config), &e.to_string()))
}

/// Tensors of a model by Hugging Face's names, read one at a time, for loading and merging.
#[derive(Debug)]
pub struct WeightFiles {
    spec: ModelSpec,
    modules: Vec<ModuleSpec>,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Checkpoint(Checkpoint),
    Gguf(Box<GgufFile>),
}

impl WeightFiles {
    /// Opens the model at `path` and checks that the files have exactly the tensors that its
    /// configuration requires, in the expected shapes. Does not read their values.
    ///
    /// # Errors
    /// [`EngineError::input`] naming the file and tensor, and the value found and expected.
    pub fn open(path: &Path) -> Result<Self> {
        let (spec, kind) = match Layout::of(path)? {
            Layout::Gguf(file) => {
                let gguf = GgufFile::open(&file)?;
                (gguf.spec.clone(), Kind::Gguf(Box::new(gguf)))
            }
            Layout::Folder { shards, .. } if shards.is_empty() => {
                let why = "has no model.safetensors and no model.safetensors.index.json";
                return Err(invalid_file(path, why));
            }
            Layout::Folder { config, shards } => {
                let checkpoint = Checkpoint::open(&shards)?;
                let spec = with_own_head(read_config(&config)?, &checkpoint)?;
                (spec, Kind::Checkpoint(checkpoint))
            }
        };
        let files = Self { modules: spec.modules(), spec, kind };
        files.check(path)?;
        Ok(files)
    }

    /// Returns the configuration.
    #[must_use]
    pub fn spec(&self) -> &ModelSpec {
        &self.spec
    }

    /// Returns names and shapes of all tensors, in the order of the layers.
    #[must_use]
    pub fn tensors(&self) -> Vec<(String, Vec<usize>)> {
        expected_tensors(&self.spec)
    }

    /// Returns the module that has the tensor `name`.
    pub(crate) fn module_of(&self, name: &str) -> Result<&ModuleSpec> {
        let has = |it: &&ModuleSpec| {
            name.starts_with(&it.name) && it.tensors().any(|(own, _)| own == name)
        };
        let module = self.modules.iter().find(has);
        module.ok_or_else(|| EngineError::internal(format!("the model has no tensor `{name}`")))
    }

    /// Returns the name of the tensor that stores the values of `name`: the embedding for a tied
    /// head.
    fn source_of<'n>(&self, name: &'n str) -> &'n str {
        if self.spec.tie_word_embeddings && name == HEAD { EMBEDDING } else { name }
    }

    /// Returns the dtype of `name` in a safetensors file; F32 for GGUF files, because their blocks
    /// are converted to it.
    #[must_use]
    pub fn dtype(&self, name: &str) -> Dtype {
        let name = self.source_of(name);
        match &self.kind {
            Kind::Checkpoint(checkpoint) => checkpoint.dtype(name).unwrap_or(Dtype::F32),
            Kind::Gguf(_) => Dtype::F32,
        }
    }

    /// Reads the tensor `name` as f32. The `lm_head.weight` of a tied model is its embedding.
    ///
    /// # Errors
    /// If there is no such tensor, it cannot be read, or it contains NaN or infinity.
    pub fn read(&self, name: &str) -> Result<Tensor> {
        let name = self.source_of(name);
        match &self.kind {
            Kind::Checkpoint(checkpoint) => checkpoint.read(name),
            Kind::Gguf(gguf) => gguf.read(name),
        }
    }

    /// Reads the matrix `name` in its quantised format; `None` if it is not quantised.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) fn read_quantized(&self, name: &str) -> Result<Option<QuantizedMatrix>> {
        let name = self.source_of(name);
        match &self.kind {
            Kind::Checkpoint(checkpoint) => checkpoint.read_quantized(name),
            Kind::Gguf(gguf) => gguf.read_quantized(name),
        }
    }

    /// Maps the matrix `name` into memory if a safetensors file stores it as bf16.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) fn mapped(&self, name: &str) -> Result<Option<QuantizedMatrix>> {
        let name = self.source_of(name);
        match &self.kind {
            Kind::Checkpoint(checkpoint) => checkpoint.map(name),
            Kind::Gguf(_) => Ok(None),
        }
    }

    /// Returns the safetensors files that store `name` as floats, if any.
    pub(crate) fn dense(&self, name: &str) -> Option<&Shards> {
        match &self.kind {
            Kind::Checkpoint(checkpoint) => checkpoint.dense(name),
            Kind::Gguf(_) => None,
        }
    }

    /// Returns whether this is a folder of safetensors files.
    pub(crate) fn is_checkpoint(&self) -> bool {
        matches!(self.kind, Kind::Checkpoint(_))
    }

    /// Returns whether this is a folder with weights that bitsandbytes quantised.
    pub(crate) fn is_quantized_checkpoint(&self) -> bool {
        matches!(&self.kind, Kind::Checkpoint(checkpoint) if checkpoint.is_quantized())
    }

    fn check(&self, path: &Path) -> Result<()> {
        let mut found: BTreeMap<String, (Vec<usize>, PathBuf)> = BTreeMap::new();
        match &self.kind {
            Kind::Checkpoint(checkpoint) => {
                for (name, shape, file) in checkpoint.shapes() {
                    found.insert(name.to_owned(), (shape.to_vec(), file.to_owned()));
                }
            }
            Kind::Gguf(gguf) => {
                for (name, shape, file) in gguf.shapes() {
                    if found.insert(name.clone(), (shape.to_vec(), file.to_owned())).is_some() {
                        return Err(invalid_file(
                            gguf.path(),
                            &format!("tensor `{name}` occurs twice"),
                        ));
                    }
                }
            }
        }
        for (name, shape) in expected_tensors(&self.spec) {
            match found.remove(&name) {
                None => {
                    let mut why = format!("no tensor `{name}` {shape:?}, which the model needs");
                    if name == HEAD {
                        why += "; if its head is the embedding, set `tie_word_embeddings` to true in config.json";
                    }
                    return Err(invalid_file(path, &why));
                }
                Some((other, file)) if other != shape => {
                    let why =
                        format!("tensor `{name}` is {other:?}, the configuration says {shape:?}");
                    return Err(invalid_file(&file, &why));
                }
                Some(_) => {}
            }
        }
        match found.into_iter().find(|(name, _)| !self.ignorable(name)) {
            None => Ok(()),
            Some((name, (shape, file))) => {
                let name = name.escape_debug();
                let why = format!("tensor `{name}` {shape:?} is not part of this architecture");
                Err(invalid_file(&file, &why))
            }
        }
    }

    /// Returns whether `name` is redundant: the head of a tied model, or RoPE frequencies saved by
    /// old versions.
    fn ignorable(&self, name: &str) -> bool {
        (self.spec.tie_word_embeddings && name == HEAD) || name.ends_with(".rotary_emb.inv_freq")
    }
}

/// Returns names and shapes of all tensors of a model with this configuration.
pub fn expected_tensors(spec: &ModelSpec) -> Vec<(String, Vec<usize>)> {
    spec.stored_modules().iter().flat_map(ModuleSpec::tensors).collect()
}
