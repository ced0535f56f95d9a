//! Softmax attention of queries `[T, heads · head_dim]` over keys and values `[T, kv_heads · head_dim]`.

use fleetune_compute::ops::{AttentionShape, DeferredRows, PagedShape};
use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::graph::AttentionOp;

use crate::Result;
use crate::batch::DecodeContext;
use crate::context::ForwardContext;
use crate::layers::indexer;
use crate::parameters::{Parameters, Weights};

/// Results of the forward pass that only the backward pass reads.
#[derive(Debug)]
pub(crate) struct AttentionSaved {
    lse: Tensor,
    /// The keys that an indexer chose, if it left any out.
    mask: Option<Tensor>,
}

fn shape<'a>(
    pass: &'a ForwardContext<'_>,
    op: &AttentionOp,
    mask: Option<&'a Tensor>,
) -> AttentionShape<'a> {
    let AttentionOp { heads, kv_heads, head_dim, window, scale, soft_cap, .. } = *op;
    AttentionShape { heads, kv_heads, head_dim, spans: &pass.spans, window, scale, soft_cap, mask }
}

/// Computes the output. `x` is the input of the indexer, if there is one.
pub(crate) fn forward(
    pass: &ForwardContext<'_>,
    weights: Weights<'_>,
    op: &AttentionOp,
    [q, k, v]: [&Tensor; 3],
    x: Option<&Tensor>,
) -> Result<(Tensor, AttentionSaved)> {
    let choose = |(op, x)| indexer::forward(pass, weights.base, &op, x);
    let mask = op.indexer.zip(x).map_or(Ok(None), choose)?;
    let shape = shape(pass, op, mask.as_ref());
    let (out, lse) = match pass.images.as_ref().and_then(|images| images.two_way(op)) {
        Some(two_way) => two_way.forward([q, k, v], &shape)?,
        None => pass.ops.attention(q, k, v, &shape)?,
    };
    if let Some(sinks) = op.sinks {
        pass.ops.gates().add_sinks(&out, &lse, weights.get(sinks).weight.value())?;
    }
    Ok((out, AttentionSaved { lse, mask }))
}

/// Returns the gradients of q, k and v, and adds to that of trainable sinks.
pub(crate) fn backward(
    pass: &ForwardContext<'_>,
    parameters: &mut Parameters,
    op: &AttentionOp,
    [q, k, v]: [&Tensor; 3],
    (out, AttentionSaved { lse, mask }): (&Tensor, &AttentionSaved),
    dout: &Tensor,
) -> Result<[Tensor; 3]> {
    let ops = pass.ops;
    if let Some(sinks) = op.sinks.and_then(|id| parameters.get_mut(id).weight.trained_mut()) {
        sinks.accumulate(ops, ops.gates().sinks_backward(dout, out, lse, &sinks.value)?)?;
    }
    let shape = shape(pass, op, mask.as_ref());
    match pass.images.as_ref().and_then(|images| images.two_way(op)) {
        Some(two_way) => two_way.backward(dout, [q, k, v], out, lse, &shape),
        None => Ok(ops.attention_backward(dout, q, k, v, out, lse, &shape)?.into()),
    }
}

/// Adds keys and values to those of earlier tokens in the cache, and returns the output.
pub(crate) fn decode(
    pass: &DecodeContext<'_>,
    op: &AttentionOp,
    qkv: [DeferredRows<'_>; 3],
    x: Option<&Tensor>,
) -> Result<Tensor> {
    let AttentionOp { heads, kv_heads, head_dim, window, scale, soft_cap, sinks, cache, .. } = *op;
    let mask = op.indexer.zip(x).map_or(Ok(None), |(op, x)| indexer::decode(pass, &op, x))?;
    let mask = mask.as_ref();
    let (sinks, spans) = (sinks.map(|id| pass.batch.base.get(id).weight.value()), &pass.spans);
    let shape =
        PagedShape { heads, kv_heads, head_dim, spans, window, scale, soft_cap, sinks, mask };
    let (ops, cache) = (pass.batch.ops, &pass.keys[cache]);
    let Some(two_way) = pass.images.as_ref().and_then(|images| images.two_way(op)) else {
        return DeferredRows::attention(ops, qkv, cache, &shape);
    };
    let [q, k, v] = qkv.map(|rows| rows.compute(ops));
    two_way.paged([&q?, &k?, &v?], cache, &shape)
}
