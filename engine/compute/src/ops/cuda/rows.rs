//! Operations on the rows of matrices: sums, gathers, norms.

use super::{Cuda, FLOATS, ids_within, require_tensor};
use crate::Result;
use crate::gpu::launch::{THREADS, WARP};
use crate::gpu::{Arg, DeviceArray, Launch};
use crate::tensor::{DType, GpuTensor, Tensor};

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
    cuda.gpu.launch(&Launch::new(kernel, width.div_ceil(WARP), &args))?;
    Ok(sums.into())
}

pub(super) fn sum_of_squares(cuda: &Cuda, tensors: &[&GpuTensor]) -> Result<f64> {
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
    cuda.gpu.launch(&Launch { bytes, ..Launch::new("squares", blocks, &args) })?;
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
    cuda.gpu.launch(&Launch::each("dora_norms", rows, &args))?;
    Ok([norms.into(), inverses.into()])
}

pub(super) fn gather(cuda: &Cuda, table: &GpuTensor, ids: &[u32], dtype: DType) -> Result<Tensor> {
    let (rows, width) = matrix(table)?;
    require_tensor(table, &[rows, width], &FLOATS)?;
    ids_within(ids, ids.len(), rows)?;
    let out = cuda.new_tensor(&[ids.len(), width], dtype)?;
    let ids = GpuTensor::upload(&cuda.gpu, ids, ids.len())?;
    let args = [Arg::Part(table), Arg::In(&ids), Arg::Out(&out), Arg::size(width)?];
    let bytes = (out.count() * table.dtype().size_in_bytes()) as u64;
    cuda.gpu.launch(&Launch { bytes, ..Launch::new("gather", ids.count(), &args) })?;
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
    let ids = GpuTensor::upload(&cuda.gpu, ids, ids.len())?;
    let args = [
        Arg::InOut(dtable),
        Arg::In(&ids),
        Arg::In(dy),
        Arg::size(ids.count())?,
        Arg::size(width)?,
    ];
    cuda.gpu.launch(&Launch::new("scatter_add", ids.count(), &args))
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
    cuda.gpu.launch(&Launch::new("rms_norm", rows.div_ceil(THREADS / WARP), &args))?;
    Ok((y.into(), rstd.into()))
}

pub(super) fn rms_norm_backward(
    cuda: &Cuda,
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
    cuda.gpu.launch(&Launch::new("rms_norm_backward", rows.div_ceil(THREADS / WARP), &args))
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
    cuda.gpu.launch(&Launch::new("rms_norm_backward_weight", width.div_ceil(WARP), &args))?;
    Ok(dweight.into())
}
