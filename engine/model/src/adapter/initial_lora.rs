//! Initialisation of adapters with a part of the base weight, which keeps the remainder: PiSSA
//! (arXiv 2404.02948) and OLoRA (arXiv 2406.01775).

use fleetune_compute::linalg::{qr, svd};
use fleetune_compute::tensor::Tensor;
use fleetune_spec::recipe::LoraInit;

use crate::adapter::LoraLayer;
use crate::base::{InitialLora, Module};
use crate::{EngineError, Result};

impl InitialLora {
    /// Computes the pair that `layer` began with from `weight` (f32 on the CPU), with the method
    /// `init`.
    pub(crate) fn of(init: LoraInit, weight: &Tensor, layer: &LoraLayer) -> Result<Self> {
        let (whole, r, scaling) = (weight.on_cpu()?, layer.a.dim(0)?, layer.scaling);
        let (a, b) = match init {
            LoraInit::Olora => {
                let parts = qr(whole, r)?;
                (parts.r, parts.q)
            }
            _ => {
                let parts = svd(whole, r)?;
                let root = (parts.s / scaling)?.sqrt()?;
                let a = parts.vt.broadcast_mul(&root.reshape((r, 1))?)?;
                (a, parts.u.broadcast_mul(&root)?)
            }
        };
        Ok(Self { a: a.contiguous()?.into(), b: b.contiguous()?.into(), scaling })
    }

    /// Subtracts the initial pair from the weight of `module`, which becomes `W − s·B·A`. A `fresh`
    /// layer is initialised with that pair; a loaded one keeps its own.
    ///
    /// # Errors
    /// [`EngineError::input`] if the base has fewer bits than f32, because the remainder would have
    /// to be rounded again.
    pub(crate) fn extract(
        init: LoraInit,
        module: &mut Module,
        layer: &mut LoraLayer,
        fresh: bool,
    ) -> Result<()> {
        let Some(whole) = module.weight.as_dense() else {
            return Err(Self::needs_f32(module.weight.name()));
        };
        let pair = Self::of(init, whole, layer)?;
        let part = (pair.b.on_cpu()?.matmul(pair.a.on_cpu()?)? * pair.scaling)?;
        let rest = (whole.on_cpu()? - part)?;
        if fresh {
            // Trainable tensors are modified in place, so they are copied.
            (layer.a, layer.b) = (pair.a.copy()?, pair.b.copy()?);
        }
        module.replace(rest.into());
        module.removed = Some(pair);
        Ok(())
    }

    /// Returns the error for training on the weight `name` in less than f32.
    pub(crate) fn needs_f32(name: &str) -> EngineError {
        EngineError::input(format!(
            "init_lora_weights changes the weight `{name}`, which is stored in lower precision than float32; set \
                 `dtype: float32` without load_in_4bit and load_in_8bit, or set `init_lora_weights: true`"
        ))
    }

    /// Returns the error for inference on the quantised module `name`.
    pub(crate) fn needs_exact_weight(name: &str) -> EngineError {
        EngineError::input(format!(
            "adapter: its `init_lora_weights` needs the exact weight of `{name}`, which is quantised; use \
             the base without quantisation, or convert the adapter to plain LoRA with PEFT"
        ))
    }

    /// Returns a pair that has the same effect on the original weight as `a` and `b` have on the
    /// reduced one: `[A; A₀]` and `[B, −B₀]`, with twice the rank.
    pub(crate) fn joined_with(&self, a: &Tensor, b: &Tensor) -> Result<[Tensor; 2]> {
        Ok([Tensor::cat(&[a, &self.a], 0)?, Tensor::cat(&[b, &(&self.b * -1.0)?], 1)?])
    }
}
