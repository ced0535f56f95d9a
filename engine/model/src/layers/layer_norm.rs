//! LayerNorm of rows (arXiv 1607.06450).

use fleetune_compute::ops::Backend;
use fleetune_compute::ops::layer_norm::{
    decode_layer_norm, layer_norm, layer_norm_backward, layer_norm_dweight,
};
use fleetune_compute::tensor::Tensor;

use crate::base::ModuleId;
use crate::batch::Batch;
use crate::layers::linear::accumulate_bias;
use crate::parameters::{ModuleMut, Parameters, Weights};
use crate::{EngineError, Result};

/// `(x − mean) · rstd · weight + bias` of each row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LayerNorm {
    /// Weight and bias, `[width]`.
    pub(crate) module: ModuleId,
    pub(crate) eps: f64,
}

fn missing_bias() -> EngineError {
    EngineError::internal("a LayerNorm without bias")
}

impl LayerNorm {
    /// Returns `y` in the dtype of activations, and the statistics of each row.
    pub(crate) fn forward(
        self,
        ops: &dyn Backend,
        weights: Weights<'_>,
        x: &Tensor,
    ) -> Result<(Tensor, Tensor)> {
        let module = weights.get(self.module);
        let bias = module.bias.ok_or_else(missing_bias)?;
        layer_norm(ops, x, module.weight.value(), bias.value(), self.eps)
    }

    /// Adds the gradient of the input to `dx`, and adds to those of a trainable weight and bias.
    pub(crate) fn backward(
        self,
        ops: &dyn Backend,
        parameters: &mut Parameters,
        dy: &Tensor,
        x: &Tensor,
        statistics: &Tensor,
        dx: &Tensor,
    ) -> Result<()> {
        let ModuleMut { weight, bias, .. } = parameters.get_mut(self.module);
        layer_norm_backward(ops, dy, x, weight.value(), statistics, dx)?;
        if let Some(weight) = weight.trained_mut() {
            weight.accumulate(ops, layer_norm_dweight(ops, dy, x, self.eps)?)?;
        }
        accumulate_bias(ops, bias, dy)
    }

    /// Computes `y` in f32 for rows with different adapters.
    pub(crate) fn decode(self, batch: &Batch<'_>, x: &Tensor) -> Result<Tensor> {
        batch.with_tensors(self.module, |rows, weight, bias| {
            let x = x.narrow(0, rows.start, rows.len())?;
            let bias = bias.ok_or_else(missing_bias)?;
            decode_layer_norm(batch.ops, &x, &weight.to_f32()?, bias, self.eps)
        })
    }
}
