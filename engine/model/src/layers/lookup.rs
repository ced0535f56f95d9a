//! Embeddings that blocks read: rows of a table for each token, or for the n-grams that end at it. A frozen
//! table stays in host memory, and only its rows move to a GPU.

use fleetune_compute::ops::{Backend, F32Cpu};
use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::NGramHash;

use crate::base::ModuleId;
use crate::batch::DecodeContext;
use crate::context::ForwardContext;
use crate::images::PassImages;
use crate::layers::{embedding, recurrent};
use crate::parameters::{Parameters, Weights};
use crate::trainable::Parameter;
use crate::{EngineError, Result};

/// Returns the rows for the examples of a training pass.
fn rows(pass: &ForwardContext<'_>, hash: Option<&NGramHash>) -> Result<Vec<u32>> {
    let (Some(hash), mut rows) = (hash, Vec::new()) else {
        return Ok(own_rows(pass.ids.to_vec(), pass.images.as_ref(), pass.pad_token_id));
    };
    let shared = || EngineError::internal("examples with a shared prefix in a table of n-grams");
    let sequences = recurrent::sequences(pass).ok_or_else(shared)?;
    sequences.into_iter().for_each(|it| hash.rows(&pass.ids[it], 0, &mut rows));
    Ok(rows)
}

/// Returns the rows of the tokens `ids` of a pass. Those of images get the padding token's, as in Gemma 4.
fn own_rows(mut ids: Vec<u32>, images: Option<&PassImages>, padding: Option<u32>) -> Vec<u32> {
    if let Some(images) = images {
        images.pad(&mut ids, padding.unwrap_or(0));
    }
    ids
}

/// Returns `rows` of `table`, those of each of `tokens` tokens side by side.
pub(crate) fn gather(
    ops: &dyn Backend,
    table: &Parameter,
    rows: &[u32],
    tokens: usize,
) -> Result<Tensor> {
    let found = match &*table.weight() {
        Weight::F32(table) if table.device().is_cpu() => {
            F32Cpu.gather(table, rows)?.to_device(&ops.device())?
        }
        table => ops.embedding(table, rows)?,
    };
    found.reshape((tokens, ()))
}

/// Returns the embeddings of all tokens, f32 `[T, width]`.
pub(crate) fn forward(
    pass: &ForwardContext<'_>,
    weights: Weights<'_>,
    id: ModuleId,
    hash: Option<&NGramHash>,
) -> Result<Tensor> {
    gather(pass.ops, weights.get(id).weight, &rows(pass, hash)?, pass.ids.len())
}

/// Adds to the gradient of the table if it is trainable.
pub(crate) fn backward(
    pass: &ForwardContext<'_>,
    parameters: &mut Parameters,
    id: ModuleId,
    hash: Option<&NGramHash>,
    dy: &Tensor,
) -> Result<()> {
    let Some(table) = parameters.get_mut(id).weight.trained_mut() else { return Ok(()) };
    let (rows, padding) = (rows(pass, hash)?, pass.pad_token_id.filter(|_| hash.is_none()));
    let (rows, dy) =
        embedding::without_padding(pass.ops, &rows, dy.reshape((rows.len(), ()))?, padding)?;
    pass.ops.scatter_add(&table.gradient()?, &rows, &dy)
}

/// Computes [`forward`] for the new tokens of a decoding pass.
pub(crate) fn decode(
    pass: &DecodeContext<'_>,
    id: ModuleId,
    hash: Option<&NGramHash>,
) -> Result<Tensor> {
    let (mut rows, mut tokens) = (Vec::new(), 0);
    for (text, span) in pass.texts.iter().zip(&pass.spans) {
        tokens += span.rows.len();
        match hash {
            Some(hash) => hash.rows(text, span.position, &mut rows),
            None => rows.extend(&text[span.position..]),
        }
    }
    if hash.is_none() {
        rows = own_rows(rows, pass.images.as_ref(), pass.pad_token_id);
    }
    gather(pass.batch.ops, &pass.batch.base.get(id).weight, &rows, tokens)
}
