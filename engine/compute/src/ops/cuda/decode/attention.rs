//! The KV cache and attention over it, by `kernels/paged.cu` and `kernels/flash_paged.cu`.
//!
//! ```text
//!   deferred q, k, v ─ cache_rows ─┬─ flash_paged ──────────────────────▶ chunks of prompts
//!                                  └─ paged_attention ─ (join_parts) ───▶ other rows
//! ```

mod check;

use std::sync::Arc;

use fleetune_basics::KV_BLOCK_TOKENS;
use parking_lot::Mutex;

use super::super::attention::{FlashTiles, mask_arguments};
use super::super::elementwise::angles;
use super::super::sight::Sight;
use super::super::{Cuda, require, require_tensor};
use super::deferred::{Rows, head_of_norm, pair};
use super::tasks::{KEYS, Kind, Share, Tasks};
use crate::Result;
use crate::gpu::launch::{THREADS, WARP};
use crate::gpu::{Arg, DeviceArray, Launch, Site};
use crate::ops::deferred::Step;
use crate::ops::last_keys::LastKeys;
use crate::ops::{DeferredRows, KvBlocks, PagedShape, PagedSpan};
use crate::tensor::{DType, GpuTensor, Tensor};

/// Heads in the cache are padded to a multiple of this, which real models' heads are.
const ALIGNED: usize = 8;

/// The tables of the last pass, for each kind of its layers.
#[derive(Debug, Default)]
pub(in super::super) struct PagedTables(Mutex<Vec<Arc<Uploaded>>>);

/// [`Tasks`] and their copy on the GPU.
#[derive(Debug)]
struct Uploaded {
    kind: Kind,
    plan: Tasks,
    in_f32: GpuTensor,
    tiled: GpuTensor,
    divided: GpuTensor,
    blocks: GpuTensor,
    slots: GpuTensor,
}

impl PagedTables {
    /// Returns the tables of a layer. Only the first layer of its kind in a pass plans and copies them.
    fn of(
        &self,
        cuda: &Cuda,
        spans: &[PagedSpan<'_>],
        kind: Kind,
        last: Option<&LastKeys>,
    ) -> Result<Arc<Uploaded>> {
        let mut known = self.0.lock();
        let fits = |it: &Uploaded| it.kind == kind && it.plan.has(spans) && it.plan.ends_at(last);
        if let Some(tables) = known.iter().find(|it| fits(it)) {
            return Ok(tables.clone());
        }
        known.retain(|it| it.plan.has(spans));
        let tables = Arc::new(Uploaded::new(cuda, kind, Tasks::plan(spans, kind, last)?)?);
        known.push(tables.clone());
        Ok(tables)
    }
}

impl Uploaded {
    fn new(cuda: &Cuda, kind: Kind, plan: Tasks) -> Result<Self> {
        let [in_f32, tiled] = [&plan.in_f32, &plan.tiled].map(|share| share.tasks.as_flattened());
        let tables = [in_f32, tiled, plan.divided.as_flattened(), &plan.blocks, &plan.slots];
        let words = tables.concat();
        let (all, mut end) = (GpuTensor::upload(&cuda.gpu, &words, words.len())?, 0);
        let [in_f32, tiled, divided, blocks, slots] = tables.map(|table| {
            end += table.len();
            all.narrow(0, end - table.len(), table.len())
        });
        let (in_f32, tiled, divided) = (in_f32?, tiled?, divided?);
        Ok(Self { kind, plan, in_f32, tiled, divided, blocks: blocks?, slots: slots? })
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

/// Implements [`FusedOps::attention_of`](crate::ops::FusedOps::attention_of), which is causal. With
/// `last`, queries attend up to these keys.
pub(super) fn paged(
    cuda: &Cuda,
    qkv: [DeferredRows<'_>; 3],
    cache: &KvBlocks,
    shape: &PagedShape<'_>,
    last: Option<&LastKeys>,
) -> Result<Tensor> {
    let rows = qkv[0].x.dim(0)?;
    let layer = plan(cuda, rows, cache, shape, last)?;
    let tasks = &layer.tables.plan;
    let is_tiled = !tasks.tiled.tasks.is_empty();
    let branches = [
        is_tiled,
        tasks.divided.is_empty(),
        shape.window.is_some(),
        shape.mask.is_some(),
        last.is_some(),
    ];
    let variant = (layer.plain_kernel(), shape.head_dim, branches);
    let longest = shape.spans.iter().map(PagedSpan::keys).max().unwrap_or(0);
    let site = Site::new("paged attention", variant, &[rows, longest, shape.spans.len()]);
    let Some(check) = cuda.gpu.spot_check(site) else { return layer.queue(qkv) };
    drop(layer);
    let run = || plan(cuda, rows, cache, shape, last)?.queue(qkv.clone());
    check::paged(check, &qkv, (cache, shape), last, is_tiled, &run)
}

/// Checks the operands of a layer with this number of `rows`, and divides its work.
fn plan<'a>(
    cuda: &'a Cuda,
    rows: usize,
    cache: &'a KvBlocks,
    shape: &'a PagedShape<'a>,
    last: Option<&'a LastKeys>,
) -> Result<Layer<'a>> {
    let PagedShape { heads, kv_heads, head_dim, window, .. } = *shape;
    let capacity = cache.keys.dim(0)?;
    let width = cached_width(kv_heads, head_dim)?;
    require(heads > 0 && heads.is_multiple_of(kv_heads) && window != Some(0), || {
        format!("{heads} heads for {kv_heads} key heads with the window {window:?}")
    })?;
    let cache = [cache.keys.on_gpu()?, cache.values.on_gpu()?];
    for cached in cache {
        require_tensor(cached, &[capacity, KV_BLOCK_TOKENS * width], &[cuda.activations])?;
    }
    let sinks = shape.sinks.map(Tensor::on_gpu).transpose()?;
    sinks.map_or(Ok(()), |sinks| require_tensor(sinks, &[heads], &[DType::F32]))?;
    let flash = on_tensor_cores(cuda, shape);
    let tile = flash.as_ref().map(|(_, tiles)| tiles.rows);
    let kind = Kind { rows, capacity, group: heads / kv_heads, window, tile };
    let sight = Sight { window, last }.arguments(cuda, rows)?;
    Ok(Layer {
        cuda,
        shape,
        flash,
        cache,
        sinks,
        mask: mask_arguments(shape.mask, rows, shape.spans.iter().map(PagedSpan::keys))?,
        sight,
        tables: cuda.paged.of(cuda, shape.spans, kind, last)?,
        sizes: [pair(heads, kv_heads), pair(head_dim, width / kv_heads)],
        token_bytes: (2 * width * cuda.activations.size_in_bytes()) as u64,
        out: cuda.new_tensor(&[rows, heads * head_dim], DType::F32)?,
    })
}

/// Returns the kernel for chunks of prompts, if tensor cores can attend with such heads.
fn on_tensor_cores(cuda: &Cuda, shape: &PagedShape<'_>) -> Option<(&'static str, FlashTiles)> {
    let masked = shape.mask.is_some();
    let tiles = FlashTiles::of(cuda, shape.head_dim, cuda.activations, masked)?;
    let kernel = match tiles.columns {
        _ if masked => "flash_paged_masked",
        64 => "flash_paged_64",
        128 => "flash_paged_128",
        256 => "flash_paged_256",
        _ => "flash_paged_512",
    };
    cuda.gpu.allows(kernel).then_some((kernel, tiles))
}

/// Checked arguments of the kernels for one layer.
struct Layer<'a> {
    cuda: &'a Cuda,
    shape: &'a PagedShape<'a>,
    /// The kernel for tensor cores, if they can attend.
    flash: Option<(&'static str, FlashTiles)>,
    /// Keys and values.
    cache: [&'a GpuTensor; 2],
    sinks: Option<&'a GpuTensor>,
    mask: [Arg<'a>; 2],
    sight: [Arg<'a>; 2],
    tables: Arc<Uploaded>,
    /// `Heads` of the kernels.
    sizes: [u64; 2],
    /// Size of a token's keys and values.
    token_bytes: u64,
    out: GpuTensor,
}

impl Layer<'_> {
    fn queue(self, qkv: [DeferredRows<'_>; 3]) -> Result<Tensor> {
        if let Some(((kernel, tiles), queries)) = self.flash.zip(self.cache_rows(qkv)?) {
            let Uploaded { plan, tiled, .. } = &*self.tables;
            let tensors = [Arg::Out(&self.out), Arg::In(&queries), Arg::In(tiled)];
            self.attend((kernel, tiles.shared_bytes[0]), &plan.tiled, tensors)?;
        }
        self.attend_in_f32()?;
        Ok(self.out.into())
    }

    /// Writes keys and values to the cache. Tasks in f32 find their queries in `out`; those for tensor
    /// cores are returned, if there are such tasks.
    fn cache_rows(&self, qkv: [DeferredRows<'_>; 3]) -> Result<Option<GpuTensor>> {
        let (&PagedShape { heads, kv_heads, .. }, plan) = (self.shape, &self.tables.plan);
        let (mut words, mut blocks) = (Vec::new(), 0);
        let source = |(x, heads): (_, usize)| {
            blocks += plan.slots.len() * heads.div_ceil(THREADS / WARP);
            self.source(x, heads, &mut words)
        };
        let sources = qkv.into_iter().zip([heads, kv_heads, kv_heads]).map(source);
        let sources = sources.collect::<Result<Vec<_>>>()?;
        let rounded = || self.cuda.new_tensor(self.out.dims(), DType::BF16);
        let rounded = (!plan.tiled.tasks.is_empty()).then(rounded).transpose()?;
        let args = [
            if plan.in_f32.tasks.is_empty() { Arg::Absent } else { Arg::Out(&self.out) },
            rounded.as_ref().map_or(Arg::Absent, |rounded| Arg::Out(rounded)),
            Arg::Part(self.cache[0]),
            Arg::Part(self.cache[1]),
            Arg::In(&self.tables.slots),
            Arg::Struct(&self.sizes),
            Arg::Struct(&words),
        ];
        let read: u64 = sources.iter().map(Rows::bytes).sum();
        let bytes = read + plan.slots.len() as u64 * self.token_bytes;
        self.cuda.gpu.launch(&Launch { bytes, ..Launch::new("cache_rows", blocks, &args) })?;
        Ok(rounded)
    }

    /// Appends the kernel's `Source` to `words`. The result must live until the kernel is queued.
    fn source(&self, x: DeferredRows<'_>, heads: usize, words: &mut Vec<u64>) -> Result<Rows> {
        let (size, found) = (self.shape.head_dim, x.x.dims());
        let dims = [self.tables.kind.rows, heads * size];
        require(found == dims, || format!("heads {found:?}, expected {dims:?}"))?;
        let fits = !matches!(x.step, Some(Step::Gated { .. }))
            && head_of_norm(&x).is_none_or(|head| head == size)
            && x.rotary.is_none_or(|rotary| rotary.head_dim == size);
        let x = if fits { x } else { x.compute(self.cuda)?.into() };
        let rows = Rows::new(&x.x, x.step.as_ref())?;
        let angles = x.rotary.map(|rotary| angles(self.cuda, rotary, dims)).transpose()?;
        words.extend(rows.words(false));
        words.extend(angles.map_or([0; 2], |both| both.each_ref().map(GpuTensor::address)));
        words.push(pair(x.rotary.map_or(0, |it| it.half), head_of_norm(&x).is_some().into()));
        Ok(rows)
    }

    /// Launches a kernel of attention, given with its dynamic shared memory.
    fn attend(
        &self,
        (kernel, shared_bytes): (&'static str, usize),
        share: &Share,
        [out, other, tasks]: [Arg<'_>; 3],
    ) -> Result<()> {
        let PagedShape { kv_heads, head_dim, scale, soft_cap, .. } = *self.shape;
        let [window, last_keys] = self.sight;
        let args = [
            Arg::Part(self.cache[0]),
            Arg::Part(self.cache[1]),
            out,
            other,
            tasks,
            Arg::In(&self.tables.blocks),
            Arg::optional(self.sinks),
            Arg::Struct(&self.sizes),
            window,
            Arg::F32(scale as f32),
            Arg::F32(soft_cap.unwrap_or(0.0) as f32),
            self.mask[0],
            self.mask[1],
            last_keys,
        ];
        let bytes = share.keys as u64 * self.token_bytes;
        let flops = share.scores * (4 * kv_heads * head_dim) as u64;
        let launch = Launch::new(kernel, share.tasks.len() * kv_heads, &args);
        self.cuda.gpu.launch(&Launch { threads: KEYS, shared_bytes, bytes, flops, ..launch })
    }

    /// Returns the kernel of the tasks in f32.
    fn plain_kernel(&self) -> &'static str {
        match self.tables.plan.in_f32.queries {
            0..=1 => "paged_attention_1",
            2..=4 => "paged_attention_4",
            _ => "paged_attention_8",
        }
    }

    fn attend_in_f32(&self) -> Result<()> {
        let PagedShape { heads, head_dim, .. } = *self.shape;
        let Uploaded { plan, in_f32, divided, .. } = &*self.tables;
        let kernel = self.plain_kernel();
        let (out, tasks) = (Arg::InOut(&self.out), Arg::In(in_f32));
        if plan.divided.is_empty() {
            return self.attend((kernel, 0), &plan.in_f32, [out, Arg::Absent, tasks]);
        }
        let partial = GpuTensor::scratch(&self.cuda.gpu, plan.parts * heads * (head_dim + 2))?;
        self.attend((kernel, 0), &plan.in_f32, [out, Arg::Out(&partial), tasks])?;
        let count = plan.divided.len() * heads * head_dim;
        let args = [
            Arg::In(&partial),
            Arg::In(divided),
            Arg::optional(self.sinks),
            Arg::Part(&self.out),
            Arg::U64(count as u64),
            Arg::Struct(&self.sizes),
        ];
        self.cuda.gpu.launch(&Launch::each("join_parts", count, &args))
    }
}
