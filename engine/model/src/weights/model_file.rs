//! Writes the weights of a model with the names and layouts of the model that it was made from, so
//! that the same programs load it.

use std::path::{Path, PathBuf};

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::view;
use fleetune_spec::ModelSpec;
use safetensors::tensor::Dtype;

use crate::weights::files::SINGLE;
use crate::weights::part::Part;
use crate::weights::placement::Placement;
use crate::weights::tensor_file::{TensorEntry, TensorFile};
use crate::weights::weight_files::WeightFiles;
use crate::{EngineError, Result};

/// Unfinished `model.safetensors`. It takes the elements of canonical tensors in their order.
pub struct ModelFile<'a> {
    file: TensorFile,
    /// Path while the file is written, because the source may be the file that it replaces.
    partial: PathBuf,
    source: Option<&'a WeightFiles>,
    placement: Placement,
    /// Parts that are not complete yet, in reverse order, each with its dtype.
    left: Vec<(Part, Dtype)>,
    /// Elements of the current part that were given.
    given: usize,
    /// Elements of a linear layer or an expert that is transposed once it is complete.
    matrix: Vec<f32>,
    dtype: Dtype,
}

impl<'a> ModelFile<'a> {
    /// Creates the file in `folder` for `tensors`, which have canonical names and shapes of the
    /// model `spec`. Tensors of `source` that the text model does not use are copied. Without a
    /// source, names and layouts are those that transformers expects.
    ///
    /// # Errors
    /// If the file cannot be written, or a tensor has another size than in the source.
    pub fn create(
        folder: &Path,
        spec: &ModelSpec,
        source: Option<&'a WeightFiles>,
        tensors: &[TensorEntry],
    ) -> Result<Self> {
        let placement = placement_of(spec, source);
        let mut left = Vec::new();
        for TensorEntry { name, dtype, shape } in tensors {
            let whole = Part::whole(name, shape);
            let parts =
                placement.parts.get(name).map_or(std::slice::from_ref(&whole), Vec::as_slice);
            if parts.iter().map(Part::count).sum::<usize>() != whole.count() {
                return Err(EngineError::input(format!(
                    "tensor `{name}` is {shape:?}, which does not fit the files of the base; name the base that the \
                     model was made from"
                )));
            }
            left.extend(parts.iter().map(|part| (part.clone(), *dtype)));
        }
        let constants = placement.constants.iter();
        let constants =
            constants.map(|(name, values)| (Part::whole(name, &[values.len()]), Dtype::I64));
        let unused = source.into_iter().flat_map(WeightFiles::unused);
        let entries: Vec<_> = (left.iter().cloned().chain(constants).chain(unused))
            .map(|(Part { name, shape, .. }, dtype)| TensorEntry { name, dtype, shape })
            .collect();
        let partial = folder.join(format!("{SINGLE}.partial"));
        let file = TensorFile::create(&partial, &entries)?;
        let dtype = tensors.first().map_or(Dtype::F32, |entry| entry.dtype);
        left.reverse();
        Ok(Self { file, partial, source, placement, left, given: 0, matrix: Vec::new(), dtype })
    }

    /// Writes the next tensor, or the next rows of one, given as f32.
    ///
    /// # Errors
    /// If the file cannot be written or has all its tensors.
    pub fn put(&mut self, tensor: &Tensor) -> Result<()> {
        self.put_elements(&view(tensor)?)
    }

    pub(crate) fn put_elements(&mut self, mut rest: &[f32]) -> Result<()> {
        while !rest.is_empty() {
            let Some((part, dtype)) = self.left.last() else {
                return Err(EngineError::internal("more elements than the model has"));
            };
            let (unit, inner) = match part.shape[..] {
                [.., inner, out] if part.transposed => (inner * out, Some(inner)),
                _ => (part.count(), None),
            };
            let (here, later) = rest.split_at((unit - self.given % unit).min(rest.len()));
            (self.given, rest) = (self.given + here.len(), later);
            if let Some(inner) = inner {
                self.matrix.extend(here);
                if self.matrix.len() == unit {
                    write_transposed(&mut self.file, &self.matrix, inner, *dtype)?;
                    self.matrix.clear();
                }
            } else {
                self.file.write_floats(here, *dtype)?;
            }
            if self.given == part.count() {
                self.left.pop();
                self.given = 0;
            }
        }
        Ok(())
    }

    /// Adds the tensors that the text model does not compute with, and completes the file. Returns
    /// the dtype of the first tensor.
    ///
    /// # Errors
    /// If the source cannot be read, the file cannot be written, or elements are missing.
    pub fn finish(self) -> Result<Dtype> {
        self.finish_with(&|_| Ok(None))
    }

    /// Runs [`Self::finish`]. `changed` returns the new values of such a tensor by its name, if it has any.
    ///
    /// # Errors
    /// As [`Self::finish`], and errors of `changed`.
    pub fn finish_with(
        mut self,
        changed: &dyn Fn(&str) -> Result<Option<Tensor>>,
    ) -> Result<Dtype> {
        for (_, values) in &self.placement.constants {
            self.file.write_elements(values, u64::to_le_bytes)?;
        }
        self.source.map_or(Ok(()), |source| source.copy_unused(&mut self.file, changed))?;
        self.file.finish()?;
        let path = self.partial.with_file_name(SINGLE);
        std::fs::rename(&self.partial, &path).map_err(|e| EngineError::io(&path, e))?;
        Ok(self.dtype)
    }
}

/// Returns the names and layouts of a model that is made from `source`.
pub(crate) fn placement_of(spec: &ModelSpec, source: Option<&WeightFiles>) -> Placement {
    source.map_or_else(|| Placement::published(spec), |it| it.placement().for_copy(spec))
}

/// Writes `matrix`, `[out, inner]`, as `[inner, out]`.
fn write_transposed(
    file: &mut TensorFile,
    matrix: &[f32],
    inner: usize,
    dtype: Dtype,
) -> Result<()> {
    /// Columns that are gathered at a time: one cache line of each row.
    const BAND: usize = 16;
    let out = matrix.len() / inner;
    for first in (0..inner).step_by(BAND) {
        let columns = first..inner.min(first + BAND);
        let mut band = vec![0.0; columns.len() * out];
        for (index, row) in matrix.chunks(inner).enumerate() {
            let places = band[index..].iter_mut().step_by(out);
            places.zip(&row[columns.clone()]).for_each(|(to, x)| *to = *x);
        }
        file.write_floats(&band, dtype)?;
    }
    Ok(())
}
