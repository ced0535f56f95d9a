//! Files of many images, in which they travel with a job.
//!
//! ```text
//!   "flimages" │ for each image: BLAKE3 hash, 32 bytes │ length, 8 bytes, little-endian │ its file
//! ```

use std::collections::BTreeSet;
use std::io::{self, Read, Seek, SeekFrom, Write};

use fleetune_spec::BlobHash;

use crate::decode::check_length;
use crate::image::{Image, read_exactly};

const MAGIC: &[u8; 8] = b"flimages";
const ENTRY_BYTES: u64 = 32 + 8;
/// Mean size of the packs of a small set.
const MEAN_BYTES_MIN: u64 = 16 << 20;
/// Most packs that a set has on average. A job has a limited number of files.
const MEAN_PACKS_MAX: u64 = 128;

/// Divides the different ones among `images` into packs, in their order.
///
/// An image's own hash decides whether a pack ends with it, as in content-defined chunking. Changing,
/// adding or removing an image therefore leaves the other packs as they are.
#[must_use]
pub fn group(mut images: Vec<Image>) -> Vec<Vec<Image>> {
    let mut seen = BTreeSet::new();
    images.retain(|image| seen.insert(image.hash()));
    let all: u64 = images.iter().map(|image| image.file_bytes() as u64).sum();
    let mean = (all / MEAN_PACKS_MAX).next_power_of_two().max(MEAN_BYTES_MIN);
    let ends_pack = |image: &Image| {
        let drawn = u64::from_le_bytes(image.hash().0.as_chunks().0[0]);
        drawn % mean < image.file_bytes() as u64
    };
    images.split_inclusive(ends_pack).map(<[Image]>::to_vec).collect()
}

/// Writes one pack.
///
/// # Errors
/// As [`Image::bytes`], and those of `to`.
pub fn write(images: &[Image], to: &mut dyn Write) -> Result<(), String> {
    let mut put = |bytes: &[u8]| {
        to.write_all(bytes).map_err(|error| format!("cannot write a pack of images: {error}"))
    };
    put(MAGIC)?;
    for image in images {
        let bytes = image.bytes()?;
        put(&image.hash().0)?;
        put(&(bytes.len() as u64).to_le_bytes())?;
        put(&bytes)?;
    }
    Ok(())
}

/// Returns the image with this hash from a pack, without reading the other images.
///
/// # Errors
/// If the pack cannot be read or is damaged.
pub fn find(pack: &mut (impl Read + Seek), hash: &BlobHash) -> Result<Option<Image>, String> {
    let mut pack = Reader::new(pack)?;
    while let Some(entry) = pack.next_entry()? {
        if entry.hash == *hash {
            return Image::of_bytes(pack.bytes_of(&entry)?).map(Some);
        }
    }
    Ok(None)
}

/// Returns the hashes of the images in a pack, without reading the images.
///
/// # Errors
/// As [`find`].
pub fn hashes(pack: &mut (impl Read + Seek)) -> Result<Vec<BlobHash>, String> {
    let mut pack = Reader::new(pack)?;
    let mut hashes = Vec::new();
    while let Some(entry) = pack.next_entry()? {
        hashes.push(entry.hash);
    }
    Ok(hashes)
}

/// Place of an image in a pack.
pub(crate) struct Entry {
    hash: BlobHash,
    pub(crate) offset: u64,
    length: u64,
}

/// Reader of the entries of a pack, in order.
pub(crate) struct Reader<R> {
    file: R,
    /// Offset of the next entry.
    next: u64,
    end: u64,
}

impl<R: Read + Seek> Reader<R> {
    pub(crate) fn new(mut file: R) -> Result<Self, String> {
        let end = file.seek(SeekFrom::End(0)).map_err(unreadable)?;
        let mut pack = Self { file, next: MAGIC.len() as u64, end };
        if pack.read_at(0, pack.next)? != MAGIC {
            return Err("the file is no pack of images".into());
        }
        Ok(pack)
    }

    pub(crate) fn next_entry(&mut self) -> Result<Option<Entry>, String> {
        if self.next == self.end {
            return Ok(None);
        }
        let head = self.read_at(self.next, ENTRY_BYTES)?;
        let hash = BlobHash(head.as_chunks().0[0]);
        let length = u64::from_le_bytes(head[32..].as_chunks().0[0]);
        check_length(length)?;
        let offset = self.next + ENTRY_BYTES;
        self.next = offset + length;
        Ok(Some(Entry { hash, offset, length }))
    }

    pub(crate) fn bytes_of(&mut self, entry: &Entry) -> Result<Vec<u8>, String> {
        let bytes = self.read_at(entry.offset, entry.length)?;
        if blake3::hash(&bytes) != entry.hash.0 {
            return Err(format!("the image {} in a pack is damaged", entry.hash.short()));
        }
        Ok(bytes)
    }

    fn read_at(&mut self, offset: u64, length: u64) -> Result<Vec<u8>, String> {
        self.file.seek(SeekFrom::Start(offset)).map_err(unreadable)?;
        read_exactly(&mut self.file, length).map_err(unreadable)
    }
}

fn unreadable(error: io::Error) -> String {
    format!("cannot read a pack of images: {error}")
}
