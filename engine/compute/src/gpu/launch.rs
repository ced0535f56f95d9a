//! Launches of kernels and their arguments.

use std::fmt::Debug;

use super::account::{Tiles, Work};
use crate::{EngineError, Result};

/// Threads per block, unless a kernel needs another number, as in `kernels/device.cuh`.
pub(crate) const THREADS: usize = 256;
/// Threads per warp.
pub(crate) const WARP: usize = 32;

/// Array in GPU memory that a kernel can take as an argument.
pub(crate) trait DeviceArray: Debug {
    /// Returns the address of the first element.
    fn address(&self) -> u64;
    /// Returns the size of all elements in bytes.
    fn bytes(&self) -> u64;
    /// Returns the code of the dtype in `kernels/device.cuh`.
    fn dtype_code(&self) -> u32;
}

/// An argument of a kernel.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Arg<'a> {
    /// A tensor that is read.
    In(&'a dyn DeviceArray),
    /// A tensor that is written; no other argument may alias it.
    Out(&'a dyn DeviceArray),
    /// A tensor that is read and written.
    InOut(&'a dyn DeviceArray),
    /// An absent tensor.
    Absent,
    U32(u32),
    U64(u64),
    F32(f32),
    F64(f64),
    /// The key of a random number generator.
    Key([u32; 8]),
}

impl<'a> Arg<'a> {
    /// Returns the argument for a size that a kernel takes as `unsigned`.
    ///
    /// # Errors
    /// If the size does not fit in 32 bits.
    pub(crate) fn size(size: usize) -> Result<Self> {
        let size = u32::try_from(size);
        size.map(Self::U32)
            .map_err(|_| EngineError::internal("a tensor with a dimension above 2³²"))
    }

    /// Returns the argument for a tensor that is read, if it exists.
    pub(crate) fn optional(tensor: Option<&'a impl DeviceArray>) -> Self {
        tensor.map_or(Self::Absent, |tensor| Self::In(tensor))
    }

    /// Appends the argument to the fields of a C structure.
    pub(crate) fn append_to(&self, fields: &mut Vec<u8>) {
        let (words, size) = self.words();
        fields.resize(fields.len().next_multiple_of(size.min(8)), 0);
        fields.extend(&words.map(u64::to_le_bytes).as_flattened()[..size]);
    }

    /// Returns the bytes that the kernel receives, and their number.
    pub(super) fn words(&self) -> ([u64; 4], usize) {
        let small = |word: u32| ([u64::from(word), 0, 0, 0], 4);
        let array = |tensor: &dyn DeviceArray| {
            ([tensor.address(), u64::from(tensor.dtype_code()), 0, 0], 16)
        };
        match self {
            Self::In(tensor) | Self::Out(tensor) | Self::InOut(tensor) => array(*tensor),
            Self::Absent => ([0; 4], 16),
            Self::U32(number) => small(*number),
            Self::F32(number) => small(number.to_bits()),
            Self::U64(number) => ([*number, 0, 0, 0], 8),
            Self::F64(number) => ([number.to_bits(), 0, 0, 0], 8),
            Self::Key(key) => {
                let pair = |i: usize| u64::from(key[2 * i]) | u64::from(key[2 * i + 1]) << 32;
                ([pair(0), pair(1), pair(2), pair(3)], 32)
            }
        }
    }

    /// Returns the bytes that the kernel reads or writes through the argument.
    pub(crate) fn traffic(&self) -> u64 {
        match self {
            Self::In(tensor) | Self::Out(tensor) => tensor.bytes(),
            Self::InOut(tensor) => 2 * tensor.bytes(),
            _ => 0,
        }
    }
}

/// A launch of a kernel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Launch<'a> {
    pub(crate) kernel: &'static str,
    pub(crate) blocks: usize,
    pub(crate) threads: usize,
    /// Dynamic shared memory of a block in bytes.
    pub(crate) shared_bytes: usize,
    pub(crate) args: &'a [Arg<'a>],
    /// Floating-point operations, if they may limit the speed.
    pub(crate) flops: u64,
    /// Bytes read and written in tensors that are not arguments, but entries of a table.
    pub(crate) bytes: u64,
    /// The blocks of a matrix product.
    pub(crate) tiles: Option<Tiles>,
}

impl<'a> Launch<'a> {
    /// Creates a launch with [`THREADS`] threads per block and no dynamic shared memory.
    pub(crate) fn new(kernel: &'static str, blocks: usize, args: &'a [Arg<'a>]) -> Self {
        Self {
            kernel,
            blocks,
            threads: THREADS,
            shared_bytes: 0,
            args,
            flops: 0,
            bytes: 0,
            tiles: None,
        }
    }

    /// Creates a launch with one thread for each of `count` elements.
    pub(crate) fn each(kernel: &'static str, count: usize, args: &'a [Arg<'a>]) -> Self {
        Self::new(kernel, count.div_ceil(THREADS), args)
    }

    pub(super) fn work(&self) -> Work {
        let bytes = self.args.iter().map(Arg::traffic).sum::<u64>() + self.bytes;
        Work { launches: 1, bytes, flops: self.flops }
    }
}
