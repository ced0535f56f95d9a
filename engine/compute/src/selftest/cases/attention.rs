//! Attention over examples of several lengths, with a window and a soft cap, with a shared prefix,
//! and with a KV cache.

use crate::tensor::Tensor;

use super::super::case::{Case, Work};
use super::super::random::TensorRng;
use super::super::size::Size;
use super::SUM;
use super::index::random_mask;
use crate::Result;
use crate::ops::{AttentionShape, Backend, F32Cpu, Span};

/// An [`AttentionShape`] that owns its spans.
#[derive(Clone)]
struct Layout {
    spans: Vec<Span>,
    window: Option<usize>,
    soft_cap: Option<f64>,
    heads: (usize, usize, usize),
    /// Whether the last input is a mask.
    masked: bool,
}

impl Layout {
    fn shape<'a>(&'a self, inputs: &'a [Tensor]) -> AttentionShape<'a> {
        let (heads, kv_heads, head_dim) = self.heads;
        AttentionShape {
            heads,
            kv_heads,
            head_dim,
            spans: &self.spans,
            window: self.window,
            scale: 1.0 / (head_dim as f64).sqrt(),
            soft_cap: self.soft_cap,
            mask: inputs.last().filter(|_| self.masked),
        }
    }

    fn tokens(&self) -> (usize, usize) {
        let end = |of: fn(&Span) -> usize| self.spans.iter().map(of).max().unwrap_or(0);
        (end(|span| span.q.end), end(|span| span.k.end))
    }

    /// Returns the number of pairs of a query and a key it attends to.
    fn pairs(&self) -> usize {
        let window = self.window.unwrap_or(usize::MAX);
        let seen = |span: &Span| -> usize {
            (span.key_offset() + 1..=span.keys()).map(|keys| keys.min(window)).sum()
        };
        self.spans.iter().map(seen).sum()
    }
}

pub(super) fn cases(size: &Size) -> Result<Vec<Case>> {
    let Size { tokens, heads, kv_heads, head_dim, .. } = *size;
    let heads = (heads, kv_heads, head_dim);
    let causal = Layout {
        spans: vec![
            Span::causal(0..tokens / 2),
            Span::causal(tokens / 2..tokens / 2 + 1),
            Span::causal(tokens / 2 + 1..tokens),
        ],
        window: None,
        soft_cap: None,
        heads,
        masked: false,
    };
    let window = Layout {
        spans: vec![Span::causal(0..tokens)],
        // With a window of one token all gradients of scores are zero.
        window: Some((tokens / 5).max(2)),
        soft_cap: Some(0.5),
        heads,
        masked: false,
    };
    let (ends, prefix) = ([tokens / 2, tokens - 2, tokens], 0..tokens / 3);
    let shared = Layout {
        spans: vec![
            Span::causal(0..ends[0]),
            Span { prefix: prefix.clone(), ..Span::causal(ends[0]..ends[1]) },
            Span { prefix, ..Span::causal(ends[1]..ends[2]) },
        ],
        window: Some(tokens / 2),
        ..causal
    };
    let against = |q, k| Span { q, prefix: 0..0, k };
    let cache = Layout {
        spans: vec![against(0..1, 0..tokens - 3), against(1..3, tokens - 3..tokens)],
        ..causal
    };
    let mut cases = Vec::new();
    for (op, op_backward, layout) in [
        ("attention", "attention_backward", causal),
        ("attention, window and cap", "attention_backward, window and cap", window),
        ("attention, shared beginning", "attention_backward, shared beginning", shared),
    ] {
        cases.push(forward(op, layout.clone())?);
        cases.push(backward(op_backward, layout)?);
    }
    cases.push(forward("attention, cache", cache)?);
    Ok(cases)
}

/// Returns cases for the widths of heads that have kernels of their own.
pub(super) fn other_heads() -> Result<Vec<Case>> {
    let mut cases = Vec::new();
    for (op, op_backward, head_dim) in [
        ("attention, heads of 20", "attention_backward, heads of 20", 20),
        ("attention, heads of 96", "attention_backward, heads of 96", 96),
        ("attention, heads of 128", "attention_backward, heads of 128", 128),
        ("attention, heads of 256", "attention_backward, heads of 256", 256),
        ("attention, mask", "attention_backward, mask", 40),
        ("attention, heads of 512", "attention_backward, heads of 512", 512),
    ] {
        // More than one tile of keys.
        let spans = vec![Span { q: 0..18, prefix: 0..0, k: 0..66 }];
        let (heads, masked) = ((1, 1, head_dim), op.ends_with("mask"));
        let layout = Layout { spans, window: None, soft_cap: None, heads, masked };
        cases.extend([forward(op, layout.clone())?, backward(op_backward, layout)?]);
    }
    Ok(cases)
}

fn tensors(layout: &Layout, elements: &mut TensorRng) -> Result<Vec<Tensor>> {
    let (heads, kv_heads, head_dim) = layout.heads;
    let (queries, keys) = layout.tokens();
    let mut tensors = vec![
        elements.tensor(&[queries, heads * head_dim], 2.0)?,
        elements.tensor(&[keys, kv_heads * head_dim], 2.0)?,
        elements.tensor(&[keys, kv_heads * head_dim], 1.0)?,
    ];
    if layout.masked {
        tensors.push(random_mask(queries, keys)?);
    }
    Ok(tensors)
}

/// Returns the work of `products` GEMMs over all pairs of a query and a key.
fn work(layout: &Layout, products: usize) -> Work {
    let (heads, _, head_dim) = layout.heads;
    Work::Flops(2 * products * heads * head_dim * layout.pairs())
}

fn forward(op: &'static str, layout: Layout) -> Result<Case> {
    let inputs = tensors(&layout, &mut TensorRng::default())?;
    Ok(Case::new(op, SUM, work(&layout, 2), inputs, move |ops, t| {
        let (out, lse) = ops.attention(&t[0], &t[1], &t[2], &layout.shape(t))?;
        Ok(vec![out, lse])
    })
    .with_activations(&[0, 1, 2]))
}

fn backward(op: &'static str, layout: Layout) -> Result<Case> {
    let mut elements = TensorRng::default();
    let mut inputs = tensors(&layout, &mut elements)?;
    let (out, lse) =
        F32Cpu.attention(&inputs[0], &inputs[1], &inputs[2], &layout.shape(&inputs))?;
    let dout = elements.tensor(out.dims(), 1.0)?;
    inputs.splice(3..3, [out, lse, dout]);
    Ok(Case::new(op, SUM, work(&layout, 5), inputs, move |ops, t| {
        let [q, k, v, out, lse, dout, ..] = t else { return Ok(Vec::new()) };
        let (dq, dk, dv) = ops.attention_backward(dout, q, k, v, out, lse, &layout.shape(t))?;
        Ok(vec![dq, dk, dv])
    })
    .with_activations(&[0, 1, 2, 3, 5]))
}
