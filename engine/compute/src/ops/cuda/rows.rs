//! Operations on the rows of matrices: sums, gathers, norms.

use std::ops::Range;

use super::{Cuda, FLOATS, ids_within, require_tensor};
use crate::Result;
use crate::gpu::launch::{THREADS, WARP};
use crate::gpu::{Arg, Bound, DeviceArray, Launch, SAMPLES, Site, Sum, spread};
use crate::ops::{Backend, F32Cpu};
use crate::tensor::{DType, GpuTensor, Sample, Tensor, launch_checked, near, numbers};

/// Elements summed by one block, as in `kernels/device.cuh`.
pub(super) const REDUCE_CHUNK: usize = 1 << 15;

fn matrix(tensor: &GpuTensor) -> Result<(usize, usize)> {
    Ok(tensor.layout().shape().dims2()?)
}

/// Runs a kernel that sums over the rows of matrices and returns one row.
pub(super) fn reduce(cuda: &Cuda, kernel: &'static str, matrices: &[&GpuTensor]) -> Result<Tensor> {
    let (rows, width) = matrix(matrices[0])?;
    let sums = cuda.new_tensor(&[width], DType::F32)?;
    let mut args = Vec::new();
    for matrix in matrices {
        require_tensor(matrix, &[rows, width], &FLOATS)?;
        args.push(Arg::In(*matrix));
    }
    args.extend([Arg::Out(&sums), Arg::size(rows)?, Arg::size(width)?]);
    let launch = Launch::new(kernel, width.div_ceil(WARP), &args);
    launch_checked(&launch, &[&sums], &|sample| column_sums(sample, matrices, vec![1.0; rows]))?;
    Ok(sums.into())
}

/// Returns, for each sampled column, the sum over all rows of their weight times the elements of `matrices`.
fn column_sums(
    sample: &Sample<'_>,
    matrices: &[&GpuTensor],
    weights: Vec<f32>,
) -> Result<Vec<Bound>> {
    let mut columns = sample.of(&matrices[0].t()?)?;
    for matrix in &matrices[1..] {
        columns = (columns * &sample.of(&matrix.t()?)?)?;
    }
    let columns = numbers(&columns)?;
    let column = |index: usize| &columns[index * weights.len()..][..weights.len()];
    let sum = |index| Sum::of_products(column(index), &weights).bound();
    Ok((0..sample.rows.len()).map(sum).collect())
}

/// Iterates over the elements that each block sums, out of `count`.
pub(super) fn chunks(count: usize) -> impl Iterator<Item = Range<usize>> {
    (0..count).step_by(REDUCE_CHUNK).map(move |start| start..count.min(start + REDUCE_CHUNK))
}

pub(super) fn sum_of_squares<'a>(cuda: &Cuda, tensors: &[&'a GpuTensor]) -> Result<f64> {
    // Address, length and first block of each tensor.
    let (mut parts, mut blocks) = (Vec::new(), 0);
    for tensor in tensors.iter().filter(|tensor| tensor.count() > 0) {
        require_tensor(tensor, tensor.dims(), &[DType::F32])?;
        parts.extend([tensor.address() as i64, tensor.count() as i64, blocks as i64]);
        blocks += tensor.count().div_ceil(REDUCE_CHUNK);
    }
    let count = Arg::size(parts.len() / 3)?;
    let parts = GpuTensor::upload(&cuda.gpu, &parts, parts.len())?;
    let sums = cuda.new_tensor(&[blocks], DType::F64)?;
    let args = [Arg::In(&parts), count, Arg::Out(&sums)];
    let bytes = tensors.iter().map(|tensor| tensor.bytes()).sum();
    let launch = Launch { bytes, ..Launch::new("squares", blocks, &args) };
    launch_checked(&launch, &[&sums], &|sample| {
        let starts = |of: &&'a GpuTensor| std::iter::repeat(*of).zip(chunks(of.count()));
        let all = Vec::from_iter(tensors.iter().flat_map(starts));
        let squares = |block: &usize| {
            let (tensor, range) = all[*block].clone();
            let elements = sample.check.range(tensor, range)?;
            Ok(Sum::of_products(&elements, &elements).bound())
        };
        sample.rows.iter().map(squares).collect()
    })?;
    Ok(Tensor::from(sums).to_vec1::<f64>()?.iter().sum())
}

pub(super) fn dora_norms(
    cuda: &Cuda,
    squares: &GpuTensor,
    [b, across, within]: [&GpuTensor; 3],
    scaling: f64,
) -> Result<[Tensor; 2]> {
    let (rows, rank) = matrix(b)?;
    require_tensor(squares, &[rows], &[DType::F64])?;
    require_tensor(b, &[rows, rank], &[DType::F32])?;
    require_tensor(across, &[rank, rows], &[DType::F32])?;
    require_tensor(within, &[rows, rank], &[DType::F32])?;
    let [norms, inverses] = [0, 1].map(|_| cuda.new_tensor(&[rows], DType::F32));
    let (norms, inverses) = (norms?, inverses?);
    let args = [
        Arg::In(squares),
        Arg::In(b),
        Arg::In(across),
        Arg::In(within),
        Arg::Out(&norms),
        Arg::Out(&inverses),
        Arg::size(rows)?,
        Arg::size(rank)?,
        Arg::F64(scaling),
    ];
    launch_checked(&Launch::each("dora_norms", rows, &args), &[&norms, &inverses], &|sample| {
        let squares = sample.of(squares)?.flatten_all()?.to_dtype(DType::F64)?;
        let across = sample.of(&across.t()?)?.t()?.contiguous()?;
        let factors = [&sample.of(b)?, &across, &sample.of(within)?];
        near(&F32Cpu.dora_norms(&squares, factors, scaling)?.each_ref())
    })?;
    Ok([norms.into(), inverses.into()])
}

pub(super) fn gather(cuda: &Cuda, table: &GpuTensor, ids: &[u32], dtype: DType) -> Result<Tensor> {
    let (rows, width) = matrix(table)?;
    require_tensor(table, &[rows, width], &FLOATS)?;
    ids_within(ids, ids.len(), rows)?;
    let out = cuda.new_tensor(&[ids.len(), width], dtype)?;
    let uploaded = GpuTensor::upload(&cuda.gpu, ids, ids.len())?;
    let args = [Arg::Part(table), Arg::In(&uploaded), Arg::Out(&out), Arg::size(width)?];
    let bytes = (out.count() * table.dtype().size_in_bytes()) as u64;
    let launch = Launch { bytes, ..Launch::new("gather", ids.len(), &args) };
    launch_checked(&launch, &[&out], &|sample| {
        let rows = Vec::from_iter(sample.rows.iter().map(|row| ids[*row] as usize));
        near(&[&sample.check.rows(table, &rows)?])
    })?;
    Ok(out.into())
}

pub(super) fn scatter_add(
    cuda: &Cuda,
    dtable: &GpuTensor,
    ids: &[u32],
    dy: &GpuTensor,
) -> Result<()> {
    let (rows, width) = matrix(dtable)?;
    require_tensor(dtable, &[rows, width], &[DType::F32])?;
    require_tensor(dy, &[ids.len(), width], &FLOATS)?;
    ids_within(ids, ids.len(), rows)?;
    // The kernel's `Addend`s. Rows with one id stay in their order, so sums round as on the CPU.
    let mut addends = Vec::from_iter(ids.iter().zip(0_u32..).map(|(id, row)| [*id, row]));
    addends.sort_unstable();
    let uploaded = GpuTensor::upload(&cuda.gpu, addends.as_flattened(), (ids.len(), 2))?;
    let args = [
        Arg::InOut(dtable),
        Arg::In(&uploaded),
        Arg::In(dy),
        Arg::size(ids.len())?,
        Arg::size(width)?,
    ];
    let run = || cuda.gpu.launch(&Launch::new("scatter_add", ids.len(), &args));
    let site = Site::new("scatter_add", dy.dtype(), &[ids.len(), rows, width]);
    let Some(check) = cuda.gpu.spot_check(site) else { return run() };
    let sample = Vec::from_iter(spread(ids.len(), SAMPLES).iter().map(|at| ids[*at] as usize));
    let expected = check.rows(dtable, &sample)?;
    for (index, id) in sample.iter().enumerate() {
        let terms = Vec::from_iter((0..ids.len()).filter(|at| ids[*at] as usize == *id));
        F32Cpu.scatter_add(
            &expected,
            &vec![index as u32; terms.len()],
            &check.rows(dy, &terms)?,
        )?;
    }
    check.run(run, |()| check.compare_rows(dtable, &sample, &near(&[&expected])?))
}

pub(super) fn rms_norm(
    cuda: &Cuda,
    x: &GpuTensor,
    weight: &GpuTensor,
    eps: f64,
) -> Result<(Tensor, Tensor)> {
    let (rows, width) = matrix(x)?;
    require_tensor(x, &[rows, width], &FLOATS)?;
    require_tensor(weight, &[width], &FLOATS)?;
    let y = cuda.new_tensor(&[rows, width], cuda.activations)?;
    let rstd = cuda.new_tensor(&[rows], DType::F32)?;
    let args = [
        Arg::In(x),
        Arg::In(weight),
        Arg::Out(&y),
        Arg::Out(&rstd),
        Arg::size(rows)?,
        Arg::size(width)?,
        Arg::F64(eps),
    ];
    let launch = Launch::new("rms_norm", rows.div_ceil(THREADS / WARP), &args);
    launch_checked(&launch, &[&y, &rstd], &|sample| {
        let (y, rstd) = F32Cpu.rms_norm(&sample.of(x)?, &sample.check.whole(weight)?, eps)?;
        near(&[&y, &rstd])
    })?;
    Ok((y.into(), rstd.into()))
}

pub(super) fn rms_norm_backward(
    dy: &GpuTensor,
    x: &GpuTensor,
    weight: &GpuTensor,
    rstd: &GpuTensor,
    dx: &GpuTensor,
) -> Result<()> {
    let (rows, width) = matrix(x)?;
    for matrix in [dy, x, dx] {
        require_tensor(matrix, &[rows, width], &FLOATS)?;
    }
    require_tensor(weight, &[width], &FLOATS)?;
    require_tensor(rstd, &[rows], &[DType::F32])?;
    let args = [
        Arg::In(dy),
        Arg::In(x),
        Arg::In(weight),
        Arg::In(rstd),
        Arg::InOut(dx),
        Arg::size(rows)?,
        Arg::size(width)?,
    ];
    let launch = Launch::new("rms_norm_backward", rows.div_ceil(THREADS / WARP), &args);
    launch_checked(&launch, &[dx], &|sample| {
        let weight = sample.check.whole(weight)?;
        let rstd = sample.of(rstd)?.flatten_all()?;
        let dx = sample.of(dx)?;
        F32Cpu.rms_norm_backward(&sample.of(dy)?, &sample.of(x)?, &weight, &rstd, &dx, false)?;
        near(&[&dx])
    })
}

pub(super) fn rms_norm_backward_weight(
    cuda: &Cuda,
    dy: &GpuTensor,
    x: &GpuTensor,
    rstd: &GpuTensor,
) -> Result<Tensor> {
    let (rows, width) = matrix(x)?;
    let dweight = cuda.new_tensor(&[width], DType::F32)?;
    let args = [
        Arg::In(dy),
        Arg::In(x),
        Arg::In(rstd),
        Arg::Out(&dweight),
        Arg::size(rows)?,
        Arg::size(width)?,
    ];
    let launch = Launch::new("rms_norm_backward_weight", width.div_ceil(WARP), &args);
    launch_checked(&launch, &[&dweight], &|sample| {
        column_sums(sample, &[dy, x], sample.check.range(rstd, 0..rows)?)
    })?;
    Ok(dweight.into())
}
