//! The adapters of a layer's rows, as `kernels/adapters.cuh` reads them.

use std::ops::Range;

use super::super::{Cuda, FLOATS, require, require_tensor};
use crate::Result;
use crate::gpu::{Arg, DeviceArray, Launch};
use crate::ops::LinearTerms;
use crate::tensor::{DType, GpuTensor, Tensor};

/// Entries of a table. It fits in the 4 KiB of a kernel's arguments.
pub(super) const ENTRIES: usize = 64;
/// Words of an entry.
const ENTRY_WORDS: usize = 7;
/// Ranks that a block of `shrink` computes.
const SIDE: usize = 4;

/// Addresses and rows of up to [`ENTRIES`] adapters. Their tensors must live until the kernels that
/// get the table are queued.
#[derive(Debug, Default)]
pub(super) struct Table {
    words: Vec<u64>,
    rank_max: usize,
    /// Whether a row of some `a` does not start at a multiple of 4 elements.
    unaligned: bool,
    /// Bytes of all input scales.
    pub(super) input_bytes: u64,
    /// Bytes of all `a`.
    shrink_bytes: u64,
    /// Bytes of all `b`, output scales and biases.
    pub(super) output_bytes: u64,
}

impl Table {
    /// Creates the table for the rows `within` of a layer with a weight `[columns, width]`.
    ///
    /// # Errors
    /// If rows are out of order or outside, or a term does not fit the weight.
    pub(super) fn new(
        adapters: &[(Range<usize>, &LinearTerms)],
        within: &Range<usize>,
        [columns, width]: [usize; 2],
    ) -> Result<Self> {
        let (mut table, mut free) = (Self::default(), within.start);
        let pair = |low: usize, high: usize| low as u64 | (high as u64) << 32;
        for (rows, terms) in adapters {
            require(
                free <= rows.start && rows.start <= rows.end && rows.end <= within.end,
                || {
                    format!(
                        "an adapter of the rows {rows:?}, expected within {free}..{}",
                        within.end
                    )
                },
            )?;
            free = rows.end;
            let (addresses, rank, dtype) = match &terms.low_rank {
                Some([a, b]) => {
                    let (rank, a, b) = (a.dim(0)?, a.on_gpu()?, b.on_gpu()?);
                    require_tensor(a, &[rank, width], &FLOATS)?;
                    require_tensor(b, &[rank, columns], &[a.dtype()])?;
                    table.rank_max = table.rank_max.max(rank);
                    table.unaligned |= !is_aligned(a);
                    table.shrink_bytes += a.bytes();
                    table.output_bytes += b.bytes();
                    ([a.address(), b.address()], rank, a.dtype_code() as usize)
                }
                None => ([0; 2], 0, 0),
            };
            table.words.extend(addresses);
            table.words.extend([
                vector(terms.input_scale.as_ref(), width, &mut table.input_bytes)?,
                vector(terms.output_scale.as_ref(), columns, &mut table.output_bytes)?,
                vector(terms.bias.as_ref(), columns, &mut table.output_bytes)?,
                pair(rows.start - within.start, rows.end - within.start),
                pair(rank, dtype),
            ]);
        }
        require(adapters.len() <= ENTRIES, || format!("{} adapters in a table", adapters.len()))?;
        table.words.resize(ENTRIES * ENTRY_WORDS, 0);
        table.words.push(pair(adapters.len(), table.rank_max));
        Ok(table)
    }

    pub(super) fn arg(&self) -> Arg<'_> {
        Arg::Struct(&self.words)
    }

    pub(super) fn scales_inputs(&self) -> bool {
        self.input_bytes > 0
    }

    /// Computes `x · aᵀ` with the `a` of each row: `[rows, largest rank]`, unspecified beyond the rank
    /// of a row. `None` if no adapter has a low-rank term. It reads the `arranged` form of `x` if
    /// that is in bf16, and so half the size.
    pub(super) fn shrink(
        &self,
        cuda: &Cuda,
        x: &GpuTensor,
        arranged: Option<&GpuTensor>,
    ) -> Result<Option<GpuTensor>> {
        if self.rank_max == 0 {
            return Ok(None);
        }
        let (rows, width) = (x.dims()[0], x.dims()[1]);
        let low = cuda.new_tensor(&[rows, self.rank_max], DType::F32)?;
        let aligned = is_aligned(x) && !self.unaligned;
        let x = arranged.filter(|it| aligned && it.dtype() == DType::BF16).unwrap_or(x);
        let args =
            [Arg::In(x), Arg::Out(&low), Arg::size(width)?, Arg::U32(aligned.into()), self.arg()];
        let launch = Launch::new("shrink", rows * self.rank_max.div_ceil(SIDE), &args);
        cuda.gpu.launch(&Launch { bytes: self.shrink_bytes, ..launch })?;
        Ok(Some(low))
    }
}

/// Returns whether all rows of a contiguous matrix start at a multiple of 4 elements.
fn is_aligned(matrix: &GpuTensor) -> bool {
    matrix.dims()[1].is_multiple_of(4) && matrix.layout().start_offset().is_multiple_of(4)
}

/// Returns the address of a vector of `length` f32, or 0, and adds its size to `bytes`.
fn vector(tensor: Option<&Tensor>, length: usize, bytes: &mut u64) -> Result<u64> {
    let Some(tensor) = tensor.map(Tensor::on_gpu).transpose()? else { return Ok(0) };
    require_tensor(tensor, &[length], &[DType::F32])?;
    *bytes += tensor.bytes();
    Ok(tensor.address())
}
