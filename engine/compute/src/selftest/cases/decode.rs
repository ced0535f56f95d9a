//! The operations of batched decoding.

use std::sync::Arc;

use candle_core::quantized::{GgmlDType, QTensor};
use fleetune_basics::{Activation, KV_BLOCK_TOKENS};

use super::super::case::{Case, Work};
use super::super::random::TensorRng;
use super::super::size::Size;
use super::attention::last_key;
use super::gemm::Prepared;
use super::index::random_mask;
use super::{FUNCTION, SUM};
use crate::Result;
use crate::ops::two_way::TwoWayAttention;
use crate::ops::{BatchedLinear, LinearTerms, PagedShape, PagedSpan};
use crate::quant::{
    Bf16, FourBit, FourBitKind, GgufBlocks, Int8, QuantizedMatrix, QuantizedStorage, Weight,
};
use crate::tensor::Tensor;

pub(super) fn cases(size: &Size) -> Result<Vec<Case>> {
    let Size { tokens, hidden, inner, heads, kv_heads, head_dim, rank, .. } = *size;
    let mut elements = TensorRng::default();
    let w: Vec<f32> = elements.tensor(&[inner * hidden], 1.0)?.to_vec1()?;
    let nf4 = matrix(FourBit::encode(&w, FourBitKind::Nf4, true), hidden);
    let rows = tokens.min(20);
    let (x, weight) = (elements.tensor(&[rows, hidden], 2.0)?, elements.tensor(&[hidden], 1.5)?);
    let attention = Attention { heads, kv_heads, head_dim, prompt: tokens / 4, ..Attention::LONG };
    Ok(vec![
        products("decode, one token", vec![nf4.clone()], 1)?,
        adapted("decode, adapters", nf4, rows, rank)?,
        Case::new(
            "norm_rows",
            FUNCTION,
            Work::Floats(5 * rows * hidden),
            vec![x, weight],
            |ops, t| {
                let normed = ops.decoding().norm_rows(&t[0], &t[1], 1e-5)?;
                Ok(vec![ops.decoding().gated_rows(Activation::Silu, &t[0], &normed)?, normed])
            },
        ),
        attention.case("paged attention")?,
    ])
}

/// Returns cases for the other formats of weights, and for the other kernels of decoding.
pub(super) fn other_kernels() -> Result<Vec<Case>> {
    use GgmlDType::{F16, Q2K, Q3K, Q4_0, Q4_1, Q4K, Q5_0, Q5_1, Q5K, Q6K, Q8_0, Q8K};
    let (rows, width) = (10, 256);
    let dense = TensorRng::default().tensor(&[rows, width], 1.0)?;
    let w: Vec<f32> = dense.flatten_all()?.to_vec1()?;
    let bf16 = matrix(Bf16::encode(&w), width);
    let mut formats = vec![
        Weight::F32(dense),
        bf16.clone(),
        matrix(FourBit::encode(&w, FourBitKind::Fp4, false), width),
        matrix(Int8::encode(&w, width), width),
    ];
    let values = candle_core::Tensor::from_vec(w, (rows, width), &candle_core::Device::Cpu)?;
    for kind in [F16, Q4_0, Q4_1, Q5_0, Q5_1, Q8_0, Q2K, Q3K, Q4K, Q5K, Q6K, Q8K] {
        let blocks = QTensor::quantize(&values, kind)?;
        formats.push(matrix(GgufBlocks::from_bytes(kind, &blocks.data()?, rows, width)?, width));
    }
    let long = Attention::LONG;
    let chunk = |head_dim| Attention { head_dim, prompt: 17, ..long };
    let windowed = Attention { heads: 3, prompt: 20, window: Some(5), soft_cap: Some(2.0), ..long };
    Ok(vec![
        products("decode, all formats", formats, 2)?,
        adapted("decode, many rows", bf16, 66, 3)?,
        adapted(
            "decode, by a GEMM",
            Weight::F32(TensorRng::default().tensor(&[9, 20], 1.0)?),
            8,
            3,
        )?,
        long.case("paged attention, long")?,
        windowed.case("paged attention, window")?,
        Attention { heads: 2, sinks: true, masked: true, ..long }
            .case("paged attention, sinks and mask")?,
        Attention { heads: 2, head_dim: 40, prompt: 70, window: Some(4), sinks: true, ..long }
            .case("prompt attention, 64")?,
        Attention { soft_cap: Some(2.0), ..chunk(72) }.case("prompt attention, 128")?,
        chunk(136).case("prompt attention, 256")?,
        chunk(264).case("prompt attention, 512")?,
        Attention { masked: true, ..chunk(136) }.case("prompt attention, mask")?,
    ])
}

/// Returns the case of a prompt with an image that has more queries than a task.
pub(super) fn two_way() -> Result<Case> {
    let image = Some(35);
    Attention { heads: 2, head_dim: 40, prompt: 38, window: Some(6), image, ..Attention::LONG }
        .case("two-way prompt attention")
}

fn matrix(elements: impl QuantizedStorage, width: usize) -> Weight {
    Weight::Quantized(QuantizedMatrix::new(Arc::new(elements), width))
}

/// Returns the case of `rows` rows without adapters, times weights of one shape.
fn products(op: &'static str, weights: Vec<Weight>, rows: usize) -> Result<Case> {
    let (columns, width) = (weights[0].dims()[0], weights[0].dims()[1]);
    let work = Work::Flops(2 * rows * columns * width * weights.len());
    let weights: Vec<Prepared> = weights.into_iter().map(Prepared::new).collect();
    let x = TensorRng::default().tensor(&[rows, width], 1.0)?;
    Ok(Case::new(op, SUM, work, vec![x], move |ops, t| {
        let weights: Vec<Weight> =
            weights.iter().map(|weight| weight.on_device(ops)).collect::<Result<_>>()?;
        let layer = |weight| BatchedLinear { weight, bias: None, adapters: Vec::new() };
        ops.decoding().linears(&t[0], &weights.iter().map(layer).collect::<Vec<_>>())
    }))
}

/// Returns the case of at least 8 rows with LoRA, with none, with DoRA and with IA³.
fn adapted(op: &'static str, weight: Weight, rows: usize, rank: usize) -> Result<Case> {
    let (columns, width) = (weight.dims()[0], weight.dims()[1]);
    let shapes: [&[usize]; 7] = [
        &[rows, width],
        &[rank, width],
        &[rank, columns],
        &[columns],
        &[width],
        &[columns],
        &[columns],
    ];
    let mut elements = TensorRng::default();
    let inputs = shapes.iter().map(|dims| elements.tensor(dims, 1.0)).collect::<Result<_>>()?;
    let weight = Prepared::new(weight);
    Ok(Case::new(op, SUM, Work::Flops(2 * rows * columns * width), inputs, move |ops, t| {
        let stored = |tensor: &Tensor| tensor.to_dtype(ops.decoding().storage());
        let none = LinearTerms::default;
        let lora = LinearTerms { low_rank: Some([stored(&t[1])?, stored(&t[2])?]), ..none() };
        let dora = LinearTerms {
            low_rank: Some([t[1].narrow(0, 0, 1)?, t[2].narrow(0, 0, 1)?]),
            output_scale: Some(t[3].clone()),
            bias: Some(t[5].clone()),
            ..none()
        };
        let ia3 = LinearTerms { input_scale: Some(t[4].clone()), ..none() };
        let adapters = vec![(0..5, &lora), (6..7, &dora), (7..rows, &ia3)];
        let layer = BatchedLinear { weight: &weight.on_device(ops)?, bias: Some(&t[6]), adapters };
        ops.decoding().linears(&t[0], &[layer])
    }))
}

/// Two passes: a prompt, then its next token beside the first of another sequence.
#[derive(Clone, Copy)]
struct Attention {
    heads: usize,
    kv_heads: usize,
    head_dim: usize,
    prompt: usize,
    window: Option<usize>,
    soft_cap: Option<f64>,
    sinks: bool,
    masked: bool,
    /// Tokens of an image in the prompt, as [`last_key`] places them.
    image: Option<usize>,
}

impl Attention {
    /// So many keys that a GPU divides them among thread blocks.
    const LONG: Self = Self {
        heads: 1,
        kv_heads: 1,
        head_dim: 8,
        prompt: 260,
        window: None,
        soft_cap: None,
        sinks: false,
        masked: false,
        image: None,
    };

    fn case(self, op: &'static str) -> Result<Case> {
        let Self { heads, kv_heads, head_dim, prompt, window, soft_cap, sinks, masked, image } =
            self;
        let mut elements = TensorRng::default();
        let inputs =
            [heads, kv_heads, kv_heads].map(|n| elements.tensor(&[prompt + 2, n * head_dim], 1.0));
        let scores = sinks.then(|| elements.tensor(&[heads], 6.0));
        let inputs = inputs.into_iter().chain(scores).collect::<Result<_>>()?;
        let work = Work::Flops(2 * prompt * prompt * heads * head_dim);
        let blocks: Vec<u32> = (1..=(prompt / KV_BLOCK_TOKENS + 1) as u32).rev().collect();
        Ok(Case::new(op, SUM, work, inputs, move |ops, t| {
            let cache = ops.decoding().kv_blocks(blocks.len() + 1, kv_heads, head_dim)?;
            let pass = |from: usize, rows: usize, spans: &[PagedSpan<'_>]| {
                let [q, k, v] = [0, 1, 2].map(|i| t[i].narrow(0, from, rows));
                let mask = masked.then(|| random_mask(rows, prompt + 1)?.to_device(&ops.device()));
                let mask = mask.transpose()?;
                let (scale, sinks) = ((head_dim as f64).powf(-0.5), t.get(3));
                let shape = PagedShape {
                    heads,
                    kv_heads,
                    head_dim,
                    spans,
                    window,
                    scale,
                    soft_cap,
                    sinks,
                    mask: mask.as_ref(),
                };
                let qkv = [&q?, &k?, &v?];
                match image {
                    Some(image) if from == 0 => {
                        let last_keys = (0..prompt).map(|own| last_key(own, prompt, image));
                        TwoWayAttention::new(ops, last_keys.collect())?.paged(qkv, &cache, &shape)
                    }
                    _ => ops.decoding().paged_attention(qkv, &cache, &shape),
                }
            };
            let first = [PagedSpan { rows: 0..prompt, position: 0, blocks: &blocks }];
            let second = [
                PagedSpan { rows: 0..1, position: prompt, blocks: &blocks },
                PagedSpan { rows: 1..2, position: 0, blocks: &[0] },
            ];
            Ok(vec![pass(0, prompt, &first)?, pass(prompt, 2, &second)?])
        }))
    }
}
