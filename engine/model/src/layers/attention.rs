//! Softmax attention of queries `[T, heads · head_dim]` over keys and values `[T, kv_heads · head_dim]`.

use fleetune_compute::ops::{AttentionShape, PagedShape};
use fleetune_compute::tensor::Tensor;
use fleetune_shared::model_spec::graph::AttentionOp;

use crate::Result;
use crate::batch::DecodeContext;
use crate::context::ForwardContext;
use crate::parameters::{Parameters, Weights};

fn shape<'a>(pass: &'a ForwardContext<'_>, op: &AttentionOp) -> AttentionShape<'a> {
    let AttentionOp { heads, kv_heads, head_dim, window, scale, soft_cap, .. } = *op;
    AttentionShape {
        heads,
        kv_heads,
        head_dim,
        spans: &pass.spans,
        window,
        scale,
        soft_cap,
        mask: None,
    }
}

/// Returns the output and its log-sum-exp.
pub(crate) fn forward(
    pass: &ForwardContext<'_>,
    weights: Weights<'_>,
    op: &AttentionOp,
    [q, k, v]: [&Tensor; 3],
) -> Result<(Tensor, Tensor)> {
    let (out, lse) = pass.ops.attention(q, k, v, &shape(pass, op))?;
    if let Some(sinks) = op.sinks {
        pass.ops.gates().add_sinks(&out, &lse, weights.get(sinks).weight.value())?;
    }
    Ok((out, lse))
}

/// Returns the gradients of q, k and v, and adds to that of trainable sinks.
pub(crate) fn backward(
    pass: &ForwardContext<'_>,
    parameters: &mut Parameters,
    op: &AttentionOp,
    [q, k, v]: [&Tensor; 3],
    [out, lse]: [&Tensor; 2],
    dout: &Tensor,
) -> Result<[Tensor; 3]> {
    let ops = pass.ops;
    if let Some(sinks) = op.sinks.and_then(|id| parameters.get_mut(id).weight.trained_mut()) {
        sinks.accumulate(ops, ops.gates().sinks_backward(dout, out, lse, &sinks.value)?)?;
    }
    Ok(ops.attention_backward(dout, q, k, v, out, lse, &shape(pass, op))?.into())
}

/// Adds keys and values to those of earlier tokens in the cache, and returns the output.
pub(crate) fn decode(
    pass: &DecodeContext<'_>,
    op: &AttentionOp,
    qkv: [&Tensor; 3],
) -> Result<Tensor> {
    let AttentionOp { heads, kv_heads, head_dim, window, scale, soft_cap, sinks, cache } = *op;
    let (sinks, spans) = (sinks.map(|id| pass.batch.base.get(id).weight.value()), &pass.spans);
    let shape =
        PagedShape { heads, kv_heads, head_dim, spans, window, scale, soft_cap, sinks, mask: None };
    pass.batch.ops.decoding().paged_attention(qkv, &pass.keys[cache], &shape)
}
