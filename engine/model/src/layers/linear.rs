//! Linear layer.

use fleetune_compute::ops::fused_products::linear_gated;
use fleetune_compute::ops::int8::Products;
use fleetune_compute::ops::{Backend, LowRank, Output};
use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::Activation;

use crate::adapter::base::{BaseLinear, BaseWeight, Destination, GatedInput, LinearSaved};
use crate::adapter::set::AdapterLayer;
use crate::base::{InitialLora, ModuleId};
use crate::context::ForwardContext;
use crate::parameters::{ModuleMut, Parameters, Weights};
use crate::trainable::Parameter;
use crate::{EngineError, Result};

/// `y = x · Wᵀ + b`, modified by the adapter of the pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Linear(pub(crate) ModuleId);

impl Linear {
    fn products(self, pass: &ForwardContext<'_>) -> Products {
        pass.products.get(self.0.0).copied().unwrap_or_default()
    }

    /// Returns the layer's weight `parameter` as this pass multiplies by it.
    fn weight<'w>(self, pass: &ForwardContext<'_>, parameter: &'w Parameter) -> BaseWeight<'w> {
        BaseWeight { parameter, products: self.products(pass) }
    }

    /// Computes `[T, out]` from `[T, in]`, and returns the tensors needed by the backward pass.
    pub(crate) fn forward(
        self,
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        x: &Tensor,
        output: Output,
    ) -> Result<(Tensor, LinearSaved)> {
        self.forward_with(pass, weights, x, None, output.into())
    }

    /// Computes [`Self::forward`] for any destination; `low` is the result of [`lora_a_forward`] for this
    /// layer, if any.
    pub(crate) fn forward_with(
        self,
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        x: &Tensor,
        low: Option<Tensor>,
        to: Destination<'_>,
    ) -> Result<(Tensor, LinearSaved)> {
        let (ops, module) = (pass.ops, weights.get(self.0));
        let linear = BaseLinear { weight: self.weight(pass, module.weight), bias: module.bias };
        let y = match (module.layer, module.removed) {
            (Some(AdapterLayer::Lora(lora)), _) => {
                return lora.forward(pass, linear, x, low, to);
            }
            (Some(AdapterLayer::Scale(scale)), _) => return scale.forward(ops, linear, x, to),
            (_, Some(InitialLora { a, b, scaling })) => {
                let low = LowRank { c: &ops.project(x, a)?, m: b, scale: *scaling };
                linear.forward(ops, x, Some(low), to)?
            }
            (_, None) => linear.forward(ops, x, None, to)?,
        };
        Ok((y, LinearSaved::default()))
    }

    /// Returns whether its forward pass is one product in floats, with nothing after it.
    pub(crate) fn is_one_product(self, pass: &ForwardContext<'_>, weights: Weights<'_>) -> bool {
        let module = weights.get(self.0);
        let is_plain = match module.layer {
            Some(AdapterLayer::Lora(lora)) => lora.is_plain(pass) && lora.bias.is_none(),
            Some(_) => false,
            None => module.removed.is_none(),
        };
        is_plain && module.bias.is_none() && self.products(pass) == Products::Float
    }

    /// Computes `activation(gate) · up` for a layer that [`Self::is_one_product`] and gives `up`. Also returns `up`
    /// if it is kept. `low` is the result of [`lora_a_forward`] for this layer.
    pub(crate) fn forward_gated(
        self,
        ops: &dyn Backend,
        weights: Weights<'_>,
        (x, low): (&Tensor, Option<&Tensor>),
        (activation, gate): (Activation, &Tensor),
        keeps_up: bool,
    ) -> Result<(Tensor, Option<Tensor>)> {
        let module = weights.get(self.0);
        let low = match (module.layer, low) {
            (None, None) => None,
            (Some(AdapterLayer::Lora(lora)), Some(c)) => {
                Some(LowRank { c, m: &lora.b.value, scale: lora.scaling })
            }
            _ => return Err(EngineError::internal("a gated product without its low-rank term")),
        };
        linear_gated(ops, (activation, gate), (x, &module.weight.weight()), low, keeps_up)
    }

    /// Returns only the tensors needed by the backward pass. The product with the weight is left out,
    /// unless an adapter scales it.
    pub(crate) fn saved(
        self,
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        x: &Tensor,
    ) -> Result<LinearSaved> {
        let saved = match weights.get(self.0).layer {
            Some(AdapterLayer::Lora(lora)) => lora.saved_without_output(pass, x)?,
            Some(AdapterLayer::Scale(scale)) if !scale.feedforward => None,
            _ => Some(LinearSaved::default()),
        };
        saved.map_or_else(|| Ok(self.forward(pass, weights, x, Output::New)?.1), Ok)
    }

    /// Adds to the gradients of trainable parameters. Returns the gradient of the input if `output`
    /// is set.
    pub(crate) fn backward(
        self,
        pass: &ForwardContext<'_>,
        parameters: &mut Parameters,
        dy: &Tensor,
        x: &Tensor,
        saved: &LinearSaved,
        output: Option<Output>,
    ) -> Result<Option<Tensor>> {
        let (dx, dlow) = self.backward_except_lora_a(pass, parameters, dy, x, saved, output)?;
        accumulate_lora_a(pass.ops, parameters, [(self, dlow)], x)?;
        Ok(dx)
    }

    /// Computes [`Self::backward`] without the gradient of LoRA's A. The second tensor returned is
    /// the input of [`accumulate_lora_a`], which computes that gradient.
    pub(crate) fn backward_except_lora_a(
        self,
        pass: &ForwardContext<'_>,
        parameters: &mut Parameters,
        dy: &Tensor,
        x: &Tensor,
        saved: &LinearSaved,
        output: Option<Output>,
    ) -> Result<(Option<Tensor>, Option<Tensor>)> {
        let ops = pass.ops;
        let ModuleMut { weight, bias, layer } = parameters.get_mut(self.0);
        if let Some(AdapterLayer::Scale(scale)) = layer {
            return Ok((
                scale.backward(ops, self.weight(pass, weight), dy, x, saved, output)?,
                None,
            ));
        }
        accumulate_bias(ops, bias, dy)?;
        if let Some(AdapterLayer::Lora(lora)) = layer {
            return lora.backward(pass, self.weight(pass, weight), dy, x, saved, output);
        }
        if let Some(weight) = weight.trained_mut() {
            weight.accumulate_product(ops, dy, x)?;
        }
        let weight = self.weight(pass, weight);
        let dx = output.map(|output| weight.project_dx(ops, dy, None, output)).transpose()?;
        Ok((dx, None))
    }

    /// Returns whether it has a LoRA pair with neither dropout nor magnitudes.
    pub(crate) fn has_plain_lora(self, pass: &ForwardContext<'_>, weights: Weights<'_>) -> bool {
        matches!(weights.get(self.0).layer, Some(AdapterLayer::Lora(lora)) if lora.is_plain(pass))
    }

    /// Computes [`Self::backward`] for a layer that [`Self::has_plain_lora`], and returns the gradients of gate
    /// and up. `low` is [`LinearSaved::low`], if it was kept.
    pub(crate) fn backward_gated(
        self,
        pass: &ForwardContext<'_>,
        parameters: &mut Parameters,
        dy: &Tensor,
        x: GatedInput,
        low: Option<Tensor>,
    ) -> Result<[Tensor; 2]> {
        let ModuleMut { weight, bias, layer } = parameters.get_mut(self.0);
        let Some(AdapterLayer::Lora(lora)) = layer else {
            return Err(EngineError::internal("a fused backward pass of a layer without LoRA"));
        };
        accumulate_bias(pass.ops, bias, dy)?;
        lora.backward_gated(pass.ops, self.weight(pass, weight), dy, x, low)
    }
}

/// Adds to the gradient of a layer's bias, if that is trainable.
pub(crate) fn accumulate_bias(
    ops: &dyn Backend,
    bias: Option<&mut Parameter>,
    dy: &Tensor,
) -> Result<()> {
    let Some(bias) = bias.and_then(Parameter::trained_mut) else { return Ok(()) };
    bias.accumulate(ops, ops.sum_rows(dy)?)
}

/// Computes `x · Aᵀ` for all layers with a LoRA pair in one GEMM. Layers with dropout are left out,
/// because their input differs.
pub(crate) fn lora_a_forward(
    pass: &ForwardContext<'_>,
    weights: Weights<'_>,
    linears: &[Linear],
    x: &Tensor,
) -> Result<Vec<Option<Tensor>>> {
    let a = |linear: &Linear| match weights.get(linear.0).layer {
        Some(AdapterLayer::Lora(lora)) => lora.shared_a(pass),
        _ => None,
    };
    let all: Vec<Option<&Tensor>> = linears.iter().map(a).collect();
    let present: Vec<&Tensor> = all.iter().copied().flatten().collect();
    let xas = if present.is_empty() { Vec::new() } else { pass.ops.project_each(x, &present)? };
    let mut xas = xas.into_iter();
    Ok(all.iter().map(|a| a.and_then(|_| xas.next())).collect())
}

/// Adds to the gradient of A for all layers with the input `x`, in one GEMM. Each layer is paired
/// with the result of [`Linear::backward_except_lora_a`].
pub(crate) fn accumulate_lora_a(
    ops: &dyn Backend,
    parameters: &mut Parameters,
    layers: impl IntoIterator<Item = (Linear, Option<Tensor>)>,
    x: &Tensor,
) -> Result<()> {
    let layers = layers.into_iter().filter_map(|(linear, dlow)| Some((linear, dlow?)));
    let (linears, dlows): (Vec<_>, Vec<_>) = layers.unzip();
    if dlows.is_empty() {
        return Ok(());
    }
    let gradients = ops.project_dw_each(&dlows.iter().collect::<Vec<_>>(), x)?;
    for (linear, gradient) in linears.into_iter().zip(gradients) {
        if let Some(AdapterLayer::Lora(lora)) = parameters.get_mut(linear.0).layer {
            lora.accumulate_lora_a(ops, gradient)?;
        }
    }
    Ok(())
}
