//! Memory-mapped bf16 tensors of a file. Nothing is copied, and trainers on one machine that read
//! the same file share its pages.
//!
//! The file must not change while it is mapped: a change in place changes the model, and truncation
//! raises SIGBUS. Agents map only files of their own stores, which are never modified (ADR 0019).

use std::fs::File;
use std::io;

use fleetune_compute::memory::TrackedBytes;
use fleetune_compute::quant::{QuantizedStorage, check_range};
use fleetune_compute::tensor::slices::{first_non_finite_bf16, upcast_bf16};
use half::bf16;
use memmap2::{Advice, Mmap, MmapOptions};
use rayon::prelude::*;

use crate::Result;

/// Elements checked by one task.
const CHUNK: usize = 1 << 16;

/// Memory-mapped tensor.
#[derive(Debug)]
pub(crate) struct Mapped {
    bytes: Mmap,
    _held: TrackedBytes,
}

impl Mapped {
    /// Maps `bytes` bytes of `file` from `offset` on. Returns `None` if they cannot be read in
    /// place: the machine is big-endian, or they are empty, not aligned or of odd size.
    pub(crate) fn open(file: &File, offset: u64, bytes: u64) -> io::Result<Option<Self>> {
        Ok(Self::open_unread(file, offset, bytes)?.map(|Self { bytes, .. }| {
            // All pages are needed soon. The advice is optional, so errors are ignored.
            let _ = bytes.advise(Advice::WillNeed);
            Self { _held: TrackedBytes::of(bytes.len()), bytes }
        }))
    }

    /// Maps bytes as [`Self::open`] does, for a tensor of which only a few pages are needed at a
    /// time. They do not count as memory in use.
    pub(crate) fn open_unread(file: &File, offset: u64, bytes: u64) -> io::Result<Option<Self>> {
        let length = usize::try_from(bytes).map_err(io::Error::other)?;
        let end =
            offset.checked_add(bytes).filter(|end| file.metadata().is_ok_and(|m| *end <= m.len()));
        if end.is_none() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if cfg!(target_endian = "big") || length == 0 || !bytes.is_multiple_of(2) {
            return Ok(None);
        }
        let mut options = MmapOptions::new();
        #[expect(unsafe_code, reason = "another process could change the file: see above")]
        // SAFETY: the bytes are read as floats, for which every bit pattern is valid, so a change
        // of the file changes the model but is not undefined behaviour. Fleetune never truncates a
        // file that is mapped.
        let map = unsafe { options.offset(offset).len(length).map(file)? };
        if map.as_ptr().align_offset(align_of::<bf16>()) != 0 {
            return Ok(None);
        }
        Ok(Some(Self { bytes: map, _held: TrackedBytes::of(0) }))
    }

    /// Returns the mapped bytes, for a tensor of another dtype.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn elements(&self) -> &[bf16] {
        let (count, first) = (self.bytes.len() / size_of::<bf16>(), self.bytes.as_ptr());
        #[expect(unsafe_code, reason = "reinterprets bytes")]
        // SAFETY: `open_unread` checked the alignment, the range is within the map, which lives as long as
        // `self`, and every bit pattern is a valid bf16.
        unsafe {
            std::slice::from_raw_parts(first.cast(), count)
        }
    }

    /// Returns the position and value of the first element that is NaN or infinite.
    pub(crate) fn first_non_finite(&self) -> Option<(usize, bf16)> {
        let chunks = self.elements().par_chunks(CHUNK).enumerate();
        chunks.find_map_first(|(index, elements)| {
            first_non_finite_bf16(elements).map(|at| (index * CHUNK + at, elements[at]))
        })
    }
}

impl QuantizedStorage for Mapped {
    fn count(&self) -> usize {
        self.elements().len()
    }

    fn bytes(&self) -> usize {
        self.bytes.len()
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        check_range(self.count(), from, out.len())?;
        upcast_bf16(out, &self.elements()[from..][..out.len()]);
        Ok(())
    }

    fn as_bf16(&self) -> Option<&[bf16]> {
        Some(self.elements())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn file(bytes: &[u8]) -> File {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        file
    }

    #[test]
    fn elements_are_read_in_place() {
        let elements: Vec<bf16> = (0..100_000u32).map(|i| bf16::from_f32(i as f32 - 0.5)).collect();
        let mut bytes = vec![7; 10];
        bytes.extend(elements.iter().flat_map(|n| n.to_le_bytes()));
        let mapped = Mapped::open(&file(&bytes), 10, 200_000).unwrap().unwrap();
        assert_eq!(mapped.as_bf16(), Some(&elements[..]));
        assert_eq!(
            (mapped.count(), mapped.bytes(), mapped.first_non_finite()),
            (100_000, 200_000, None)
        );
        let mut three = [0.0; 3];
        mapped.dequantize_into(5, &mut three).unwrap();
        assert_eq!(three.map(f32::to_bits), [4.5f32, 5.5, 6.5].map(f32::to_bits));
        assert!(mapped.dequantize_into(99_999, &mut three).is_err());
    }

    #[test]
    fn a_mapping_counts_as_memory() {
        // The count is that of the whole process.
        fleetune_test_support::in_child_process(&[], || {
            let (file, held) = (file(&vec![0; 200_000]), fleetune_compute::memory::current());
            let _mapped = Mapped::open(&file, 0, 200_000).unwrap().unwrap();
            assert!(fleetune_compute::memory::current().0 >= held.0 + 200_000);
        });
    }

    #[test]
    fn a_number_that_is_none_is_found() {
        let mut bytes = vec![0; 300_000];
        bytes[2 * 131_000..][..2].copy_from_slice(&bf16::INFINITY.to_le_bytes());
        bytes[2 * 90_000..][..2].copy_from_slice(&bf16::NEG_INFINITY.to_le_bytes());
        let mapped = Mapped::open(&file(&bytes), 0, 300_000).unwrap().unwrap();
        assert_eq!(mapped.first_non_finite(), Some((90_000, bf16::NEG_INFINITY)));
    }

    #[test]
    fn misaligned_tensors_are_not_mapped() {
        let file = file(&[0; 64]);
        assert!(Mapped::open(&file, 9, 10).unwrap().is_none());
        assert!(Mapped::open(&file, 8, 0).unwrap().is_none());
        assert!(Mapped::open(&file, 8, 10).unwrap().is_some());
        assert!(Mapped::open(&file, 8, 58).is_err(), "the file ends before");
    }
}
