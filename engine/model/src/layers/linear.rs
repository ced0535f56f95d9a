//! Linear layer with an optional adapter.

use fleetune_compute::ops::{Backend, Output};
use fleetune_compute::tensor::Tensor;

use crate::Result;
use crate::adapter::base::{BaseLinear, LinearSaved};
use crate::adapter::ia3::Scale;
use crate::adapter::lora::Lora;
use crate::context::ForwardContext;
use crate::trainable::{Parameter, Trainable};

/// `y = x · Wᵀ + b`, modified by the adapter if adapters are on.
#[derive(Debug)]
pub(crate) struct Linear {
    /// `[out, in]`.
    pub(crate) weight: Parameter,
    /// `[out]`.
    pub(crate) bias: Option<Parameter>,
    pub(crate) adapter: Option<AdapterLayer>,
}

/// Adapter of a linear layer.
#[derive(Debug)]
pub(crate) enum AdapterLayer {
    Lora(Box<Lora>),
    Scale(Scale),
}

impl Linear {
    /// Creates a layer without an adapter.
    pub(crate) fn new(weight: Parameter, bias: Option<Parameter>) -> Self {
        Self { weight, bias, adapter: None }
    }

    /// Returns its name in the model, such as `model.layers.0.self_attn.q_proj`.
    pub(crate) fn module(&self) -> &str {
        self.weight.name().trim_end_matches(".weight")
    }

    /// Computes `[T, out]` from `[T, in]`, and returns the tensors needed by the backward pass.
    pub(crate) fn forward(
        &self,
        pass: &ForwardContext<'_>,
        x: &Tensor,
        output: Output,
    ) -> Result<(Tensor, LinearSaved)> {
        self.forward_with(pass, x, None, output)
    }

    /// Computes [`Self::forward`]; `low` is the result of [`lora_a_forward`] for this layer, if any.
    pub(crate) fn forward_with(
        &self,
        pass: &ForwardContext<'_>,
        x: &Tensor,
        low: Option<Tensor>,
        output: Output,
    ) -> Result<(Tensor, LinearSaved)> {
        let alone = |y| (y, LinearSaved::default());
        match &self.adapter {
            Some(AdapterLayer::Lora(lora)) if !pass.adapters => {
                lora.forward_base(pass.ops, self.base(), x, output).map(alone)
            }
            Some(AdapterLayer::Lora(lora)) => lora.forward(pass, self.base(), x, low, output),
            Some(AdapterLayer::Scale(scale)) if pass.adapters => {
                scale.forward(pass.ops, self.base(), x, output)
            }
            _ => self.base().forward(pass.ops, x, None, output).map(alone),
        }
    }

    /// Returns weight and bias, without the adapter.
    fn base(&self) -> BaseLinear<'_> {
        BaseLinear { weight: &self.weight, bias: self.bias.as_ref() }
    }

    /// Returns whether any parameter is trainable.
    pub(crate) fn trained(&self) -> bool {
        self.trainables().next().is_some()
    }

    /// Adds to the gradients of trainable parameters. Returns the gradient of the input if `output`
    /// is set.
    pub(crate) fn backward(
        &mut self,
        pass: &ForwardContext<'_>,
        dy: &Tensor,
        x: &Tensor,
        saved: &LinearSaved,
        output: Option<Output>,
    ) -> Result<Option<Tensor>> {
        let (dx, dlow) = self.backward_except_lora_a(pass, dy, x, saved, output)?;
        accumulate_lora_a(pass.ops, [(self, dlow)], x)?;
        Ok(dx)
    }

    /// Computes [`Self::backward`] without the gradient of LoRA's A. The second tensor returned is
    /// the input of [`accumulate_lora_a`], which computes that gradient.
    pub(crate) fn backward_except_lora_a(
        &mut self,
        pass: &ForwardContext<'_>,
        dy: &Tensor,
        x: &Tensor,
        saved: &LinearSaved,
        output: Option<Output>,
    ) -> Result<(Option<Tensor>, Option<Tensor>)> {
        let ops = pass.ops;
        let Self { weight, bias, adapter } = self;
        let adapter = adapter.as_mut().filter(|_| pass.adapters);
        if let Some(AdapterLayer::Scale(scale)) = adapter {
            return Ok((scale.backward(ops, weight, dy, x, saved, output)?, None));
        }
        if let Some(bias) = bias.as_mut().and_then(Parameter::trained_mut) {
            bias.accumulate(ops, ops.sum_rows(dy)?)?;
        }
        if let Some(AdapterLayer::Lora(lora)) = adapter {
            return lora.backward(pass, weight, dy, x, saved, output);
        }
        if let Some(weight) = weight.trained_mut() {
            weight.accumulate_product(ops, dy, x)?;
        }
        let dx = output.map(|output| weight.project_dx(ops, dy, None, output)).transpose()?;
        Ok((dx, None))
    }

    /// Returns the LoRA pair, if any.
    pub(crate) fn lora_mut(&mut self) -> Option<&mut Lora> {
        match &mut self.adapter {
            Some(AdapterLayer::Lora(lora)) => Some(lora),
            _ => None,
        }
    }

    /// Iterates over the trainable parameters in a fixed order.
    pub(crate) fn trainables(&self) -> impl Iterator<Item = &Trainable> {
        let base = [Some(&self.weight), self.bias.as_ref()];
        let base = base.into_iter().flatten().filter_map(Parameter::trainable);
        base.chain(self.adapter.iter().flat_map(AdapterLayer::trainables))
    }

    /// Iterates mutably over [`Self::trainables`].
    pub(crate) fn trainables_mut(&mut self) -> impl Iterator<Item = &mut Trainable> {
        let base = [Some(&mut self.weight), self.bias.as_mut()];
        let base = base.into_iter().flatten().filter_map(Parameter::trained_mut);
        base.chain(self.adapter.iter_mut().flat_map(AdapterLayer::trainables_mut))
    }
}

/// Computes `x · Aᵀ` for all layers with an active LoRA pair in one GEMM. Layers with dropout are
/// left out, because their input differs.
pub(crate) fn lora_a_forward<'l>(
    pass: &ForwardContext<'_>,
    linears: &'l [Linear],
    x: &Tensor,
) -> Result<Vec<Option<Tensor>>> {
    let a = |linear: &'l Linear| match &linear.adapter {
        Some(AdapterLayer::Lora(lora)) if pass.adapters => lora.shared_a(pass),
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
pub(crate) fn accumulate_lora_a<'l>(
    ops: &dyn Backend,
    layers: impl IntoIterator<Item = (&'l mut Linear, Option<Tensor>)>,
    x: &Tensor,
) -> Result<()> {
    let layers = layers.into_iter().filter_map(|(linear, dlow)| match &mut linear.adapter {
        Some(AdapterLayer::Lora(lora)) => Some((lora, dlow?)),
        _ => None,
    });
    let (loras, dlows): (Vec<_>, Vec<_>) = layers.unzip();
    if dlows.is_empty() {
        return Ok(());
    }
    let gradients = ops.project_dw_each(&dlows.iter().collect::<Vec<_>>(), x)?;
    let mut each = loras.into_iter().zip(gradients);
    each.try_for_each(|(lora, gradient)| lora.accumulate_lora_a(ops, gradient))
}

impl AdapterLayer {
    fn trainables(&self) -> Vec<&Trainable> {
        match self {
            Self::Lora(lora) => lora.trainables(),
            Self::Scale(scale) => vec![&scale.scale],
        }
    }

    fn trainables_mut(&mut self) -> Vec<&mut Trainable> {
        match self {
            Self::Lora(lora) => lora.trainables_mut(),
            Self::Scale(scale) => vec![&mut scale.scale],
        }
    }
}
