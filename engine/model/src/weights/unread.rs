//! Tensors that stay in their file and are read in parts whenever they are used.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use candle_core::quantized::GgmlDType;
use fleetune_compute::quant::{QuantizedStorage, check_range, dequantize_blocks};
use safetensors::tensor::Dtype;

use crate::{EngineError, Result};

/// Tensor of f32, f16 or bf16 in a file. It takes no memory.
#[derive(Debug)]
pub(crate) struct Unread {
    path: PathBuf,
    /// Shared by all tensors of the file, because a process may open only about 1,000 files.
    file: Arc<File>,
    /// Position of the first element in bytes.
    offset: u64,
    kind: GgmlDType,
    count: usize,
}

impl Unread {
    /// Refers to the `count` elements of `dtype` that begin at byte `offset` of `file`.
    pub(crate) fn new(
        (path, file): (&Path, Arc<File>),
        offset: u64,
        dtype: Dtype,
        count: usize,
    ) -> Self {
        let kind = match dtype {
            Dtype::F32 => GgmlDType::F32,
            Dtype::F16 => GgmlDType::F16,
            _ => GgmlDType::BF16,
        };
        Self { path: path.to_owned(), file, offset, kind, count }
    }
}

impl QuantizedStorage for Unread {
    fn count(&self) -> usize {
        self.count
    }

    fn bytes(&self) -> usize {
        0
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        check_range(self.count, from, out.len())?;
        let size = self.kind.type_size();
        let mut bytes = vec![0; out.len() * size];
        let read = self.file.read_exact_at(&mut bytes, self.offset + (from * size) as u64);
        read.map_err(|e| EngineError::io(&self.path, e))?;
        dequantize_blocks(self.kind, &bytes, out)
    }
}
