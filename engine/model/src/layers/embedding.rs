//! Token embedding.

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::Tensor;

use crate::Result;
use crate::adapter::set::AdapterLayer;
use crate::base::ModuleId;
use crate::parameters::{Parameters, Weights};

/// Returns the embeddings of `ids`, `[T, H]`.
pub(crate) fn forward(ops: &dyn Backend, weights: Weights<'_>, ids: &[u32]) -> Result<Tensor> {
    let module = weights.get(ModuleId::EMBEDDING);
    let y = module.weight.gather(ops, ids)?;
    if let Some(AdapterLayer::Embedding(lora)) = module.layer {
        lora.forward(ops, ids, &y)?;
    }
    Ok(y)
}

/// Adds to the gradients of trainable parameters; `dy` is `[T, H]`.
pub(crate) fn backward(
    ops: &dyn Backend,
    parameters: &mut Parameters,
    ids: &[u32],
    dy: &Tensor,
) -> Result<()> {
    let module = parameters.get_mut(ModuleId::EMBEDDING);
    if let Some(table) = module.weight.trained_mut() {
        ops.scatter_add(&table.gradient()?, ids, dy)?;
    }
    match module.layer {
        Some(AdapterLayer::Embedding(lora)) => lora.backward(ops, ids, dy),
        _ => Ok(()),
    }
}

/// Removes the token `padding` from `ids` and its rows from `dy`, see
/// [`ModelSpec::pad_token_id`](fleetune_spec::ModelSpec::pad_token_id).
pub(crate) fn without_padding(
    ops: &dyn Backend,
    ids: &[u32],
    dy: Tensor,
    padding: Option<u32>,
) -> Result<(Vec<u32>, Tensor)> {
    let kept = ids.iter().copied().zip(0..).filter(|(id, _)| Some(*id) != padding);
    let (kept, rows): (Vec<u32>, Vec<u32>) = kept.unzip();
    let dy = if kept.len() < ids.len() { ops.gather(&dy, &rows)? } else { dy };
    Ok((kept, dy))
}
