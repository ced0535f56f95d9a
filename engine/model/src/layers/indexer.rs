//! The indexer of Qwen4: the mask of attention from the layer's input `x` (`[T, H]`). The mask is `None` if
//! every query attends to all its keys.

use fleetune_compute::ops::{Backend, IndexShape, Output, PagedSpan, RopeDirection, Rotary, Span};
use fleetune_compute::tensor::{DType, Tensor};
use fleetune_spec::KV_BLOCK_TOKENS;
use fleetune_spec::model_spec::Indexer;
use fleetune_spec::model_spec::graph::IndexerOp;

use crate::base::Base;
use crate::batch::DecodeContext;
use crate::context::ForwardContext;
use crate::{EngineError, Result};

fn shape<'a>(op: &IndexerOp, spans: &'a [PagedSpan<'a>]) -> IndexShape<'a> {
    let Indexer { heads, head_dim, budget, group } = op.sizes;
    IndexShape { heads, head_dim, group_tokens: group, groups_max: budget / group, spans }
}

/// Returns the mask of a training pass, whose examples get a cache for the time of the call.
pub(crate) fn forward(
    pass: &ForwardContext<'_>,
    base: &Base,
    op: &IndexerOp,
    x: &Tensor,
) -> Result<Option<Tensor>> {
    if !pass.spans.iter().any(|span| shape(op, &[]).chooses(span.keys())) {
        return Ok(None);
    }
    if pass.spans.iter().any(|span| span.key_offset() > 0) {
        return Err(EngineError::internal("examples with a shared prefix in indexed attention"));
    }
    let count = |span: &Span| span.keys().div_ceil(KV_BLOCK_TOKENS);
    let blocks: Vec<u32> = (0..).take(pass.spans.iter().map(count).sum()).collect();
    let mut end = 0;
    let paged = |span: &Span| {
        end += count(span);
        PagedSpan { rows: span.q.clone(), position: 0, blocks: &blocks[end - count(span)..end] }
    };
    let (ops, spans) = (pass.ops, Vec::from_iter(pass.spans.iter().map(paged)));
    let cache = ops.decoding().index_blocks(blocks.len(), op.sizes.head_dim)?;
    let weight = base.get(op.projection).weight.weight();
    let projected = ops.linear(&ops.as_activation(x)?, &weight, None, Output::New)?;
    select((ops, base, &pass.rotaries), op, projected, &cache, &spans)
}

/// Adds the index keys of a decoding pass to their cache, and returns its mask.
pub(crate) fn decode(
    pass: &DecodeContext<'_>,
    op: &IndexerOp,
    x: &Tensor,
) -> Result<Option<Tensor>> {
    let (batch, cache) = (&pass.batch, &pass.index_keys[op.cache]);
    let projected = batch.linears_of(&[op.projection], x.clone().into(), None)?.remove(0);
    select((batch.ops, batch.base, &pass.rotaries), op, projected, cache, &pass.spans)
}

/// Returns the mask for the output of the projection.
fn select(
    (ops, base, rotaries): (&dyn Backend, &Base, &[Rotary]),
    op: &IndexerOp,
    projected: Tensor,
    cache: &Tensor,
    spans: &[PagedSpan<'_>],
) -> Result<Option<Tensor>> {
    let (shape, kernels) = (shape(op, spans), ops.decoding());
    let columns =
        |from, count| projected.narrow(1, from, count)?.contiguous()?.to_dtype(DType::F32);
    let width = shape.heads * shape.head_dim;
    let (q, k) = (columns(0, width)?, columns(width, shape.head_dim)?);
    drop(projected);
    // `which` is 0 for queries and 1 for keys.
    let norm_and_rotate = |x: Tensor, which: usize| -> Result<Tensor> {
        let weight = (base.get(op.norms[which]).weight.value() + 1.0)?;
        let y = kernels
            .norm_rows(&x.reshape(((), shape.head_dim))?, &weight, op.eps)?
            .reshape(x.shape())?;
        if let Some(ropes) = op.ropes {
            ops.rotate(&y, &rotaries[ropes[which]], RopeDirection::Forward)?;
        }
        Ok(y)
    };
    let pooled = norm_and_rotate(kernels.pool_keys(&k, cache, &shape)?, 1)?;
    kernels.select_keys(&norm_and_rotate(q, 0)?, &pooled, cache, &shape)
}
