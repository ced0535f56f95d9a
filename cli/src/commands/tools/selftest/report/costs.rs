//! Measurement of the constants that predictions assume: a launch, a wait, memory, and large products.

use std::sync::Arc;
use std::time::Instant;

use fleetune_compute::gpu::Gpu;
use fleetune_compute::gpu::profile::{start_profile, take_profile};
use fleetune_compute::ops::{Backend, LowRank, Output};
use fleetune_compute::quant::{Bf16, QuantizedMatrix, Weight};
use fleetune_compute::tensor::{DType, Tensor};
use fleetune_compute::{Result, open_backend};
use fleetune_shared::Device;
use fleetune_shared::recipe::Dtype;
use serde_json::{Value, json};

use super::cases::{Products, RANK};
use super::figures::{self, median};

/// Launches at a time; fewer than the driver's queue holds.
const LAUNCHES: u32 = 256;
const ROUNDS: usize = 5;

pub(super) fn measure(sizes: Products) -> Result<Value> {
    let ops = open_backend(Device::Cuda, 0, Dtype::Bfloat16)?;
    let gpu = figures::gpu()?;
    let one = || Tensor::zeros(1, DType::F32, &ops.device());
    let sum = one()?;
    let term = one()?;
    let mut queued = Vec::new();
    let mut finished = Vec::new();
    let mut awaited = Vec::new();
    let each = |begun: Instant| begun.elapsed().as_secs_f64() / f64::from(LAUNCHES);
    for _ in 0..ROUNDS {
        let begun = Instant::now();
        (0..LAUNCHES).try_for_each(|_| ops.add(&sum, &term))?;
        queued.push(each(begun));
        gpu.synchronize()?;
        finished.push(each(begun));
        let begun = Instant::now();
        (0..LAUNCHES).try_for_each(|_| ops.add(&sum, &term).and_then(|()| gpu.synchronize()))?;
        awaited.push(each(begun));
    }
    let launch = median(finished);
    let mut all = products(&*ops, &gpu, sizes.tokens, [sizes.inner, sizes.hidden])?;
    all.extend(products(&*ops, &gpu, sizes.tokens, [sizes.hidden, sizes.inner])?);
    Ok(json!({
        "launch_seconds_host": median(queued),
        "launch_seconds": launch,
        "wait_seconds": (median(awaited) - launch).max(0.0),
        "memory_bytes_per_second": bandwidth(&*ops, &gpu, sizes.tokens * sizes.inner)?,
        "products": all,
        "banned_kernels": gpu.bans(),
    }))
}

/// Returns the bytes that a sum of `count` elements in f32 reads and writes in a second, by the
/// driver's events. At real sizes its tensors are larger than any L2 cache.
fn bandwidth(ops: &dyn Backend, gpu: &Gpu, count: usize) -> Result<f64> {
    let zeros = || Tensor::zeros(count, DType::F32, &ops.device());
    let (sum, term) = (zeros()?, zeros()?);
    ops.add(&sum, &term)?;
    start_profile(gpu);
    (0..ROUNDS).try_for_each(|_| ops.add(&sum, &term))?;
    let seconds: f64 = take_profile(gpu)?.seconds.values().sum();
    Ok((3 * count * size_of::<f32>() * ROUNDS) as f64 / seconds)
}

/// Returns values that vary, because a GPU multiplies zeros with less power and so at higher clocks.
fn noise(count: usize) -> Vec<f32> {
    let period: Vec<_> = (0..4099).map(|i| ((i * i) as f32).sin() / 8.0).collect();
    let mut values = period.repeat(count.div_ceil(period.len()));
    values.truncate(count);
    values
}

/// Times a linear layer `[out, in]` in bf16 by the driver's events: forward, with LoRA, and backward.
fn products(ops: &dyn Backend, gpu: &Gpu, tokens: usize, shape: [usize; 2]) -> Result<Vec<Value>> {
    let [outputs, inputs] = shape;
    let matrix = |rows: usize, columns: usize, dtype| {
        Tensor::from_vec(noise(rows * columns), (rows, columns), &ops.device())?.to_dtype(dtype)
    };
    let elements = Arc::new(Bf16::encode(&noise(outputs * inputs)));
    let weight = ops.on_device(&Weight::Quantized(QuantizedMatrix::new(elements, inputs)))?;
    let x = matrix(tokens, inputs, DType::BF16)?;
    let dy = matrix(tokens, outputs, DType::BF16)?;
    let c = matrix(tokens, RANK, DType::BF16)?;
    let m = matrix(outputs, RANK, DType::F32)?;
    let low = LowRank { c: &c, m: &m, scale: 2.0 };
    let kinds: [(&str, &dyn Fn() -> Result<Tensor>); 3] = [
        ("forward", &|| ops.linear(&x, &weight, None, Output::New)),
        ("forward with LoRA", &|| ops.linear(&x, &weight, Some(low), Output::New)),
        ("backward", &|| ops.linear_dx(&dy, &weight, None, Output::New)),
    ];
    let mut all = Vec::new();
    for (op, multiply) in kinds {
        multiply()?;
        start_profile(gpu);
        (0..ROUNDS).try_for_each(|_| multiply().map(drop))?;
        let profile = take_profile(gpu)?;
        let flops = (2 * tokens * outputs * inputs * ROUNDS) as f64;
        all.push(json!({
            "op": op, "tokens": tokens, "shape": shape,
            "kernel": Vec::from_iter(profile.seconds.keys().copied()).join(", "),
            "flops_per_second": flops / profile.seconds.values().sum::<f64>(),
            "flops_per_second_predicted": flops / profile.seconds_predicted.values().sum::<f64>(),
        }));
    }
    Ok(all)
}
