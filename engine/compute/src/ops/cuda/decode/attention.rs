//! The KV cache and attention over it, by `kernels/paged.cu`.

use std::collections::VecDeque;
use std::sync::Arc;

use fleetune_basics::KV_BLOCK_TOKENS;
use parking_lot::Mutex;

use super::super::attention::mask_arguments;
use super::super::{Cuda, require, require_tensor};
use super::tasks::{KEYS, Tasks};
use crate::Result;
use crate::gpu::{Arg, Launch};
use crate::ops::{KvBlocks, PagedShape, PagedSpan};
use crate::tensor::{DType, GpuTensor, Tensor};

/// Heads in the cache are padded to a multiple of this, which real models' heads are.
const ALIGNED: usize = 8;
/// Kinds of layers in a model: with and without a window.
const KINDS: usize = 2;

/// The last tables of attention. All layers of a kind have the same in one pass.
#[derive(Debug, Default)]
pub(in super::super) struct PagedTables(Mutex<VecDeque<Arc<Uploaded>>>);

/// [`Tasks`] and their copy on the GPU.
#[derive(Debug)]
struct Uploaded {
    plan: Tasks,
    tasks: GpuTensor,
    divided: GpuTensor,
    blocks: GpuTensor,
    slots: GpuTensor,
}

impl PagedTables {
    /// Returns `plan` on the GPU; it is copied unless it is a recent one.
    fn of(&self, cuda: &Cuda, plan: Tasks) -> Result<Arc<Uploaded>> {
        let mut recent = self.0.lock();
        let uploaded = match recent.iter().position(|uploaded| uploaded.plan == plan) {
            Some(index) => recent.remove(index).expect("the index was found"),
            None => Arc::new(Uploaded::new(cuda, plan)?),
        };
        recent.truncate(KINDS - 1);
        recent.push_front(uploaded.clone());
        Ok(uploaded)
    }
}

impl Uploaded {
    fn new(cuda: &Cuda, plan: Tasks) -> Result<Self> {
        let tables =
            [plan.tasks.as_flattened(), plan.divided.as_flattened(), &plan.blocks, &plan.slots];
        let words = tables.concat();
        let (all, mut end) = (GpuTensor::upload(&cuda.gpu, &words, words.len())?, 0);
        let [tasks, divided, blocks, slots] = tables.map(|table| {
            end += table.len();
            all.narrow(0, end - table.len(), table.len())
        });
        Ok(Self { plan, tasks: tasks?, divided: divided?, blocks: blocks?, slots: slots? })
    }
}

/// Returns the elements of a token's key or value in the cache.
fn cached_width(kv_heads: usize, head_dim: usize) -> Result<usize> {
    require((1..=4 * KEYS).contains(&head_dim) && kv_heads > 0, || {
        format!("{kv_heads} key heads of {head_dim} elements, expected 1 to {}", 4 * KEYS)
    })?;
    Ok(kv_heads * head_dim.next_multiple_of(ALIGNED))
}

/// Implements [`DecodeOps::kv_blocks`](crate::ops::DecodeOps::kv_blocks). The elements are
/// unspecified.
pub(super) fn kv_blocks(
    cuda: &Cuda,
    blocks: usize,
    kv_heads: usize,
    head_dim: usize,
) -> Result<KvBlocks> {
    let dims = [blocks, KV_BLOCK_TOKENS * cached_width(kv_heads, head_dim)?];
    let new = || cuda.new_tensor(&dims, cuda.activations).map(Tensor::from);
    Ok(KvBlocks { keys: new()?, values: new()? })
}

/// Implements [`DecodeOps::paged_attention`](crate::ops::DecodeOps::paged_attention).
pub(super) fn paged(
    cuda: &Cuda,
    [q, k, v]: [&Tensor; 3],
    cache: &KvBlocks,
    shape: &PagedShape<'_>,
) -> Result<Tensor> {
    let PagedShape { heads, kv_heads, head_dim, window, scale, soft_cap, .. } = *shape;
    let (rows, capacity, width) =
        (q.dim(0)?, cache.keys.dim(0)?, cached_width(kv_heads, head_dim)?);
    require(heads > 0 && heads.is_multiple_of(kv_heads) && window != Some(0), || {
        format!("{heads} heads for {kv_heads} key heads with the window {window:?}")
    })?;
    let (q, k, v) = (q.on_gpu()?, k.on_gpu()?, v.on_gpu()?);
    let (keys, values) = (cache.keys.on_gpu()?, cache.values.on_gpu()?);
    require_tensor(q, &[rows, heads * head_dim], &[DType::F32])?;
    for (new, cached) in [(k, keys), (v, values)] {
        require_tensor(new, &[rows, kv_heads * head_dim], &[DType::F32])?;
        require_tensor(cached, &[capacity, KV_BLOCK_TOKENS * width], &[cuda.activations])?;
    }
    let sinks = shape.sinks.map(Tensor::on_gpu).transpose()?;
    sinks.map_or(Ok(()), |sinks| require_tensor(sinks, &[heads], &[DType::F32]))?;
    let [mask, words] = mask_arguments(shape.mask, rows, shape.spans.iter().map(PagedSpan::keys))?;
    let tables = cuda.paged.of(cuda, Tasks::plan(shape, rows, capacity)?)?;
    let plan = &tables.plan;
    let sizes = [heads, kv_heads, head_dim, width / kv_heads].map(|size| Arg::U32(size as u32));
    let sizes = Arg::fields(&sizes);
    let bytes_of = |tokens: usize| (2 * tokens * width * keys.dtype().size_in_bytes()) as u64;

    let args = [
        Arg::In(k),
        Arg::In(v),
        Arg::Part(keys),
        Arg::Part(values),
        Arg::In(&tables.slots),
        Arg::U64((rows * width) as u64),
        Arg::Struct(&sizes),
    ];
    let launch = Launch::each("cache_rows", rows * width, &args);
    cuda.gpu.launch(&Launch { bytes: bytes_of(rows), ..launch })?;

    let out = cuda.new_tensor(q.dims(), DType::F32)?;
    let partial = GpuTensor::scratch(&cuda.gpu, plan.parts * heads * (head_dim + 2))?;
    let args = [
        Arg::In(q),
        Arg::Part(keys),
        Arg::Part(values),
        Arg::Out(&out),
        Arg::Out(&partial),
        Arg::In(&tables.tasks),
        Arg::In(&tables.blocks),
        Arg::optional(sinks),
        Arg::Struct(&sizes),
        Arg::size(window.unwrap_or(0))?,
        Arg::F32(scale as f32),
        Arg::F32(soft_cap.unwrap_or(0.0) as f32),
        mask,
        words,
    ];
    let kernel = match plan.queries {
        0..=1 => "paged_attention_1",
        2..=4 => "paged_attention_4",
        _ => "paged_attention_8",
    };
    let pairs =
        plan.tasks.iter().map(|[.., queries, from, to, _]| u64::from(queries * (to - from)));
    let flops = pairs.sum::<u64>() * (4 * kv_heads * head_dim) as u64;
    let launch = Launch::new(kernel, plan.tasks.len() * kv_heads, &args);
    cuda.gpu.launch(&Launch { threads: KEYS, bytes: bytes_of(plan.keys), flops, ..launch })?;

    let count = plan.divided.len() * heads * head_dim;
    let args = [
        Arg::In(&partial),
        Arg::In(&tables.divided),
        Arg::optional(sinks),
        Arg::Part(&out),
        Arg::U64(count as u64),
        Arg::Struct(&sizes),
    ];
    cuda.gpu.launch(&Launch::each("join_parts", count, &args))?;
    Ok(out.into())
}
