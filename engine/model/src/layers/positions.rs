//! Learned embeddings of positions: a table with one row for each position of the context, as in GPT-2.

use std::ops::Range;

use fleetune_compute::tensor::Tensor;

use crate::base::ModuleId;
use crate::batch::DecodeContext;
use crate::context::ForwardContext;
use crate::layers::lookup;
use crate::parameters::{Parameters, Weights};
use crate::{EngineError, Result};

/// Joins the positions of `sequences`, which a table with `context` rows must have.
fn rows(sequences: impl Iterator<Item = Range<usize>>, context: usize) -> Result<Vec<u32>> {
    let mut rows = Vec::new();
    for Range { start, end } in sequences {
        if end > context {
            return Err(EngineError::input(format!(
                "a sequence has {end} tokens, but the model has learned only {context} positions; \
                 shorten it, or set max_length to at most {context}"
            )));
        }
        rows.extend(start as u32..end as u32);
    }
    Ok(rows)
}

/// Returns the positions of a training pass. Each example starts at 0, or after its shared prefix.
fn training_rows(pass: &ForwardContext<'_>, id: ModuleId) -> Result<Vec<u32>> {
    let examples = pass.spans.iter().map(|span| span.key_offset()..span.keys());
    rows(examples, pass.graph.modules[id.0].shape[0])
}

/// Returns the embeddings of the positions of all tokens, f32 `[T, H]`.
pub(crate) fn forward(
    pass: &ForwardContext<'_>,
    weights: Weights<'_>,
    id: ModuleId,
) -> Result<Tensor> {
    let rows = training_rows(pass, id)?;
    lookup::gather(pass.ops, weights.get(id).weight, &rows, rows.len())
}

/// Adds `dy` (f32 `[T, H]`) to the gradient of the table if it is trainable.
pub(crate) fn backward(
    pass: &ForwardContext<'_>,
    parameters: &mut Parameters,
    id: ModuleId,
    dy: &Tensor,
) -> Result<()> {
    let Some(table) = parameters.get_mut(id).weight.trained_mut() else { return Ok(()) };
    pass.ops.scatter_add(&table.gradient()?, &training_rows(pass, id)?, dy)
}

/// Computes [`forward`] for the new tokens of a decoding pass. No adapter changes the table.
pub(crate) fn decode(pass: &DecodeContext<'_>, id: ModuleId) -> Result<Tensor> {
    let sequences = pass.spans.iter().map(|span| span.position..span.position + span.rows.len());
    let table = &pass.batch.base.get(id).weight;
    let rows = rows(sequences, table.dims()[0])?;
    lookup::gather(pass.batch.ops, table, &rows, rows.len())
}
