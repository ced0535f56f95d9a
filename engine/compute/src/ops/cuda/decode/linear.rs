//! Linear layers whose rows have different adapters, by `kernels/packed.cu`.
//!
//! ```text
//!   x ─ arrange_inputs ─┬─▶ packed_bf16 or packed_f32 ─▶ y
//!                       └─ shrink ─┘ adds low-rank terms, scales and biases
//! ```
//!
//! The GEMMs of training take the place of the packed product for many rows with a dense weight,
//! and for the rare weight whose rows are no whole chunks. `expand` then adds the terms.

use std::ops::Range;

use super::super::gemm::Operand;
use super::super::quantized::{CHUNK, ChunkedMatrix};
use super::super::tiling::GemmLayout;
use super::super::{Cuda, require, require_tensor};
use super::adapters::{ENTRIES, Table};
use crate::Result;
use crate::gpu::{Arg, Launch};
use crate::ops::{BatchedLinear, LinearTerms};
use crate::tensor::{DType, GpuTensor, Tensor};

/// Rows of the weight that a warp multiplies.
const TILE: usize = 16;
/// Elements of a row that a warp multiplies at a time.
const STEP: usize = 4 * CHUNK;
/// A block has two tiles, which share their inputs, if that leaves this many blocks: one for each
/// multiprocessor of an RTX 4090.
const BLOCKS_WANTED: usize = 128;
/// Most rows for which the packed product is preferred to a GEMM that needs no dequantisation.
const FEW_ROWS: usize = 64;

/// Implements [`DecodeOps::linears`](crate::ops::DecodeOps::linears).
pub(super) fn linears(
    cuda: &Cuda,
    x: &GpuTensor,
    layers: &[BatchedLinear<'_>],
) -> Result<Vec<Tensor>> {
    let (rows, width) = (x.dims()[0], x.dims()[1]);
    // All rows without input scales, arranged once for all layers.
    let mut unscaled = None;
    let linear = |layer: &BatchedLinear<'_>| -> Result<Tensor> {
        let dims = layer.weight.dims();
        require(matches!(dims, [_, found] if *found == width), || {
            format!("a weight {dims:?} for rows of {width}")
        })?;
        let bias = layer.bias.map(Tensor::on_gpu).transpose()?;
        bias.map_or(Ok(()), |bias| require_tensor(bias, &dims[..1], &[DType::F32]))?;
        let matrix = ChunkedMatrix::of(layer.weight)?;
        let matrix = matrix.filter(|matrix| rows <= FEW_ROWS || !matrix.is_dense());
        let y = cuda.new_tensor(&[rows, dims[0]], DType::F32)?;
        for (range, adapters) in tables(&layer.adapters, rows) {
            let table = Table::new(adapters, &range, [dims[0], width])?;
            let [x, y] = [x, &y].map(|all| all.narrow(0, range.start, range.len()));
            let (x, y) = (x?, y?);
            let rows = Rows { cuda, x, y, bias, table };
            let Some(matrix) = &matrix else {
                rows.by_gemm(&cuda.dense(layer.weight)?)?;
                continue;
            };
            if rows.table.scales_inputs() || adapters.len() < layer.adapters.len() {
                rows.by_chunks(matrix, &rows.arranged()?)?;
            } else {
                let arranged = unscaled.take().map_or_else(|| rows.arranged(), Ok)?;
                rows.by_chunks(matrix, unscaled.insert(arranged))?;
            }
        }
        Ok(y.into())
    };
    layers.iter().map(linear).collect()
}

/// Rows and the terms of their adapter.
type Adapted<'a> = (Range<usize>, &'a LinearTerms);

/// Divides all `rows` into runs whose adapters fit in one table.
fn tables<'a, 'b>(
    adapters: &'a [Adapted<'b>],
    rows: usize,
) -> impl Iterator<Item = (Range<usize>, &'a [Adapted<'b>])> {
    let start = move |first: usize| adapters.get(first).map_or(rows, |(range, _)| range.start);
    (0..adapters.len().max(1)).step_by(ENTRIES).map(move |first| {
        let end = adapters.len().min(first + ENTRIES);
        (if first == 0 { 0 } else { start(first) }..start(end), &adapters[first..end])
    })
}

/// The rows of a layer that one table describes.
struct Rows<'a> {
    cuda: &'a Cuda,
    x: GpuTensor,
    y: GpuTensor,
    bias: Option<&'a GpuTensor>,
    table: Table,
}

impl Rows<'_> {
    /// Returns the dtype in which inputs are multiplied.
    fn factors(&self) -> DType {
        if self.cuda.uses_tensor_cores(self.cuda.activations) { DType::BF16 } else { DType::F32 }
    }

    /// Returns the scaled inputs in the order of the packed product.
    fn arranged(&self) -> Result<GpuTensor> {
        let (rows, width) = (self.x.dims()[0], self.x.dims()[1]);
        let count = rows * width.next_multiple_of(STEP);
        let arranged = self.cuda.new_tensor(&[count], self.factors())?;
        let args = [
            Arg::In(&self.x),
            Arg::Out(&arranged),
            Arg::U64(count as u64),
            Arg::size(rows)?,
            Arg::size(width)?,
            self.table.arg(),
        ];
        let launch = Launch::each("arrange_inputs", count / 4, &args);
        self.cuda.gpu.launch(&Launch { bytes: self.table.input_bytes, ..launch })?;
        Ok(arranged)
    }

    fn by_chunks(&self, matrix: &ChunkedMatrix, arranged: &GpuTensor) -> Result<()> {
        let (kernel, rows_of_block) = match self.factors() {
            DType::BF16 => ("packed_bf16", 64),
            _ => ("packed_f32", 8),
        };
        let (rows, columns) = (self.y.dims()[0], self.y.dims()[1]);
        // The division depends on the weight alone, so a row's sum does not depend on other rows.
        let tiles = if columns >= 2 * TILE * BLOCKS_WANTED { 2 } else { 1 };
        let blocks = columns.div_ceil(tiles * TILE) * rows.div_ceil(rows_of_block);
        let low = self.table.shrink(self.cuda, &self.x, Some(arranged))?;
        let args = [
            Arg::Out(&self.y),
            Arg::In(arranged),
            Arg::optional(low.as_ref()),
            Arg::optional(self.bias),
            Arg::size(rows)?,
            Arg::size(tiles)?,
            matrix.arg(),
            self.table.arg(),
        ];
        let bytes = matrix.bytes + self.table.output_bytes;
        let flops = 2 * (self.x.count() * columns) as u64;
        self.cuda.gpu.launch(&Launch { bytes, flops, ..Launch::new(kernel, blocks, &args) })
    }

    fn by_gemm(&self, weight: &GpuTensor) -> Result<()> {
        let Self { cuda, x, y, bias, table } = self;
        let low = table.shrink(cuda, x, None)?;
        let x = if table.scales_inputs() {
            let scaled = cuda.new_tensor(x.dims(), self.factors())?;
            let (count, width) = (Arg::U64(x.count() as u64), Arg::size(x.dims()[1])?);
            let args = [Arg::In(x), Arg::Out(&scaled), count, width, table.arg()];
            let launch = Launch::each("scale_inputs", x.count(), &args);
            cuda.gpu.launch(&Launch { bytes: table.input_bytes, ..launch })?;
            scaled
        } else {
            x.clone()
        };
        cuda.multiply(GemmLayout::Nt, (&x, Operand::from(weight)), None, y, false)?;
        if table.output_bytes == 0 && bias.is_none() {
            return Ok(());
        }
        let args = [
            Arg::InOut(y),
            Arg::optional(low.as_ref()),
            Arg::optional(*bias),
            Arg::U64(y.count() as u64),
            Arg::size(y.dims()[1])?,
            table.arg(),
        ];
        let launch = Launch::each("expand", y.count(), &args);
        cuda.gpu.launch(&Launch { bytes: table.output_bytes, ..launch })
    }
}
