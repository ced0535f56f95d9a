//! The operations of decoding as plain loops in f64, which the kernels of all devices are compared
//! with.

use fleetune_basics::{Activation, KV_BLOCK_TOKENS};

use super::last_keys::visible_keys;
use super::mask::allows;
use super::{
    Backend, BatchedLinear, DecodeOps, F32Cpu, KvBlocks, LastKeys, LinearTerms, PagedShape,
};
use crate::Result;
use crate::tensor::slices::{edit, tensor, view};
use crate::tensor::{DType, Device, Tensor};

/// Slow and exact implementation of [`DecodeOps`] on the CPU.
#[derive(Clone, Copy, Debug, Default)]
pub struct DecodeReference;

fn elements(tensor: &Tensor) -> Result<Vec<f64>> {
    Ok(view(&tensor.to_dtype(DType::F32)?)?.iter().copied().map(f64::from).collect())
}

fn dot(a: &[f64], b: &[f32]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * f64::from(*b)).sum()
}

/// Computes one row of a layer with the weight `w`.
fn linear_row(
    x: &[f64],
    w: &[f32],
    bias: Option<&Tensor>,
    terms: &LinearTerms,
) -> Result<Vec<f64>> {
    let scale = |row: &mut [f64], factor: &Option<Tensor>| -> Result<()> {
        let factor = factor.as_ref().map(elements).transpose()?;
        row.iter_mut().zip(factor.iter().flatten()).for_each(|(x, factor)| *x *= factor);
        Ok(())
    };
    let mut scaled = x.to_vec();
    scale(&mut scaled, &terms.input_scale)?;
    let mut y: Vec<f64> = w.chunks_exact(x.len()).map(|w| dot(&scaled, w)).collect();
    if let Some([a, b]) = &terms.low_rank {
        let (a, b) = (a.to_dtype(DType::F32)?, elements(b)?);
        for (a, b) in view(&a)?.chunks_exact(x.len()).zip(b.chunks_exact(y.len())) {
            let low = dot(x, a);
            y.iter_mut().zip(b).for_each(|(y, b)| *y += low * b);
        }
    }
    scale(&mut y, &terms.output_scale)?;
    let bias = terms.bias.as_ref().or(bias).map(elements).transpose()?;
    y.iter_mut().zip(bias.iter().flatten()).for_each(|(y, bias)| *y += bias);
    Ok(y)
}

/// Returns the softmax-weighted sum of `values`. Scores beyond the last value are sinks.
fn attend(scores: &[f64], values: impl Iterator<Item: AsRef<[f32]>>, width: usize) -> Vec<f64> {
    let most = scores.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    let total: f64 = scores.iter().map(|score| (score - most).exp()).sum();
    let mut sum = vec![0.0; width];
    for (score, value) in scores.iter().zip(values) {
        let weight = (score - most).exp() / total;
        sum.iter_mut().zip(value.as_ref()).for_each(|(sum, v)| *sum += weight * f64::from(*v));
    }
    sum
}

impl DecodeOps for DecodeReference {
    fn storage(&self) -> DType {
        DType::F32
    }

    fn linears(&self, x: &Tensor, layers: &[BatchedLinear<'_>]) -> Result<Vec<Tensor>> {
        let ((rows, width), x) = (x.dims2()?, elements(x)?);
        let none = LinearTerms::default();
        let linear = |layer: &BatchedLinear<'_>| {
            let w = layer.weight.to_f32()?;
            let mut y = Vec::new();
            for (row, x) in x.chunks_exact(width).enumerate() {
                let adapter = layer.adapters.iter().find(|(rows, _)| rows.contains(&row));
                let terms = adapter.map_or(&none, |(_, terms)| terms);
                y.extend(linear_row(x, &view(&w)?, layer.bias, terms)?.iter().map(|y| *y as f32));
            }
            tensor(y, &[rows, w.dim(0)?])
        };
        layers.iter().map(linear).collect()
    }

    fn gated_rows(&self, activation: Activation, gate: &Tensor, up: &Tensor) -> Result<Tensor> {
        F32Cpu.gated(activation, gate, up)
    }

    fn norm_rows(&self, x: &Tensor, weight: &Tensor, eps: f64) -> Result<Tensor> {
        Ok(F32Cpu.rms_norm(x, weight, eps)?.0)
    }

    fn kv_blocks(&self, blocks: usize, kv_heads: usize, head_dim: usize) -> Result<KvBlocks> {
        let shape = (blocks, KV_BLOCK_TOKENS * kv_heads * head_dim);
        let zeros = || Tensor::zeros(shape, DType::F32, &Device::Cpu);
        Ok(KvBlocks { keys: zeros()?, values: zeros()? })
    }

    fn paged_attention(
        &self,
        qkv: [&Tensor; 3],
        cache: &KvBlocks,
        shape: &PagedShape<'_>,
    ) -> Result<Tensor> {
        Self::paged_attention_until(qkv, cache, shape, None)
    }
}

impl DecodeReference {
    /// Computes [`DecodeOps::paged_attention`], up to the `last` keys if there are any.
    pub(crate) fn paged_attention_until(
        [q, k, v]: [&Tensor; 3],
        cache: &KvBlocks,
        shape: &PagedShape<'_>,
        last: Option<&LastKeys>,
    ) -> Result<Tensor> {
        let (size, width) = (shape.head_dim, shape.kv_heads * shape.head_dim);
        let start = |(block, place): (usize, usize)| (block * KV_BLOCK_TOKENS + place) * width;
        for (new, cached) in [(k, &cache.keys), (v, &cache.values)] {
            let new = view(new)?;
            edit(cached, |cached| {
                for span in shape.spans {
                    for (row, position) in span.rows.clone().zip(span.position..) {
                        cached[start(span.locate(position))..][..width]
                            .copy_from_slice(&new[row * width..][..width]);
                    }
                }
            })?;
        }
        let (queries, keys, values) = (elements(q)?, view(&cache.keys)?, view(&cache.values)?);
        let mask = shape.read_mask(q.dim(0)?)?;
        let sinks = shape.sinks.map(elements).transpose()?;
        let mut out = Vec::with_capacity(queries.len());
        for span in shape.spans {
            for (row, position) in span.rows.clone().zip(span.position..) {
                for head in 0..shape.heads {
                    let query = &queries[(row * shape.heads + head) * size..][..size];
                    let offset = head / (shape.heads / shape.kv_heads) * size;
                    let allowed =
                        |at: &usize| mask.as_ref().is_none_or(|it| allows(it.row(row), *at));
                    let starts = visible_keys(last, row, position, shape.window)
                        .filter(allowed)
                        .map(|at| start(span.locate(at)) + offset);
                    let score = |at: usize| {
                        let score = dot(query, &keys[at..][..size]) * shape.scale;
                        shape.soft_cap.map_or(score, |cap| cap * (score / cap).tanh())
                    };
                    let sink = sinks.as_ref().map(|sinks| sinks[head]);
                    let scores: Vec<f64> = starts.clone().map(score).chain(sink).collect();
                    let sum = attend(&scores, starts.map(|at| &values[at..][..size]), size);
                    out.extend(sum.iter().map(|sum| *sum as f32));
                }
            }
        }
        tensor(out, q.dims())
    }
}
