//! Reader of safetensors files. Validates headers and converts values to f32 while reading.
//!
//! bf16 tensors that stay in bf16 are memory-mapped. Tensors converted to f32 are copied anyway, so
//! they are read in chunks: the buffer is small, and a file truncated meanwhile causes an error
//! instead of SIGBUS. Transposed tensors of any dtype are mapped while they are read.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use fleetune_compute::quant::{QuantizedMatrix, QuantizedStorage};
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::loading::load_tensor;
use fleetune_compute::tensor::slices::first_non_finite;
use fleetune_spec::limits::SAFETENSORS_HEADER_BYTES_MAX;
use rayon::prelude::*;
use safetensors::tensor::Dtype;
use serde::Deserialize;
use serde::de::{MapAccess, Visitor};

use crate::weights::files::{Shard, invalid_file};
use crate::weights::mapped::Mapped;
use crate::weights::slabs::ranges;
use crate::weights::unread::{FileBytes, Unread};
use crate::{EngineError, Result};

/// Key of the header that is not a tensor.
const METADATA: &str = "__metadata__";
/// Size of a chunk, a multiple of the size of every dtype.
const CHUNK_BYTES: usize = 1 << 20;

/// Elements that one core reads and converts at a time.
pub(crate) const PART: usize = 1 << 15;
/// Fewest parts for which another thread is woken. The matrices of an adapter have fewer, so a server
/// reads them on one core.
const TASK_PARTS_MIN: usize = 16;

/// Tensors of all shards.
#[derive(Debug)]
pub struct Shards {
    entries: BTreeMap<String, Entry>,
}

#[derive(Debug)]
struct Entry {
    bytes: FileBytes,
    dtype: Dtype,
    shape: Vec<usize>,
}

impl Entry {
    /// Iterates over the bytes in chunks.
    fn chunks(&self) -> impl Iterator<Item = Result<Vec<u8>>> {
        ranges(self.bytes.len, CHUNK_BYTES).map(|chunk| self.bytes.read(chunk.start, chunk.len()))
    }

    /// Maps the tensor with `open` if it is bf16.
    fn map(
        &self,
        open: fn(&File, u64, u64) -> io::Result<Option<Mapped>>,
    ) -> Result<Option<Mapped>> {
        let FileBytes { path, file, offset, len } = &self.bytes;
        if self.dtype != Dtype::BF16 {
            return Ok(None);
        }
        open(file, *offset, *len as u64).map_err(|e| EngineError::io(path, e))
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
                        other.bytes.path.display()
                    );
                    return Err(invalid_file(path, &why));
                }
            }
        }
        Ok(Self { entries })
    }

    pub(crate) fn shapes(&self) -> impl Iterator<Item = (&str, &[usize], &Path)> {
        self.entries
            .iter()
            .map(|(name, e)| (name.as_str(), e.shape.as_slice(), e.bytes.path.as_path()))
    }

    /// Returns the dtype of `name` in the file.
    pub(crate) fn dtype(&self, name: &str) -> Option<Dtype> {
        Some(self.entries.get(name)?.dtype)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.entries.contains_key(name)
    }

    pub(crate) fn shape(&self, name: &str) -> Result<&[usize]> {
        Ok(&self.entry(name)?.shape)
    }

    /// Returns the error that the tensor `name` is as `why` says.
    pub(crate) fn invalid(&self, name: &str, why: &str) -> EngineError {
        let why = format!("tensor `{}` {why}", escape_name(name));
        match self.entries.get(name) {
            Some(entry) => invalid_file(&entry.bytes.path, &why),
            None => EngineError::input(why),
        }
    }

    pub(crate) fn non_finite(&self, name: &str, at: usize, number: f32) -> EngineError {
        self.invalid(name, &format!("holds {number} at {at}"))
    }

    /// Returns whether two tensors have the same dtype, shape and bytes.
    pub(crate) fn same(&self, a: &str, b: &str) -> Result<bool> {
        let (a, b) = (self.entry(a)?, self.entry(b)?);
        if a.dtype != b.dtype || a.shape != b.shape {
            return Ok(false);
        }
        for (a, b) in a.chunks().zip(b.chunks()) {
            if a? != b? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn entry(&self, name: &str) -> Result<&Entry> {
        let entry = self.entries.get(name);
        entry.ok_or_else(|| EngineError::input(format!("no tensor `{}`", escape_name(name))))
    }

    /// Returns the bytes of the tensor, which must have the dtype `dtype`, without reading them.
    pub(crate) fn unread_bytes(&self, name: &str, dtype: Dtype) -> Result<FileBytes> {
        let entry = self.entry(name)?;
        if entry.dtype != dtype {
            return Err(self.invalid(name, &format!("has dtype {}, expected {dtype}", entry.dtype)));
        }
        Ok(entry.bytes.clone())
    }

    /// Reads the bytes of the tensor, which must have the dtype `dtype`.
    pub(crate) fn bytes(&self, name: &str, dtype: Dtype) -> Result<Vec<u8>> {
        let bytes = self.unread_bytes(name, dtype)?;
        bytes.read(0, bytes.len)
    }

    /// Reads the bytes of the tensor.
    pub(crate) fn bytes_of_any_dtype(&self, name: &str) -> Result<Vec<u8>> {
        self.bytes(name, self.entry(name)?.dtype)
    }

    /// Maps the tensor into memory if the file stores it as bf16. Its last dimension is the width.
    pub(crate) fn map(&self, name: &str) -> Result<Option<QuantizedMatrix>> {
        let entry = self.entry(name)?;
        let (Some(mapped), Some(width)) = (entry.map(Mapped::open)?, entry.shape.last()) else {
            return Ok(None);
        };
        match mapped.first_non_finite() {
            Some((at, number)) => Err(self.non_finite(name, at, number.to_f32())),
            None => Ok(Some(QuantizedMatrix::new(Arc::new(mapped), *width))),
        }
    }

    /// Returns a tensor of floats that is read from its file at every use.
    pub(crate) fn unread(&self, name: &str) -> Result<Unread> {
        let Entry { bytes, dtype, .. } = self.entry(name)?;
        let why = || self.invalid(name, &format!("has dtype {dtype}, expected F32, F16 or BF16"));
        Unread::new(bytes.clone(), *dtype).ok_or_else(why)
    }

    /// Returns [`Self::unread`], through a memory map.
    pub(crate) fn map_unread(&self, name: &str) -> Result<Arc<dyn QuantizedStorage>> {
        Ok(match self.entry(name)?.map(Mapped::open_unread)? {
            Some(mapped) => Arc::new(mapped),
            None => Arc::new(self.unread(name)?.mapped()?),
        })
    }

    /// Calls `each` with the bytes of the tensor, part by part.
    pub(crate) fn copy(&self, name: &str, mut each: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        self.entry(name)?.chunks().try_for_each(|chunk| each(&chunk?))
    }

    /// Reads the tensor as f32; `name` must be one of `Self::shapes`.
    pub fn read(&self, name: &str) -> Result<Tensor> {
        let unread = self.unread(name)?;
        load_tensor(self.shape(name)?, |elements| {
            let parts = elements.par_chunks_mut(PART).enumerate().with_min_len(TASK_PARTS_MIN);
            parts.try_for_each(|(part, out)| unread.dequantize_into(part * PART, out))?;
            match first_non_finite(elements) {
                Some(at) => Err(self.non_finite(name, at, elements[at])),
                None => Ok(()),
            }
        })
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
    if length > SAFETENSORS_HEADER_BYTES_MAX {
        let mut head = length.to_le_bytes().to_vec();
        file.take(64).read_to_end(&mut head).map_err(io)?;
        fleetune_data::refuse_lfs_pointer(path, &head)?;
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
        // Tensors that are never read may have any dtype of whole bytes.
        let dtype = serde_json::from_value::<Dtype>(it.dtype.as_str().into()).ok();
        let Some(dtype) = dtype.filter(|dtype| dtype.bitsize().is_multiple_of(8)) else {
            let other = it.dtype.escape_debug();
            return Err(fail(format!("has dtype {other}, expected F32, F16 or BF16")));
        };
        let size = dtype.bitsize() as u64 / 8;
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
        let (offset, len) = (data + begin, (end - begin) as usize);
        let entry = Entry {
            bytes: FileBytes { path: path.to_owned(), file: file.clone(), offset, len },
            dtype,
            shape: it.shape.iter().map(|n| *n as usize).collect(),
        };
        if entries.insert(name.clone(), entry).is_some() {
            return Err(fail("is listed twice".into()));
        }
    }
    let end =
        entries.values().map(|it| it.bytes.offset + it.bytes.len as u64).max().unwrap_or(data);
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
