//! Reader of safetensors files. Validates headers and converts values to f32 while reading.
//!
//! bf16 tensors that stay in bf16 are memory-mapped. Tensors converted to f32 are copied anyway, so
//! they are read in chunks: the buffer is small, and a file truncated meanwhile causes an error
//! instead of SIGBUS.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_compute::quant::{QuantizedMatrix, QuantizedStorage};
use fleetune_compute::tensor::slices::first_non_finite;
use fleetune_compute::tensor::{Device, Tensor};
use rayon::prelude::*;
use safetensors::tensor::Dtype;
use serde::Deserialize;
use serde::de::{MapAccess, Visitor};

use crate::weights::files::{Shard, invalid_file};
use crate::weights::mapped::Mapped;
use crate::weights::unread::Unread;
use crate::{EngineError, Result};

/// Key of the header that is not a tensor.
const METADATA: &str = "__metadata__";
const HEADER_BYTES_MAX: u64 = 100_000_000;
/// Size of a chunk, a multiple of the size of every dtype.
const CHUNK_BYTES: usize = 1 << 20;

/// Elements that one core reads and converts at a time.
const PART: usize = 1 << 15;

/// Tensors of all shards.
#[derive(Debug)]
pub struct Shards {
    entries: BTreeMap<String, Entry>,
}

#[derive(Debug)]
struct Entry {
    path: PathBuf,
    file: Arc<File>,
    dtype: Dtype,
    shape: Vec<usize>,
    offset: u64,
    bytes: u64,
}

impl Entry {
    /// Opens the file at the tensor's first byte.
    fn open(&self) -> Result<File> {
        let io = |e| EngineError::io(&self.path, e);
        let mut file = File::open(&self.path).map_err(io)?;
        file.seek(SeekFrom::Start(self.offset)).map_err(io)?;
        Ok(file)
    }

    fn unread(&self) -> Unread {
        Unread::new(
            (&self.path, self.file.clone()),
            self.offset,
            self.dtype,
            self.shape.iter().product(),
        )
    }

    fn non_finite_error(&self, name: &str, at: usize, number: f32) -> EngineError {
        invalid_file(&self.path, &format!("tensor `{}` holds {number} at {at}", escape_name(name)))
    }
}

impl Shards {
    /// Opens a file outside a model folder, such as an adapter or an optimizer's state.
    pub fn open_file(path: &Path) -> Result<Self> {
        Self::open(&[Shard { path: path.to_owned(), reserved: None }])
    }

    pub(crate) fn open(shards: &[Shard]) -> Result<Self> {
        let mut entries = BTreeMap::new();
        for Shard { path, reserved } in shards {
            let found = header(path)?;
            let absent = reserved.iter().flatten().find(|name| !found.contains_key(*name));
            if let Some(name) = absent {
                let why =
                    format!("has no tensor `{}`, though the index names it", escape_name(name));
                return Err(invalid_file(path, &why));
            }
            for (name, entry) in found {
                if let Some(other) = entries.insert(name.clone(), entry) {
                    let why = format!(
                        "tensor `{}` is also in {}",
                        escape_name(&name),
                        other.path.display()
                    );
                    return Err(invalid_file(path, &why));
                }
            }
        }
        Ok(Self { entries })
    }

    pub(crate) fn shapes(&self) -> impl Iterator<Item = (&str, &[usize], &Path)> {
        self.entries.iter().map(|(name, e)| (name.as_str(), e.shape.as_slice(), e.path.as_path()))
    }

    /// Returns the dtype of `name` in the file.
    pub(crate) fn dtype(&self, name: &str) -> Option<Dtype> {
        Some(self.entries.get(name)?.dtype)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.entries.contains_key(name)
    }

    pub(crate) fn shape(&self, name: &str) -> Option<&[usize]> {
        Some(&self.entries.get(name)?.shape)
    }

    /// Returns whether two tensors have the same dtype, shape and bytes.
    pub(crate) fn same(&self, a: &str, b: &str) -> Result<bool> {
        let (a, b) = (self.entry(a)?, self.entry(b)?);
        if a.dtype != b.dtype || a.shape != b.shape {
            return Ok(false);
        }
        let (mut file_a, mut file_b) = (a.open()?, b.open()?);
        let (mut chunk_a, mut chunk_b) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
        let mut left = a.bytes as usize;
        while left > 0 {
            let size = left.min(CHUNK_BYTES);
            let (chunk_a, chunk_b) = (&mut chunk_a[..size], &mut chunk_b[..size]);
            file_a.read_exact(chunk_a).map_err(|e| EngineError::io(&a.path, e))?;
            file_b.read_exact(chunk_b).map_err(|e| EngineError::io(&b.path, e))?;
            if chunk_a != chunk_b {
                return Ok(false);
            }
            left -= size;
        }
        Ok(true)
    }

    fn entry(&self, name: &str) -> Result<&Entry> {
        let entry = self.entries.get(name);
        entry.ok_or_else(|| EngineError::input(format!("no tensor `{}`", escape_name(name))))
    }

    /// Reads the bytes of the tensor, which must have the dtype `dtype`.
    pub(crate) fn bytes(&self, name: &str, dtype: Dtype) -> Result<Vec<u8>> {
        let entry = self.entry(name)?;
        if entry.dtype != dtype {
            let why = format!(
                "tensor `{}` has dtype {}, expected {dtype}",
                escape_name(name),
                entry.dtype
            );
            return Err(invalid_file(&entry.path, &why));
        }
        self.bytes_of_any_dtype(name)
    }

    /// Reads the bytes of the tensor.
    pub(crate) fn bytes_of_any_dtype(&self, name: &str) -> Result<Vec<u8>> {
        let entry = self.entry(name)?;
        let mut bytes = vec![0; entry.bytes as usize];
        entry.open()?.read_exact(&mut bytes).map_err(|e| EngineError::io(&entry.path, e))?;
        Ok(bytes)
    }

    /// Maps the matrix into memory if the file stores it as bf16.
    pub(crate) fn map(&self, name: &str) -> Result<Option<QuantizedMatrix>> {
        let entry = self.entry(name)?;
        let (&[_, width], Dtype::BF16) = (entry.shape.as_slice(), entry.dtype) else {
            return Ok(None);
        };
        let mapped = File::open(&entry.path)
            .and_then(|file| Mapped::open(&file, entry.offset, entry.bytes))
            .map_err(|e| EngineError::io(&entry.path, e))?;
        let Some(mapped) = mapped else { return Ok(None) };
        match mapped.first_non_finite() {
            Some((at, number)) => Err(entry.non_finite_error(name, at, number.to_f32())),
            None => Ok(Some(QuantizedMatrix::new(Arc::new(mapped), width))),
        }
    }

    /// Returns a matrix of floats that is read from its file at every use; `None` for other tensors.
    pub(crate) fn unread(&self, name: &str) -> Result<Option<QuantizedMatrix>> {
        let entry = self.entry(name)?;
        let (&[_, width], Dtype::F32 | Dtype::F16 | Dtype::BF16) =
            (entry.shape.as_slice(), entry.dtype)
        else {
            return Ok(None);
        };
        Ok(Some(QuantizedMatrix::new(Arc::new(entry.unread()), width)))
    }

    /// Calls `each` with the bytes of the tensor, part by part.
    pub(crate) fn copy(&self, name: &str, mut each: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let entry = self.entry(name)?;
        let (mut file, mut chunk) = (entry.open()?, vec![0; CHUNK_BYTES]);
        for at in (0..entry.bytes as usize).step_by(CHUNK_BYTES) {
            let chunk = &mut chunk[..CHUNK_BYTES.min(entry.bytes as usize - at)];
            file.read_exact(chunk).map_err(|e| EngineError::io(&entry.path, e))?;
            each(chunk)?;
        }
        Ok(())
    }

    /// Reads the tensor as f32; `name` must be one of `Self::shapes`.
    pub fn read(&self, name: &str) -> Result<Tensor> {
        let entry = self.entry(name)?;
        if matches!(entry.dtype, Dtype::U8 | Dtype::I8) {
            let found = entry.dtype;
            let why = format!("has dtype {found}, expected F32, F16 or BF16");
            return Err(invalid_file(
                &entry.path,
                &format!("tensor `{}` {why}", escape_name(name)),
            ));
        }
        let unread = entry.unread();
        let mut elements = vec![0.0; unread.count()];
        let parts = elements.par_chunks_mut(PART).enumerate();
        parts.try_for_each(|(part, out)| unread.dequantize_into(part * PART, out))?;
        if let Some(at) = first_non_finite(&elements) {
            return Err(entry.non_finite_error(name, at, elements[at]));
        }
        Tensor::from_vec(elements, entry.shape.as_slice(), &Device::Cpu)
    }
}

/// Escapes a name, because names come from files and are printed to terminals.
fn escape_name(name: &str) -> impl std::fmt::Display {
    name.escape_debug()
}

/// Entries of the JSON header, including duplicates. A map would silently keep only the last one.
struct Header(Vec<(String, serde_json::Value)>);

impl<'de> Deserialize<'de> for Header {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Entries;
        impl<'de> Visitor<'de> for Entries {
            type Value = Header;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an object of tensors")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Header, A::Error> {
                let mut entries = Vec::new();
                while let Some(entry) = map.next_entry()? {
                    entries.push(entry);
                }
                Ok(Header(entries))
            }
        }
        deserializer.deserialize_map(Entries)
    }
}

#[derive(Deserialize)]
struct Place {
    dtype: String,
    shape: Vec<u64>,
    data_offsets: [u64; 2],
}

/// Returns the text under `key` in the metadata of a file outside a model folder.
pub(crate) fn metadata(path: &Path, key: &str) -> Result<Option<String>> {
    let Described { entries, .. } = described(path)?;
    let metadata = entries.into_iter().find(|(name, _)| name == METADATA);
    Ok(metadata.and_then(|(_, values)| values.get(key)?.as_str().map(str::to_owned)))
}

/// Entries of a header, and sizes of the file.
struct Described {
    entries: Vec<(String, serde_json::Value)>,
    /// Offset of the first tensor.
    data: u64,
    file_bytes: u64,
}

fn described(path: &Path) -> Result<Described> {
    let io = |e| EngineError::io(path, e);
    let mut file = File::open(path).map_err(io)?;
    let file_bytes = file.metadata().map_err(io)?.len();
    if file_bytes < 8 {
        return Err(invalid_file(
            path,
            &format!("has {file_bytes} bytes, too few for safetensors"),
        ));
    }
    let mut length = [0; 8];
    file.read_exact(&mut length).map_err(io)?;
    let length = u64::from_le_bytes(length);
    if length > HEADER_BYTES_MAX {
        return Err(invalid_file(
            path,
            &format!("header takes {length} bytes, expected at most 100 MB"),
        ));
    }
    if length > file_bytes - 8 {
        let why = format!("header takes {length} bytes but the file ends after {file_bytes}");
        return Err(invalid_file(path, &format!("{why}: truncated, or not safetensors")));
    }
    let mut text = vec![0; length as usize];
    file.read_exact(&mut text).map_err(io)?;
    let Header(entries) = serde_json::from_slice(&text)
        .map_err(|e| invalid_file(path, &format!("header is not a JSON object of tensors: {e}")))?;

    Ok(Described { entries, data: 8 + length, file_bytes })
}

fn header(path: &Path) -> Result<BTreeMap<String, Entry>> {
    let Described { entries: described, data, file_bytes } = described(path)?;
    let file = Arc::new(File::open(path).map_err(|e| EngineError::io(path, e))?);
    let mut entries = BTreeMap::new();
    for (name, value) in described.into_iter().filter(|(name, _)| name != METADATA) {
        let fail =
            |why: String| invalid_file(path, &format!("tensor `{}` {why}", escape_name(&name)));
        let it: Place = serde_json::from_value(value)
            .map_err(|e| fail(format!("is not described by dtype, shape and data_offsets: {e}")))?;
        // U8 and I8 are codes of quantised weights, see `bitsandbytes`.
        let (dtype, size) = match it.dtype.as_str() {
            "F32" => (Dtype::F32, 4),
            "F16" => (Dtype::F16, 2),
            "BF16" => (Dtype::BF16, 2),
            "U8" => (Dtype::U8, 1),
            "I8" => (Dtype::I8, 1),
            other => {
                let other = other.escape_debug();
                return Err(fail(format!("has dtype {other}, expected F32, F16 or BF16")));
            }
        };
        let expected = it.shape.iter().try_fold(size, |bytes: u64, n| bytes.checked_mul(*n));
        let [begin, end] = it.data_offsets;
        let found = end.checked_sub(begin);
        if expected.is_none() || found != expected {
            return Err(fail(format!(
                "of {} {:?} has data_offsets {begin}..{end}, which is not its size",
                it.dtype, it.shape
            )));
        }
        if data.checked_add(end).is_none_or(|end| end > file_bytes) {
            return Err(fail(format!(
                "ends {} bytes into the data but the file has only {}: truncated",
                end,
                file_bytes - data
            )));
        }
        let entry = Entry {
            path: path.to_owned(),
            file: file.clone(),
            dtype,
            shape: it.shape.iter().map(|n| *n as usize).collect(),
            offset: data + begin,
            bytes: end - begin,
        };
        if entries.insert(name.clone(), entry).is_some() {
            return Err(fail("is listed twice".into()));
        }
    }
    let end = entries.values().map(|entry| entry.offset + entry.bytes).max().unwrap_or(data);
    if end < file_bytes {
        let why = format!(
            "{} bytes follow the last tensor, so the file is damaged; delete it, and download or copy it again",
            file_bytes - end
        );
        return Err(invalid_file(path, &why));
    }
    Ok(entries)
}

/// Reads all tensors of a file outside a model folder, such as an adapter, as f32.
pub fn read_all(path: &Path) -> Result<BTreeMap<String, Tensor>> {
    let shards = Shards::open_file(path)?;
    shards.entries.keys().map(|name| Ok((name.clone(), shards.read(name)?))).collect()
}
