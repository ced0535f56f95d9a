//! Gradient of a base's loss by its input. It passes through every block, and is small to keep.

use std::sync::Arc;

use fleetune_compute::ops::int8::Products;
use fleetune_compute::ops::{Backend, RowValues};
use fleetune_compute::tensor::DType;
use fleetune_data::batch::TokenBatch;
use fleetune_data::{IGNORED, Row};
use fleetune_spec::SavedActivations;
use fleetune_spec::vision::wanted_with_input;

use crate::adapter::set::AdapterSet;
use crate::context::ForwardContext;
use crate::graph::tape::Tape;
use crate::labelled::Labelled;
use crate::layers::router::ExpertLoad;
use crate::parameters::Parameters;
use crate::{EngineError, Model, Result};

/// Returns the gradient of the next-token loss on `ids` by their embeddings, `[tokens × H]`. The first
/// `prompt` tokens have no labels.
///
/// It is that of the frozen base, computed with `products` by `ops`, which must be on the model's
/// device. The model stays as it was, without new gradients.
///
/// # Errors
/// [`EngineError::input`] for ids outside the vocabulary, or if the device fails.
pub fn input_gradient(
    model: &mut Model,
    ops: Arc<dyn Backend>,
    products: Products,
    ids: &[u32],
    prompt: usize,
) -> Result<Vec<f32>> {
    let label = |(at, id): (usize, &u32)| if at < prompt { IGNORED } else { i64::from(*id) };
    let labels = ids.iter().enumerate().map(label).collect();
    let batch = TokenBatch::of(&[Row { input_ids: ids.to_vec(), labels }.into()]);
    model.check(&batch)?;
    let frozen = Parameters {
        base: model.parameters.base.shared(),
        adapter: AdapterSet::empty(model.head.0),
    };
    let own_parameters = std::mem::replace(&mut model.parameters, frozen);
    let own_ops = std::mem::replace(&mut model.ops, ops);
    let gradient = of_frozen(model, products, &batch);
    (model.parameters, model.ops) = (own_parameters, own_ops);
    gradient
}

fn of_frozen(model: &mut Model, products: Products, batch: &TokenBatch) -> Result<Vec<f32>> {
    let (ops, spec, graph) = (model.ops.clone(), model.spec.clone(), model.graph.clone());
    let bare = ForwardContext::without_rows(ops.as_ref(), &spec, &graph);
    let (pass, x) = model.begin(bare, model.parameters.weights(), products, batch)?;
    let (mut tape, kept) = (Tape::new(&pass, x), SavedActivations::Input);
    for block in 0..graph.blocks.len() {
        tape.forward(model.parameters.weights(), block, Some(kept), &mut |_, _| Ok(()))?;
    }
    let labelled = Labelled::of(batch);
    let mut losses = RowValues::<1>::new(pass.ops, labelled.rows.len())?;
    let dx = model.head_backward(&pass, &tape.output()?, &labelled, |chunk, _| {
        chunk.cross_entropy_backward(pass.ops, 0.0, 1.0, &mut losses)
    })?;
    let (_, balance) = ExpertLoad::default().finish(0.0)?;
    let mut tape = tape.reverse(wanted_with_input(&graph, true, |_| false), dx, balance)?;
    for block in (0..graph.blocks.len()).rev() {
        tape.backward(&mut model.parameters, block, kept)?;
    }
    let dx = tape.input_gradient()?.ok_or_else(|| EngineError::internal("no input gradient"))?;
    dx.to_dtype(DType::F32)?.flatten_all()?.to_vec1()
}
