//! Files of an encoder, and their tensors.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use candle_core::{DType, Device, Tensor};
use fleetune_spec::limits::SAFETENSORS_HEADER_BYTES_MAX;
use fleetune_spec::model_files::companions;
use fleetune_spec::recipe::settings::encoder_score::ENCODER_FILES;
use safetensors::tensor::Metadata;

use crate::weights::files::{Layout, files_of, invalid_file};
use crate::{EngineError, Result};

pub(super) type Tensors = HashMap<String, Tensor>;

/// Returns the files in `folder` that an encoder is read from.
///
/// # Errors
/// Unless it is a model folder with safetensors weights.
pub fn encoder_files(folder: &Path) -> Result<Vec<PathBuf>> {
    shards(folder)?;
    let mut files = files_of(folder)?;
    files.retain(|path| !companions().any(|name| path.ends_with(name)));
    for path in ENCODER_FILES.map(|name| folder.join(name)) {
        if path.try_exists().map_err(|error| EngineError::io(&path, error))? {
            files.push(path);
        }
    }
    Ok(files)
}

pub(super) fn shards(folder: &Path) -> Result<Vec<PathBuf>> {
    match Layout::of(folder)? {
        Layout::Folder { shards, .. } if !shards.is_empty() => {
            Ok(shards.into_iter().map(|shard| shard.path).collect())
        }
        _ => Err(invalid_file(folder, "has no model.safetensors, expected an encoder's folder")),
    }
}

pub(super) fn read_values(path: &Path) -> Result<Tensors> {
    let bytes = std::fs::read(path).map_err(|error| EngineError::io(path, error))?;
    candle_core::safetensors::load_buffer(&bytes, &Device::Cpu)
        .map_err(|why| invalid_file(path, &why.to_string()))
}

/// Returns zeros in the shapes of a file's tensors, which take no memory.
pub(super) fn read_shapes(path: &Path) -> Result<Tensors> {
    let (header, rest) = header(path).map_err(|error| EngineError::io(path, error))?;
    let damaged = || invalid_file(path, "is not a whole safetensors file; download it again");
    let header: Metadata = serde_json::from_slice(&header).map_err(|_| damaged())?;
    if header.data_len() as u64 != rest {
        return Err(damaged());
    }
    let zero = Tensor::zeros((), DType::F32, &Device::Cpu)?;
    let mut tensors = Tensors::new();
    for (name, info) in header.tensors() {
        tensors.insert(name, zero.broadcast_as(info.shape.as_slice())?);
    }
    Ok(tensors)
}

/// Returns the header of a safetensors file, and the number of bytes after it.
fn header(path: &Path) -> io::Result<(Vec<u8>, u64)> {
    let mut file = File::open(path)?;
    let Some(rest) = file.metadata()?.len().checked_sub(8) else { return Ok((Vec::new(), 0)) };
    let mut length = [0; 8];
    file.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length).min(rest).min(SAFETENSORS_HEADER_BYTES_MAX);
    let mut header = vec![0; length as usize];
    file.read_exact(&mut header)?;
    Ok((header, rest - length))
}
