//! Samples of tensors on a GPU, for [spot checks](crate::gpu::Check). All of them are on the CPU.

use std::ops::Range;

use candle_core::DType;

use super::GpuTensor;
use crate::gpu::{
    Arg, BF16_STEP, Bound, Check, DeviceArray, F32_ERROR, Launch, SAMPLES, Site, spread,
};
use crate::tensor::Tensor;
use crate::{EngineError, Result};

impl GpuTensor {
    /// Returns the first dimension, and the elements in each of its entries.
    pub(crate) fn rows_and_width(&self) -> (usize, usize) {
        let rows = self.dims().first().copied().unwrap_or(1);
        (rows, self.dims().iter().skip(1).product())
    }

    /// Returns the relative error of a few roundings to the dtype.
    fn rounding(&self) -> f32 {
        if self.dtype == DType::BF16 { 2.0 * BF16_STEP } else { 8.0 * f32::EPSILON }
    }
}

impl Check<'_> {
    /// Returns the bytes of `length` elements from each of `starts` on, which are distances in memory from
    /// the first element.
    pub(crate) fn bytes(&self, of: &GpuTensor, starts: &[usize], length: usize) -> Result<Vec<u8>> {
        let size = of.dtype.size_in_bytes();
        let held = (of.memory.bytes() as usize / size).saturating_sub(of.layout.start_offset());
        if let Some(start) = starts.iter().find(|start| **start + length > held) {
            return Err(EngineError::internal(format!("a sample at {start} of {:?}", of.dims())));
        }
        let starts = Vec::from_iter(starts.iter().map(|start| start * size));
        self.read(of.address(), &starts, length * size)
    }

    /// Returns the same elements as [`Self::bytes`] in f32: `[starts, length]`.
    pub(crate) fn pieces(&self, of: &GpuTensor, starts: &[usize], length: usize) -> Result<Tensor> {
        let bytes = self.bytes(of, starts, length)?;
        let shape = [starts.len(), length];
        let cpu = &candle_core::Device::Cpu;
        let pieces = candle_core::Tensor::from_raw_buffer(&bytes, of.dtype, &shape, cpu)?;
        Tensor::from(pieces).to_dtype(DType::F32)
    }

    /// Returns consecutive elements of a contiguous tensor.
    pub(crate) fn range(&self, of: &GpuTensor, range: Range<usize>) -> Result<Vec<f32>> {
        numbers(&self.pieces(of, &[range.start], range.len())?)
    }

    /// Returns rows of a tensor with any layout: f32 `[rows, width]`. Those of a transposed view are columns.
    pub(crate) fn rows(&self, of: &GpuTensor, rows: &[usize]) -> Result<Tensor> {
        let mut starts = rows.to_vec();
        let mut length = of.rows_and_width().1;
        for (index, stride) in of.layout.stride().iter().enumerate() {
            let dims = &of.dims()[index..];
            if index == 0 {
                starts.iter_mut().for_each(|start| *start *= stride);
            } else if (*stride, dims.len()) != (1, 1) && !of.layout.is_contiguous() {
                let entries = |start: &usize| (*start..).step_by(*stride.max(&1)).take(dims[0]);
                starts = starts.iter().flat_map(entries).collect();
                length = dims[1..].iter().product();
            }
        }
        self.pieces(of, &starts, length)?.reshape((rows.len(), of.rows_and_width().1))
    }

    /// Returns a whole tensor in f32.
    pub(crate) fn whole(&self, of: &GpuTensor) -> Result<Tensor> {
        self.rows(of, &Vec::from_iter(0..of.rows_and_width().0))?.reshape(of.dims())
    }

    /// Returns the elements of a matrix in `rows` and `columns`, row by row.
    pub(crate) fn cells(
        &self,
        of: &GpuTensor,
        rows: &[usize],
        columns: &[usize],
    ) -> Result<Vec<f32>> {
        let strides = of.layout.stride();
        let cell = |row| columns.iter().map(move |column| row * strides[0] + column * strides[1]);
        numbers(&self.pieces(of, &Vec::from_iter(rows.iter().copied().flat_map(cell)), 1)?)
    }

    /// Returns rows of a contiguous table of u32.
    pub(crate) fn words(&self, of: &GpuTensor, rows: &[usize]) -> Result<Vec<u32>> {
        let (_, width) = of.rows_and_width();
        let bytes = self.bytes(of, &Vec::from_iter(rows.iter().map(|row| row * width)), width)?;
        Ok(bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect())
    }

    /// Compares elements that were read from `result` with their bounds.
    pub(crate) fn compare_of(&self, result: &GpuTensor, found: &[f32], expected: &[Bound]) {
        self.compare(found, expected, result.rounding());
    }

    /// Compares the [`Self::cells`] of a result with their bounds.
    pub(crate) fn compare_cells(
        &self,
        result: &GpuTensor,
        [rows, columns]: [&[usize]; 2],
        expected: &[Bound],
    ) -> Result<()> {
        self.compare_of(result, &self.cells(result, rows, columns)?, expected);
        Ok(())
    }

    /// Compares rows of a result with their bounds.
    pub(crate) fn compare_rows(
        &self,
        result: &GpuTensor,
        rows: &[usize],
        expected: &[Bound],
    ) -> Result<()> {
        self.compare_of(result, &numbers(&self.rows(result, rows)?)?, expected);
        Ok(())
    }
}

/// Returns the elements of a tensor in f32.
pub(crate) fn numbers(tensor: &Tensor) -> Result<Vec<f32>> {
    tensor.to_dtype(DType::F32)?.flatten_all()?.to_vec1()
}

/// Returns the bounds of results that the CPU has computed by the same short formula, one after the other.
pub(crate) fn near(results: &[&Tensor]) -> Result<Vec<Bound>> {
    near_within(results, 0.0)
}

/// Does the same as [`near`] for differences of larger numbers, whose error may be `floor`.
pub(crate) fn near_within(results: &[&Tensor], floor: f32) -> Result<Vec<Bound>> {
    let mut bounds = Vec::new();
    for result in results {
        bounds.extend(Bound::around(&numbers(result)?, F32_ERROR, floor));
    }
    Ok(bounds)
}

/// The rows of an operation's results that a check compares.
pub(crate) struct Sample<'a> {
    pub(crate) check: &'a Check<'a>,
    pub(crate) rows: Vec<usize>,
}

impl Sample<'_> {
    /// Returns the same rows of an operand: f32 `[rows, width]`.
    pub(crate) fn of(&self, operand: &GpuTensor) -> Result<Tensor> {
        self.check.rows(operand, &self.rows)
    }

    /// Returns the same entries of a list.
    pub(crate) fn pick<T: Copy>(&self, all: &[T]) -> Vec<T> {
        self.rows.iter().map(|row| all[*row]).collect()
    }
}

/// Launches a kernel without a twin, with a spot check if one is due. All `results` have the same number of
/// rows. `expect` runs before the kernel, and returns the bounds of the sampled rows of one after the other.
pub(crate) fn launch_checked(
    launch: &Launch<'_>,
    results: &[&GpuTensor],
    expect: &dyn Fn(&Sample<'_>) -> Result<Vec<Bound>>,
) -> Result<()> {
    let gpu = results[0].gpu();
    let (rows, width) = results[0].rows_and_width();
    let dtypes = launch.args.iter().filter_map(Arg::dtype_code);
    let variant = dtypes.fold(0u64, |all, code| all.rotate_left(3) ^ u64::from(code + 1));
    let site = Site::new(launch.kernel, variant, &[launch.blocks, rows, width]);
    let Some(check) = gpu.spot_check(site) else { return gpu.launch(launch) };
    let sample = Sample { check: &check, rows: spread(rows, SAMPLES) };
    let expected = expect(&sample)?;
    let compare = |(): &()| {
        let mut rest = &expected[..];
        for result in results {
            let (own, later) = rest.split_at(sample.rows.len() * result.rows_and_width().1);
            check.compare_rows(result, &sample.rows, own)?;
            rest = later;
        }
        Ok(())
    };
    check.run(|| gpu.launch(launch), compare)
}
