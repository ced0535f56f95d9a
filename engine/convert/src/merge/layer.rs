//! Effect of each kind of layer on a weight and a bias. `fleetune_model` has the effect on activations.

use fleetune_compute::tensor::{Tensor, slices};
use fleetune_model::adapter::{Layer, LoraLayer, ScaleLayer};

use crate::Result;

/// Merges `layer` into the weight `[out, in]` of its module, in f32.
pub(super) fn into_weight(layer: &Layer, weight: &Tensor) -> Result<()> {
    match layer {
        Layer::Lora(LoraLayer { a, b, magnitude, scaling, embedding, .. }) => {
            let product = b.matmul(a)?;
            // The weight of an embedding is the transpose of B·A.
            let product = if *embedding { product.t()?.contiguous()? } else { product };
            add(weight, &product, *scaling as f32)?;
            magnitude.as_ref().map_or(Ok(()), |magnitude| apply_dora_magnitude(weight, magnitude))
        }
        Layer::Scale(ScaleLayer { scale, feedforward }) => {
            let scale = slices::view(scale)?;
            let width = weight.dim(1)?;
            slices::edit(weight, |weight| {
                for (row, weight) in weight.chunks_mut(width).enumerate() {
                    for (column, weight) in weight.iter_mut().enumerate() {
                        *weight *= scale[if *feedforward { column } else { row }];
                    }
                }
            })
        }
    }
}

/// Merges `layer` into the bias `[out]` of its module.
pub(super) fn into_bias(layer: &Layer, bias: &Tensor) -> Result<()> {
    match layer {
        Layer::Lora(LoraLayer { bias: Some(own), scaling, .. }) => add(bias, own, *scaling as f32),
        Layer::Scale(ScaleLayer { scale, feedforward: false }) => {
            let scale = slices::view(scale)?;
            slices::edit(bias, |bias| bias.iter_mut().zip(&*scale).for_each(|(b, s)| *b *= s))
        }
        _ => Ok(()),
    }
}

/// Computes `sum += factor · x`.
fn add(sum: &Tensor, x: &Tensor, factor: f32) -> Result<()> {
    let x = slices::view(x)?;
    slices::edit(sum, |sum| sum.iter_mut().zip(&*x).for_each(|(sum, x)| *sum += factor * x))
}

/// Scales each row to its magnitude (DoRA, arXiv 2402.09353, equation 5).
fn apply_dora_magnitude(weight: &Tensor, magnitude: &Tensor) -> Result<()> {
    let magnitude = slices::view(magnitude)?;
    let width = weight.dim(1)?;
    slices::edit(weight, |weight| {
        for (row, magnitude) in weight.chunks_mut(width).zip(&*magnitude) {
            let square: f64 = row.iter().map(|x| f64::from(*x).powi(2)).sum();
            let factor = f64::from(*magnitude) / square.sqrt();
            row.iter_mut().for_each(|x| *x = (f64::from(*x) * factor) as f32);
        }
    })
}

/// Returns the number of experts that have a pair in `layer`; 1 for any other module.
pub(super) fn experts_of(layer: &LoraLayer) -> Result<usize> {
    Ok(layer.a.dim(0)? / layer.b.dim(1)?.max(1))
}

/// Returns the layer of one expert. `all` has A as `[E · r, in]` and B as `[E · out, r]`.
pub(super) fn of_expert(all: &LoraLayer, expert: usize) -> Result<LoraLayer> {
    let experts = experts_of(all)?;
    let own = |tensor: &Tensor| {
        let rows = tensor.dim(0)? / experts;
        tensor.narrow(0, expert * rows, rows)
    };
    let magnitude = all.magnitude.as_ref().map(own).transpose()?;
    Ok(LoraLayer { a: own(&all.a)?, b: own(&all.b)?, bias: None, magnitude, ..*all })
}
