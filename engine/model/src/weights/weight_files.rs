//! Reader of a model's tensors by their canonical names and shapes.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use fleetune_compute::quant::QuantizedMatrix;
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::{tensor, view};
use fleetune_spec::ModelSpec;
use fleetune_spec::model_spec::{ModuleRole, ModuleSpec};
use safetensors::tensor::Dtype;

use crate::weights::checkpoint::Checkpoint;
use crate::weights::files::{Layout, invalid_file};
use crate::weights::gguf::GgufFile;
use crate::weights::part::Part;
use crate::weights::placement::Placement;
use crate::weights::slabs::{ranges, slabs};
use crate::weights::source::{EMBEDDING, HEAD, SCORE, expected_tensors, open_checkpoint};
use crate::weights::tensor_file::TensorFile;
use crate::weights::unread::Joined;
use crate::{EngineError, Result};

/// Elements of a table that [`WeightFiles::pieces`] returns at a time.
const TABLE_PIECE_ELEMENTS: usize = 1 << 24;

/// Tensors of a model by the names of [`ModelSpec::modules`], read one at a time, for loading and
/// merging.
#[derive(Debug)]
pub struct WeightFiles {
    spec: ModelSpec,
    modules: Vec<ModuleSpec>,
    placement: Placement,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Checkpoint(Checkpoint),
    Gguf(Box<GgufFile>),
}

impl WeightFiles {
    /// Opens the model at `path` and checks that the files have exactly the tensors that its
    /// configuration requires, in the expected shapes. Does not read their values. Tensors for
    /// images, audio and multi-token prediction are allowed, and not used.
    ///
    /// # Errors
    /// [`EngineError::input`] naming the file and tensor, and the value found and expected.
    pub fn open(path: &Path) -> Result<Self> {
        let (spec, placement, kind) = match Layout::of(path)? {
            Layout::Gguf(file) => {
                let gguf = GgufFile::open(&file)?;
                let tensors =
                    gguf.shapes().map(|(name, shape, file)| (Part::whole(&name, shape), file));
                let placement = Placement::find(&gguf.spec, path, tensors)?;
                (gguf.spec.clone(), placement, Kind::Gguf(Box::new(gguf)))
            }
            Layout::Folder { shards, .. } if shards.is_empty() => {
                let why = "has no model.safetensors and no model.safetensors.index.json";
                return Err(invalid_file(path, why));
            }
            Layout::Folder { config, shards } => {
                let (spec, checkpoint) = open_checkpoint(&config, &shards)?;
                let placement = Placement::find(&spec, path, checkpoint.tensors())?;
                check_constants(&checkpoint, &placement)?;
                check_spare_biases(&checkpoint, &placement)?;
                (spec, placement, Kind::Checkpoint(checkpoint))
            }
        };
        Ok(Self { modules: spec.modules(), spec, placement, kind })
    }

    /// Opens a reward model as if its head were its embedding, and returns it with its score.
    pub(crate) fn open_with_score(path: &Path) -> Result<(Self, Tensor)> {
        let Layout::Folder { config, shards } = Layout::of(path)? else {
            return Err(invalid_file(path, "is a file, expected the folder of a reward model"));
        };
        let (spec, checkpoint) = open_checkpoint(&config, &shards)?;
        let spec = ModelSpec { tie_word_embeddings: true, ..spec };
        let others = checkpoint.tensors().filter(|(part, _)| part.name != SCORE);
        let placement = Placement::find(&spec, path, others)?;
        check_spare_biases(&checkpoint, &placement)?;
        let (score, kind) = (checkpoint.shards.read(SCORE)?, Kind::Checkpoint(checkpoint));
        Ok((Self { modules: spec.modules(), spec, placement, kind }, score))
    }

    /// Checks that every tensor has a number format that can be read, with its scales.
    ///
    /// # Errors
    /// [`EngineError::input`] naming the file and tensor.
    pub fn check_formats(&self) -> Result<()> {
        let Some(checkpoint) = self.checkpoint() else { return Ok(()) };
        self.placement.parts.values().flatten().try_for_each(|part| checkpoint.check(part))
    }

    /// Returns whether [`Self::read_quantized`] has a matrix for the linear layer's weight `name`.
    pub(crate) fn is_quantized(&self, name: &str) -> Result<bool> {
        match &self.kind {
            Kind::Checkpoint(it) => {
                Ok(self.parts(name).iter().all(|part| it.is_usably_quantized(&part.name)))
            }
            Kind::Gguf(gguf) => gguf.is_quantized(self.source_of(name)),
        }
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
        Ok(self.find(name)?.0)
    }

    /// Returns the module and the shape of the tensor `name`.
    fn find(&self, name: &str) -> Result<(&ModuleSpec, Vec<usize>)> {
        let mut modules = self.modules.iter().filter(|it| name.starts_with(&it.name));
        let found = modules.find_map(|it| Some((it, it.tensors().find(|(own, _)| own == name)?.1)));
        let name = name.escape_debug();
        found.ok_or_else(|| EngineError::input(format!("the model has no tensor `{name}`")))
    }

    /// Returns the name of the tensor that stores the values of `name`: the embedding for a tied
    /// head.
    fn source_of<'n>(&self, name: &'n str) -> &'n str {
        if self.spec.tie_word_embeddings && name == HEAD { EMBEDDING } else { name }
    }

    /// Returns the parts of `name`; none if there is no such tensor.
    fn parts(&self, name: &str) -> &[Part] {
        self.placement.parts.get(self.source_of(name)).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn checkpoint(&self) -> Option<&Checkpoint> {
        match &self.kind {
            Kind::Checkpoint(checkpoint) => Some(checkpoint),
            Kind::Gguf(_) => None,
        }
    }

    /// Returns the dtype of `name` in a safetensors file, or that from which it was quantised; F32
    /// for GGUF files, because their blocks are converted to it.
    #[must_use]
    pub fn dtype(&self, name: &str) -> Dtype {
        let first = self.checkpoint().zip(self.parts(name).first());
        first.and_then(|(checkpoint, part)| checkpoint.dtype(&part.name)).unwrap_or(Dtype::F32)
    }

    /// Returns [`Self::dtype`] if safetensors files store `name` as floats of that dtype.
    pub(crate) fn float_dtype(&self, name: &str) -> Option<Dtype> {
        let (checkpoint, dtype) = (self.checkpoint()?, self.dtype(name));
        let has_it =
            |it: &Part| checkpoint.is_plain(&it.name) && checkpoint.dtype(&it.name) == Some(dtype);
        self.parts(name).iter().all(has_it).then_some(dtype)
    }

    /// Reads the tensor `name` as f32. The `lm_head.weight` of a tied model is its embedding.
    ///
    /// # Errors
    /// If there is no such tensor, it cannot be read, or it contains NaN or infinity.
    pub fn read(&self, name: &str) -> Result<Tensor> {
        self.read_rows(name, 0..self.find(name)?.1[0])
    }

    /// Reads a range of the first dimension of the tensor `name` as f32.
    ///
    /// # Errors
    /// As [`Self::read`]; also if the tensor has fewer rows.
    pub fn read_rows(&self, name: &str, rows: Range<usize>) -> Result<Tensor> {
        let (_, mut shape) = self.find(name)?;
        fleetune_compute::quant::check_range(shape[0], rows.start, rows.len())?;
        match &self.kind {
            Kind::Checkpoint(checkpoint) => {
                shape[0] = rows.len();
                tensor(
                    checkpoint.read(self.parts(name), rows, shape[1..].iter().product())?,
                    &shape,
                )
            }
            Kind::Gguf(gguf) => gguf.read_rows(self.source_of(name), rows),
        }
    }

    /// Returns the rows of the tensor `name` in ranges that fit into memory as f32: one for each
    /// expert, several for a table, and otherwise a single one.
    ///
    /// # Errors
    /// If there is no such tensor.
    pub fn pieces(&self, name: &str) -> Result<Vec<Range<usize>>> {
        let (module, shape) = self.find(name)?;
        let rows = match module.role {
            ModuleRole::Experts(experts) if module.is_matrix(name) => shape[0] / experts,
            ModuleRole::Table => TABLE_PIECE_ELEMENTS / shape[1],
            _ => shape[0],
        };
        Ok(ranges(shape[0], rows).collect())
    }

    /// Reads the matrix `name` in its quantised format; `None` if it has none that operations use.
    pub(crate) fn read_quantized(&self, name: &str) -> Result<Option<QuantizedMatrix>> {
        match &self.kind {
            Kind::Checkpoint(checkpoint) => checkpoint.read_quantized(self.parts(name)),
            Kind::Gguf(gguf) => gguf.read_quantized(self.source_of(name)),
        }
    }

    /// Maps the matrix `name` into memory if one tensor of a safetensors file stores it as bf16, in
    /// the canonical order.
    pub(crate) fn mapped(&self, name: &str) -> Result<Option<QuantizedMatrix>> {
        match (self.checkpoint(), self.parts(name)) {
            (Some(checkpoint), [part]) if checkpoint.is_plain(&part.name) && !part.transposed => {
                checkpoint.shards.map(&part.name)
            }
            _ => Ok(None),
        }
    }

    /// Returns the matrix `name`, which is read from its files at every use and never checked for
    /// NaN; `None` for a GGUF file.
    pub(crate) fn unread(&self, name: &str) -> Result<Option<QuantizedMatrix>> {
        let Some(checkpoint) = self.checkpoint() else { return Ok(None) };
        let parts = self.parts(name).iter().map(|part| checkpoint.unread(part));
        let joined = Joined::new(parts.collect::<Result<_>>()?, self.dtype(name));
        Ok(Some(QuantizedMatrix::new(Arc::new(joined), self.find(name)?.1[1])))
    }

    /// Returns whether this is a folder of safetensors files.
    pub(crate) fn is_checkpoint(&self) -> bool {
        self.checkpoint().is_some()
    }

    /// Returns whether this is a folder with weights that bitsandbytes quantised.
    pub(crate) fn has_bitsandbytes(&self) -> bool {
        self.checkpoint().is_some_and(Checkpoint::has_bitsandbytes)
    }

    /// Returns whether this is a folder whose weights are all floats, or become floats while they are read.
    pub(crate) fn can_be_quantized(&self) -> bool {
        self.checkpoint().is_some_and(|checkpoint| !checkpoint.has_usable_format())
    }

    pub(crate) fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Iterates over the tensors that the text model does not use, each with its [`Self::dtype`].
    pub(crate) fn unused(&self) -> impl Iterator<Item = (Part, Dtype)> {
        let unused = self.placement.unused.iter();
        unused.filter_map(|part| Some((part.clone(), self.checkpoint()?.dtype(&part.name)?)))
    }

    /// Iterates over the names and shapes of the tensors that the text model does not use.
    pub fn unused_tensors(&self) -> impl Iterator<Item = (String, Vec<usize>)> {
        self.unused().map(|(part, _)| (part.name, part.shape))
    }

    /// Reads one of [`Self::unused_tensors`] as f32, with all dimensions after the first joined.
    ///
    /// # Errors
    /// As [`Self::read`], but a tensor without dimensions, such as the bound of a clamp, may be infinite.
    pub fn read_unused(&self, name: &str) -> Result<Tensor> {
        let part = self.placement.unused.iter().find(|part| part.name == name && part.count() > 0);
        let Some((part, checkpoint)) = part.zip(self.checkpoint()) else {
            let name = name.escape_debug();
            return Err(EngineError::input(format!("the model has no tensor `{name}`")));
        };
        let Some(&rows) = part.shape.first() else {
            return tensor(vec![checkpoint.read_scalar(part)?], &[1, 1]);
        };
        let width = part.count() / rows;
        tensor(checkpoint.read(std::slice::from_ref(part), 0..rows, width)?, &[rows, width])
    }

    /// Appends the values of [`Self::unused`] to `file`, or those that `changed` has for a name.
    /// Quantised ones are dequantised.
    pub(crate) fn copy_unused(
        &self,
        file: &mut TensorFile,
        changed: &dyn Fn(&str) -> Result<Option<Tensor>>,
    ) -> Result<()> {
        let Some(checkpoint) = self.checkpoint() else { return Ok(()) };
        for (part, dtype) in self.unused() {
            if let Some(values) = changed(&part.name)? {
                file.write_floats(&view(&values)?, dtype)?;
                continue;
            }
            if checkpoint.is_plain(&part.name) {
                checkpoint.shards.copy(&part.name, |bytes| file.write(bytes))?;
                continue;
            }
            let width = part.shape.last().map_or(1, |width| (*width).max(1));
            for rows in slabs([part.count() / width, width]) {
                let elements = checkpoint.read(std::slice::from_ref(&part), rows, width)?;
                file.write_floats(&elements, dtype)?;
            }
        }
        Ok(())
    }

    /// Returns [`WeightFiles::dtype`] for one of [`WeightFiles::unused_tensors`].
    #[must_use]
    pub fn unused_dtype(&self, name: &str) -> Option<Dtype> {
        self.checkpoint()?.dtype(name)
    }
}

/// Checks that the files have the constants of the n-gram hash that the configuration implies.
fn check_constants(checkpoint: &Checkpoint, placement: &Placement) -> Result<()> {
    for (name, expected) in &placement.constants {
        let bytes = checkpoint.shards.unread_bytes(name, Dtype::I64)?;
        let found = bytes.read(0, bytes.len.min(8 * (expected.len() + 1)))?;
        let found: Vec<_> = found.as_chunks().0.iter().map(|it| u64::from_le_bytes(*it)).collect();
        if found != *expected {
            let why = format!(
                "is {found:?}, the configuration implies {expected:?}; restore `seed`, `vocab_size` and \
                 `ngram_vocab_size_base` in config.json"
            );
            return Err(checkpoint.shards.invalid(name, &why));
        }
    }
    Ok(())
}

/// Checks that the biases which the model has no place for are zero.
fn check_spare_biases(checkpoint: &Checkpoint, placement: &Placement) -> Result<()> {
    for name in &placement.spare_biases {
        if view(&checkpoint.shards.read(name)?)?.iter().any(|it| *it != 0.0) {
            let why = "is not zero, but this architecture has no such bias";
            return Err(checkpoint.shards.invalid(name, why));
        }
    }
    Ok(())
}
