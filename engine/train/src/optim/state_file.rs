//! Reads saved optimizer state in parts, bit for bit.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_shared::limits::SAFETENSORS_HEADER_BYTES_MAX;
use safetensors::tensor::{Dtype, Metadata};

use crate::{EngineError, Result};

/// A safetensors file of flat arrays.
pub(super) struct StateFile {
    path: PathBuf,
    file: Arc<File>,
    metadata: Metadata,
    /// Offset of the first array.
    body: u64,
}

/// One array of a [`StateFile`].
pub(super) struct Array {
    path: PathBuf,
    file: Arc<File>,
    from: u64,
}

impl StateFile {
    /// Opens a file and reads its header.
    ///
    /// # Errors
    /// [`EngineError::io`], or [`EngineError::input`] if the file is not in safetensors format.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let io = |e| EngineError::io(path, e);
        let bad = |why: String| EngineError::input(format!("{}: {why}", path.display()));
        let file = File::open(path).map_err(io)?;
        let mut length = [0; 8];
        file.read_exact_at(&mut length, 0).map_err(io)?;
        let length = u64::from_le_bytes(length);
        if length > SAFETENSORS_HEADER_BYTES_MAX {
            return Err(bad(format!("its header claims {length} bytes")));
        }
        let mut header = vec![0; length as usize];
        file.read_exact_at(&mut header, 8).map_err(io)?;
        let metadata: Metadata =
            serde_json::from_slice(&header).map_err(|e| bad(format!("no safetensors: {e}")))?;
        let body = 8 + length;
        Ok(Self { path: path.to_owned(), file: Arc::new(file), metadata, body })
    }

    /// Returns the array `name` of `count` elements of type `dtype`.
    ///
    /// # Errors
    /// [`EngineError::input`] if it is missing or has another type or length.
    pub(super) fn array(&self, name: &str, dtype: Dtype, count: usize) -> Result<Array> {
        let bad = |why: String| {
            EngineError::input(format!("{}: tensor `{name}` {why}", self.path.display()))
        };
        let Some(info) = self.metadata.info(name) else {
            return Err(bad("is missing; was it written for another optimizer?".into()));
        };
        let found: usize = info.shape.iter().product();
        if info.dtype != dtype || found != count {
            let stored = info.dtype;
            return Err(bad(format!(
                "has {found} numbers of {stored:?}, expected {count} of {dtype:?}"
            )));
        }
        let from = self.body + info.data_offsets.0 as u64;
        Ok(Array { path: self.path.clone(), file: self.file.clone(), from })
    }
}

impl Array {
    /// Reads `length` bytes from byte `begin` of the array on.
    pub(super) fn bytes(&self, begin: usize, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let read = self.file.read_exact_at(&mut bytes, self.from + begin as u64);
        read.map_err(|e| EngineError::io(&self.path, e))?;
        Ok(bytes)
    }

    /// Reads the whole array as `count` elements of f32.
    pub(super) fn floats(&self, count: usize) -> Result<Vec<f32>> {
        let bytes = self.bytes(0, 4 * count)?;
        Ok(bytes.as_chunks().0.iter().map(|b| f32::from_le_bytes(*b)).collect())
    }
}
