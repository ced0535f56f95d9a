//! LoRA for a linear layer, with DoRA's magnitudes if configured.
//!
//! ```text
//!   x ─┬───────────── W ──(+)─▶ y          x ─┬─────── W ──(+)── m/‖W + s·B·A‖ ─▶ y
//!      └─ dropout ─ A ─ s·B ─┘                └─ A ─ s·B ─┘
//! ```

use std::sync::OnceLock;

use fleetune_compute::ops::fused_products::project_backward;
use fleetune_compute::ops::{Backend, DropoutMask, F32Cpu, LowRank, Output};
use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::Tensor;
use fleetune_spec::AdapterConfig;

use crate::Result;
use crate::adapter::base::{BaseLinear, BaseWeight, Destination, GatedInput, LinearSaved};
use crate::adapter::{LoraLayer, TensorKind, key};
use crate::base::{InitialLora, Module};
use crate::context::ForwardContext;
use crate::trainable::{Parameter, Role, Trainable};

/// `y = x·Wᵀ + b + s·(x̃·Aᵀ)·Bᵀ`, where `x̃` is the input after dropout (LoRA, arXiv 2106.09685).
/// With magnitudes, each column of `x̃·Wᵀ + s·(x̃·Aᵀ)·Bᵀ` is scaled by `m / ‖W + s·B·A‖`, and
/// `(x − x̃)·Wᵀ` is added without scaling, as in PEFT (DoRA, arXiv 2402.09353).
#[derive(Debug)]
pub(crate) struct Lora {
    /// `[r, in]`.
    pub(crate) a: Trainable,
    /// `[out, r]`.
    pub(crate) b: Trainable,
    /// `[out]`, added to the output of B.
    pub(crate) bias: Option<Trainable>,
    magnitude: Option<Magnitude>,
    pub(crate) scaling: f64,
    dropout: f64,
    /// Number of the layer, which selects the random stream of its dropout.
    stream: u64,
}

/// DoRA's magnitudes and values needed to compute the norms of the rows.
#[derive(Debug)]
struct Magnitude {
    /// `[out]`.
    value: Trainable,
    /// Squared norms of the rows of the base weight, in f64.
    squares: Tensor,
    /// Computed by the first pass after A, B or the magnitudes may have changed.
    dora_scale: OnceLock<DoraScale>,
}

#[derive(Debug)]
struct DoraScale {
    /// `m / ‖W + s·B·A‖`, `[out]`. Gradients treat the norm as a constant (arXiv 2402.09353, §4.3).
    factor: Tensor,
    /// `1 / ‖W + s·B·A‖`, `[out]`.
    inverse: Tensor,
}

impl Lora {
    /// Creates the pair of the module `name` from `layer`. DoRA's magnitudes are initialised with
    /// the norms of the rows unless `layer` has them.
    pub(crate) fn new(
        ops: &dyn Backend,
        module: &Module,
        name: &str,
        layer: LoraLayer,
        config: &AdapterConfig,
        stream: u64,
    ) -> Result<Self> {
        let LoraLayer { a, b, bias, magnitude, scaling, embedding: _ } = layer;
        let of = |role, half, value| Trainable::of(role, key(name, half), value);
        let mut lora = Self {
            a: of(Role::LoraA, TensorKind::A, a),
            b: of(Role::LoraB, TensorKind::B, b),
            bias: bias.map(|bias| of(Role::LoraB, TensorKind::BBias, bias)),
            magnitude: None,
            scaling,
            dropout: config.lora_dropout,
            stream,
        };
        if config.use_dora {
            module.fetch()?;
            let squares = module.row_squares(ops)?;
            let value = match magnitude {
                Some(value) => value,
                None => {
                    let [norms, _] = lora.norms(ops, &module.weight, &squares)?;
                    norms
                }
            };
            let value = of(Role::Magnitude, TensorKind::Magnitude, value);
            lora.magnitude = Some(Magnitude { value, squares, dora_scale: OnceLock::new() });
        }
        Ok(lora)
    }

    /// Returns whether it has DoRA's magnitudes, whose norms read the weight of the base.
    pub(crate) fn has_magnitudes(&self) -> bool {
        self.magnitude.is_some()
    }

    /// Returns A, or `None` if dropout changes its input.
    pub(crate) fn shared_a(&self, pass: &ForwardContext<'_>) -> Option<&Tensor> {
        self.mask(pass).is_none().then_some(&self.a.value)
    }

    /// Computes the output of the layer. `low` is `x · Aᵀ`, if it was computed already.
    pub(crate) fn forward(
        &self,
        pass: &ForwardContext<'_>,
        linear: BaseLinear<'_>,
        x: &Tensor,
        low: Option<Tensor>,
        to: Destination<'_>,
    ) -> Result<(Tensor, LinearSaved)> {
        let ops = pass.ops;
        let dropped = self.apply_dropout(pass, x)?;
        let input = dropped.as_ref().unwrap_or(x);
        let low = low.map_or_else(|| ops.project(input, &self.a.value), Ok)?;
        let low_rank = Some(LowRank { c: &low, m: &self.b.value, scale: self.scaling });
        let Some(magnitude) = &self.magnitude else {
            let y = linear.forward(ops, x, low_rank, to)?;
            if let Some(bias) = &self.bias {
                ops.add_bias(&y, &(&bias.value * self.scaling)?)?;
            }
            return Ok((y, LinearSaved { low: Some(low), unscaled: None }));
        };
        let dora_scale = self.dora_scale(ops, linear.weight.parameter, magnitude)?;
        let unscaled = linear.weight.project(ops, input, low_rank, Output::New.into())?;
        // Contribution of the elements that dropout removed.
        let rest = dropped
            .as_ref()
            .map(|dropped| linear.weight.project(ops, &(x - dropped)?, None, Output::New.into()));
        let rest = rest.transpose()?;
        let y = unscaled.copy()?;
        ops.scale(&y, &dora_scale.factor)?;
        if let Some(rest) = rest {
            ops.add(&y, &rest)?;
        }
        if let Some(bias) = linear.bias {
            ops.add_bias(&y, bias.value())?;
        }
        Ok((to.write(ops, y)?, LinearSaved { low: Some(low), unscaled: Some(unscaled) }))
    }

    /// Returns what [`Self::forward`] saves, or `None` if that includes the layer's output, as with DoRA.
    pub(crate) fn saved_without_output(
        &self,
        pass: &ForwardContext<'_>,
        x: &Tensor,
    ) -> Result<Option<LinearSaved>> {
        if self.magnitude.is_some() {
            return Ok(None);
        }
        let dropped = self.apply_dropout(pass, x)?;
        let low = pass.ops.project(dropped.as_ref().unwrap_or(x), &self.a.value)?;
        Ok(Some(LinearSaved { low: Some(low), unscaled: None }))
    }

    /// Computes, with `g = f ⊙ dy` and `f` DoRA's factor or 1: `dA = s·(g·B)ᵀ·x̃`,
    /// `dB = s·gᵀ·(x̃·Aᵀ)`, `dm = Σ dy ⊙ y/m`, and `dx = dy·W + mask ⊙ ((g − dy)·W + s·(g·B)·A)`.
    /// Returns `dx` and, if the input of A is `x` itself, `s·g·B`. In that case the caller computes
    /// `dA` from it and calls [`Self::accumulate_lora_a`].
    pub(crate) fn backward(
        &mut self,
        pass: &ForwardContext<'_>,
        weight: BaseWeight<'_>,
        dy: &Tensor,
        x: &Tensor,
        saved: &LinearSaved,
        output: Option<Output>,
    ) -> Result<(Option<Tensor>, Option<Tensor>)> {
        let ops = pass.ops;
        let Some(low) = &saved.low else {
            let dx = output.map(|output| weight.project_dx(ops, dy, None, output)).transpose()?;
            return Ok((dx, None));
        };
        let mask = self.mask(pass);
        let dropped = mask.as_ref().map(|mask| ops.dropout(x, mask)).transpose()?;
        let input = dropped.as_ref().unwrap_or(x);

        let dora_grads = match (&self.magnitude, &saved.unscaled) {
            (Some(magnitude), Some(unscaled)) => {
                let dora_scale = self.dora_scale(ops, weight.parameter, magnitude)?;
                let dmagnitude = (ops.dot_rows(dy, unscaled)? * &dora_scale.inverse)?;
                let g = dy.copy()?;
                ops.scale(&g, &dora_scale.factor)?;
                Some((g, dmagnitude))
            }
            _ => None,
        };
        let g = dora_grads.as_ref().map_or(dy, |(g, _)| g);
        let [dlow, db] = project_backward(ops, g, low, &self.b.value, self.scaling)?;
        self.accumulate_lora_b(ops, g, db)?;
        let low_rank = Some(LowRank { c: &dlow, m: &self.a.value, scale: 1.0 });
        let dx = match (&mask, output) {
            (_, None) => None,
            (None, Some(output)) => Some(weight.project_dx(ops, g, low_rank, output)?),
            (Some(mask), Some(output)) => {
                let through = match &dora_grads {
                    None => ops.project_dx(&dlow, &self.a.value)?,
                    Some((g, _)) => weight.project_dx(ops, &(g - dy)?, low_rank, Output::New)?,
                };
                let dx = weight.project_dx(ops, dy, None, output)?;
                ops.add(&dx, &ops.dropout(&through, mask)?)?;
                Some(dx)
            }
        };
        if let (Some(magnitude), Some((_, dmagnitude))) = (&mut self.magnitude, dora_grads) {
            magnitude.value.accumulate(ops, dmagnitude)?;
        }
        if mask.is_none() {
            return Ok((dx, Some(dlow)));
        }
        self.accumulate_lora_a(ops, ops.project_dw(&dlow, input)?)?;
        Ok((dx, None))
    }

    /// Returns whether it has neither dropout nor magnitudes, so that `dx` is one product that needs no `x`.
    pub(crate) fn is_plain(&self, pass: &ForwardContext<'_>) -> bool {
        self.magnitude.is_none() && self.mask(pass).is_none()
    }

    /// Computes all of [`Self::backward`] for a pair that [`Self::is_plain`], and returns the gradients of gate
    /// and up. `low` is `x · Aᵀ`, if it was kept.
    pub(crate) fn backward_gated(
        &mut self,
        ops: &dyn Backend,
        weight: BaseWeight<'_>,
        dy: &Tensor,
        input: GatedInput,
        low: Option<Tensor>,
    ) -> Result<[Tensor; 2]> {
        // Without `low`, B's gradient must wait for `x`. It always does, so that recomputation changes no bit.
        let dlow = ops.project_dx_scaled(dy, &self.b.value, self.scaling)?;
        let low_rank = Some(LowRank { c: &dlow, m: &self.a.value, scale: 1.0 });
        let [dgate, dup, x] = weight.project_dx_gated(ops, input, dy, low_rank)?;
        let low = low.map_or_else(|| ops.project(&x, &self.a.value), Ok)?;
        self.accumulate_lora_b(ops, dy, ops.project_dw_scaled(dy, &low, self.scaling)?)?;
        self.accumulate_lora_a(ops, ops.project_dw(&dlow, &x)?)?;
        Ok([dgate, dup])
    }

    /// Adds `db` to the gradient of B, and adds to that of its bias, given that of their output.
    fn accumulate_lora_b(&mut self, ops: &dyn Backend, g: &Tensor, db: Tensor) -> Result<()> {
        self.b.accumulate(ops, db)?;
        let Some(bias) = &mut self.bias else { return Ok(()) };
        bias.accumulate(ops, (ops.sum_rows(g)? * self.scaling)?)
    }

    /// Adds to the gradient of A.
    pub(crate) fn accumulate_lora_a(&mut self, ops: &dyn Backend, gradient: Tensor) -> Result<()> {
        self.a.accumulate(ops, gradient)
    }

    /// Moves frozen tensors to the device of `ops`.
    pub(crate) fn move_to_device(&mut self, ops: &dyn Backend) -> Result<()> {
        if let Some(magnitude) = &mut self.magnitude {
            magnitude.squares = magnitude.squares.to_device(&ops.device())?;
        }
        Ok(())
    }

    /// Returns the keys of A and B with the values of [`InitialLora::joined_with`].
    pub(crate) fn for_original_base(&self, initial: &InitialLora) -> Result<[(&str, Tensor); 2]> {
        let [a, b] = initial.joined_with(&self.a.value, &self.b.value)?;
        Ok([(&self.a.name, a), (&self.b.name, b)])
    }

    pub(crate) fn trainables(&self) -> Vec<&Trainable> {
        let magnitude = self.magnitude.as_ref().map(|magnitude| &magnitude.value);
        [Some(&self.a), Some(&self.b), self.bias.as_ref(), magnitude]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns [`Self::trainables`], mutably, and clears the cached norms, because the caller may
    /// change the parameters.
    pub(crate) fn trainables_mut(&mut self) -> Vec<&mut Trainable> {
        let magnitude = self.magnitude.as_mut().map(|magnitude| {
            magnitude.dora_scale = OnceLock::new();
            &mut magnitude.value
        });
        let all = [Some(&mut self.a), Some(&mut self.b), self.bias.as_mut(), magnitude];
        all.into_iter().flatten().collect()
    }

    /// Returns DoRA's `m / ‖W + s·B·A‖` on the device of `ops`, `[out]`, or `None` for plain LoRA.
    pub(crate) fn dora_factor(
        &self,
        ops: &dyn Backend,
        weight: &Parameter,
    ) -> Result<Option<Tensor>> {
        let Some(magnitude) = &self.magnitude else { return Ok(None) };
        let [_, inverse] = self.norms(ops, weight, &magnitude.squares)?;
        Ok(Some((magnitude.value.value.to_device(&ops.device())? * inverse)?))
    }

    fn mask(&self, pass: &ForwardContext<'_>) -> Option<DropoutMask> {
        let noise = pass.noise.filter(|_| self.dropout > 0.0)?;
        Some(noise.dropout(self.stream, self.dropout))
    }

    fn apply_dropout(&self, pass: &ForwardContext<'_>, x: &Tensor) -> Result<Option<Tensor>> {
        self.mask(pass).map(|mask| pass.ops.dropout(x, &mask)).transpose()
    }

    fn dora_scale<'a>(
        &self,
        ops: &dyn Backend,
        weight: &Parameter,
        magnitude: &'a Magnitude,
    ) -> Result<&'a DoraScale> {
        if let Some(dora_scale) = magnitude.dora_scale.get() {
            return Ok(dora_scale);
        }
        let [_, inverse] = self.norms(ops, weight, &magnitude.squares)?;
        let factor = (&magnitude.value.value * &inverse)?;
        Ok(magnitude.dora_scale.get_or_init(|| DoraScale { factor, inverse }))
    }

    /// Returns `‖W + s·B·A‖` of each row and its inverse. W is multiplied by only `r` rows. The CPU
    /// computes in f32, whatever the dtype of activations.
    fn norms(
        &self,
        ops: &dyn Backend,
        weight: &Parameter,
        squares: &Tensor,
    ) -> Result<[Tensor; 2]> {
        let ops = if ops.device().is_cpu() { &F32Cpu } else { ops };
        let device = ops.device();
        let [a, b, squares] =
            [&self.a.value, &self.b.value, squares].map(|it| it.to_device(&device));
        let (a, b, squares) = (&a?, &b?, &squares?);
        let project =
            |x: &Tensor, w: &Tensor| ops.linear(x, &Weight::F32(w.clone()), None, Output::F32);
        let across = ops.linear(a, &weight.weight(), None, Output::F32)?;
        let within = project(b, &project(a, a)?)?;
        ops.dora_norms(squares, [b, &across, &within], self.scaling)
    }
}
