//! Assembly of one module's layer from the tensors of a file.

use fleetune_compute::tensor::Tensor;
use fleetune_spec::AdapterConfig;
use fleetune_spec::peft::AdapterShape;

use super::keys::{CONFIG, TensorKind};
use super::{Layer, LoraLayer, ScaleLayer};

/// Tensors of one module.
pub(super) struct Parts {
    shape: AdapterShape,
    pub(super) tensors: Vec<(TensorKind, Tensor)>,
}

impl Parts {
    pub(super) fn of(shape: AdapterShape) -> Self {
        Self { shape, tensors: Vec::new() }
    }

    fn take(&mut self, half: TensorKind) -> Option<Tensor> {
        let at = self.tensors.iter().position(|(other, _)| *other == half)?;
        Some(self.tensors.swap_remove(at).1)
    }

    pub(super) fn layer(mut self, config: &AdapterConfig) -> Result<Layer, String> {
        let layer = match self.shape {
            AdapterShape::Scale { feedforward } => {
                let scale = self.take(TensorKind::Scale).ok_or("has no ia3_l")?;
                Layer::Scale(ScaleLayer { scale, feedforward })
            }
            AdapterShape::Lora { scaling, .. } => {
                let embedding =
                    self.tensors.iter().any(|(half, _)| *half == TensorKind::EmbeddingA);
                let (a, b) = if embedding {
                    (self.take(TensorKind::EmbeddingA), self.take(TensorKind::EmbeddingB))
                } else {
                    (self.take(TensorKind::A), self.take(TensorKind::B))
                };
                let (Some(a), Some(b)) = (a, b) else {
                    return Err("has only one of lora_A and lora_B".into());
                };
                let bias = self.take(TensorKind::BBias);
                let magnitude = self.take(TensorKind::Magnitude);
                for (key, asked, tensor, name) in [
                    ("use_dora", config.use_dora, &magnitude, "lora_magnitude_vector"),
                    ("lora_bias", config.lora_bias, &bias, "lora_B.bias"),
                ] {
                    if asked && tensor.is_none() {
                        return Err(format!("has no {name}, but `{key}` is true in {CONFIG}"));
                    }
                    if let Some(tensor) = tensor {
                        if !asked {
                            return Err(format!("has a {name}, but `{key}` is false in {CONFIG}"));
                        }
                        let (found, expected) = (tensor.dims(), [b.dims()[0]]);
                        if found != expected {
                            return Err(format!(
                                "has a {name} of {found:?}, expected {expected:?}"
                            ));
                        }
                    }
                }
                Layer::Lora(LoraLayer { a, b, bias, magnitude, scaling, embedding })
            }
        };
        match self.tensors.first() {
            None => Ok(layer),
            Some((half, _)) => Err(format!("has a tensor ({half:?}) that does not belong there")),
        }
    }
}

/// Checks the shape of a tensor. If `is_stacked`, A has the ranks of all experts.
pub(super) fn check(
    half: TensorKind,
    tensor: &Tensor,
    shape: AdapterShape,
    is_stacked: bool,
) -> Result<(), String> {
    let dims = tensor.dims();
    match (half, shape) {
        (TensorKind::Scale, AdapterShape::Scale { feedforward }) => {
            let one = dims.get(usize::from(!feedforward));
            let side = if feedforward { "[1, in]" } else { "[out, 1]" };
            if dims.len() == 2 && one == Some(&1) {
                Ok(())
            } else {
                Err(format!("is {dims:?}, expected {side}"))
            }
        }
        (TensorKind::BBias | TensorKind::Magnitude, AdapterShape::Lora { .. }) => Ok(()),
        (_, AdapterShape::Lora { r, .. }) if half != TensorKind::Scale => {
            let is_a = matches!(half, TensorKind::A | TensorKind::EmbeddingA);
            let fits =
                |size: usize| size == r || is_a && is_stacked && size > r && size.is_multiple_of(r);
            if dims.len() == 2 && fits(dims[usize::from(!is_a)]) {
                Ok(())
            } else {
                Err(format!("is {dims:?}, which is not of rank {r} as {CONFIG} says"))
            }
        }
        _ => Err(format!("does not belong to the `peft_type` of {CONFIG}")),
    }
}
