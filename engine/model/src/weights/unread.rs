//! Tensors that stay in their files and are read in parts whenever they are used. They take no
//! memory.

use std::any::Any;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use candle_core::quantized::GgmlDType;
use fleetune_compute::quant::{QuantizedMatrix, QuantizedStorage, check_range, dequantize_blocks};
use safetensors::tensor::Dtype;

use crate::weights::mapped::Mapped;
use crate::{EngineError, Result};

/// Bytes of one tensor in a file.
#[derive(Clone, Debug)]
pub(crate) struct FileBytes {
    pub(crate) path: PathBuf,
    /// Shared by all tensors of the file, because a process may open only about 1,000 files.
    pub(crate) file: Arc<File>,
    /// Position of the first byte.
    pub(crate) offset: u64,
    pub(crate) len: usize,
}

impl FileBytes {
    /// Reads `len` of the bytes, from the `from`-th on.
    pub(crate) fn read(&self, from: usize, len: usize) -> Result<Vec<u8>> {
        check_range(self.len, from, len)?;
        let mut bytes = vec![0; len];
        self.read_into(from, &mut bytes).map(|()| bytes)
    }

    /// Fills `out` with the bytes from the `from`-th on.
    fn read_into(&self, from: usize, out: &mut [u8]) -> Result<()> {
        check_range(self.len, from, out.len())?;
        let read = self.file.read_exact_at(out, self.offset + from as u64);
        read.map_err(|e| EngineError::io(&self.path, e))
    }
}

/// Tensor of f32, f16 or bf16 in a file.
#[derive(Debug)]
pub(crate) struct Unread {
    bytes: FileBytes,
    kind: GgmlDType,
    /// Map of `bytes`, which is read in place of the file.
    map: Option<Mapped>,
}

impl Unread {
    /// Refers to `bytes` as elements of `dtype`; `None` for any other dtype.
    pub(crate) fn new(bytes: FileBytes, dtype: Dtype) -> Option<Self> {
        let kind = match dtype {
            Dtype::F32 => GgmlDType::F32,
            Dtype::F16 => GgmlDType::F16,
            Dtype::BF16 => GgmlDType::BF16,
            _ => return None,
        };
        Some(Self { bytes, kind, map: None })
    }

    /// Reads through a memory map from now on, if the bytes can be mapped.
    pub(crate) fn mapped(self) -> Result<Self> {
        let FileBytes { path, file, offset, len } = &self.bytes;
        let map = Mapped::open_unread(file, *offset, *len as u64);
        let map = map.map_err(|e| EngineError::io(path, e))?;
        Ok(Self { map, ..self })
    }
}

impl QuantizedStorage for Unread {
    fn count(&self) -> usize {
        self.bytes.len / self.kind.type_size()
    }

    fn bytes(&self) -> usize {
        0
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        let size = self.kind.type_size();
        if let Some(map) = &self.map {
            check_range(self.count(), from, out.len())?;
            let bytes = &map.as_bytes()[from * size..][..out.len() * size];
            return dequantize_blocks(self.kind, bytes, out);
        }
        if self.kind == GgmlDType::F32 && cfg!(target_endian = "little") {
            return self.bytes.read_into(from * size, bytemuck::cast_slice_mut(out));
        }
        dequantize_blocks(self.kind, &self.bytes.read(from * size, out.len() * size)?, out)
    }
}

/// Tensor `[E, in, out]`, read as `[E · out, in]`. `E` is 1 for a linear layer.
#[derive(Debug)]
pub(crate) struct Transposed {
    pub(crate) source: Arc<dyn QuantizedStorage>,
    pub(crate) inner: usize,
    pub(crate) out: usize,
}

impl QuantizedStorage for Transposed {
    fn count(&self) -> usize {
        self.source.count()
    }

    fn bytes(&self) -> usize {
        0
    }

    fn dequantize_into(&self, from: usize, mut rest: &mut [f32]) -> Result<()> {
        let (inner, out) = (self.inner, self.out);
        let mut row = first_row(from, rest.len(), inner)?;
        while !rest.is_empty() {
            let mut column = vec![0.0; (out - row % out).min(rest.len() / inner)];
            let (rows, later) = rest.split_at_mut(column.len() * inner);
            for input in 0..inner {
                let at = (row / out * inner + input) * out + row % out;
                self.source.dequantize_into(at, &mut column)?;
                rows[input..].iter_mut().step_by(inner).zip(&column).for_each(|(to, x)| *to = *x);
            }
            (row, rest) = (row + column.len(), later);
        }
        Ok(())
    }
}

/// Returns the row in which `count` elements from `from` on begin. They must be whole rows.
pub(crate) fn first_row(from: usize, count: usize, width: usize) -> Result<usize> {
    if from.is_multiple_of(width) && count.is_multiple_of(width) {
        return Ok(from / width);
    }
    Err(EngineError::internal(format!("numbers {from} and {count} more split a row of {width}")))
}

/// Canonical matrix whose rows lie in one or more tensors of files.
#[derive(Debug)]
pub(crate) struct Joined {
    /// Each part, after the number of elements up to its end.
    parts: Vec<(usize, Arc<dyn QuantizedStorage>)>,
    /// See [`WeightFiles::dtype`](crate::WeightFiles::dtype).
    pub(crate) dtype: Dtype,
}

impl Joined {
    pub(crate) fn new(parts: Vec<Arc<dyn QuantizedStorage>>, dtype: Dtype) -> Self {
        let parts = parts.into_iter().scan(0, |end, part| {
            *end += part.count();
            Some((*end, part))
        });
        Self { parts: parts.collect(), dtype }
    }

    /// Returns the storage of `matrix` if it stays in its files.
    pub(crate) fn of(matrix: &QuantizedMatrix) -> Option<&Self> {
        (matrix.storage() as &dyn Any).downcast_ref()
    }
}

impl QuantizedStorage for Joined {
    fn count(&self) -> usize {
        self.parts.last().map_or(0, |(end, _)| *end)
    }

    fn bytes(&self) -> usize {
        self.parts.iter().map(|(_, part)| part.bytes()).sum()
    }

    fn dequantize_into(&self, mut from: usize, mut rest: &mut [f32]) -> Result<()> {
        check_range(self.count(), from, rest.len())?;
        while !rest.is_empty() {
            let (end, part) = &self.parts[self.parts.partition_point(|(end, _)| *end <= from)];
            let (here, later) = rest.split_at_mut((end - from).min(rest.len()));
            part.dequantize_into(from + part.count() - end, here)?;
            (from, rest) = (from + here.len(), later);
        }
        Ok(())
    }
}
