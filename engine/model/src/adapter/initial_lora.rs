//! Initialisation of adapters with a part of the base weight, which keeps the remainder: PiSSA
//! (arXiv 2404.02948) and OLoRA (arXiv 2406.01775).

use fleetune_compute::linalg::{qr, svd};
use fleetune_compute::tensor::Tensor;
use fleetune_shared::recipe::LoraInit;

use crate::adapter::LoraLayer;
use crate::trainable::Parameter;
use crate::{EngineError, Result};

/// Initial LoRA pair. The reduced base weight and this pair add up to the original base weight.
#[derive(Debug)]
pub(crate) struct InitialLora {
    /// `[r, in]`.
    pub(crate) a: Tensor,
    /// `[out, r]`.
    pub(crate) b: Tensor,
}

impl InitialLora {
    /// Computes the initial pair with the method `init` and subtracts it from `weight`, which
    /// becomes `W − s·B·A`. A `fresh` layer is initialised with that pair; a loaded one keeps its
    /// own.
    ///
    /// # Errors
    /// [`EngineError::input`] if the base has fewer bits than f32, because the remainder would have
    /// to be rounded again.
    pub(crate) fn extract(
        init: LoraInit,
        weight: &mut Parameter,
        layer: &mut LoraLayer,
        fresh: bool,
    ) -> Result<Self> {
        let Some(whole) = weight.as_dense() else {
            return Err(EngineError::input(format!(
                "init_lora_weights changes the weight `{}`, which is stored in lower precision than float32; set \
                 `dtype: float32` without load_in_4bit and load_in_8bit, or set `init_lora_weights: true`",
                weight.name()
            )));
        };
        let (whole, r, s) = (whole.on_cpu()?, layer.a.dim(0)?, layer.scaling);
        let (a, b) = match init {
            LoraInit::Olora => {
                let parts = qr(whole, r)?;
                (parts.r, parts.q)
            }
            _ => {
                let parts = svd(whole, r)?;
                let root = (parts.s / s)?.sqrt()?;
                let a = parts.vt.broadcast_mul(&root.reshape((r, 1))?)?;
                (a, parts.u.broadcast_mul(&root)?)
            }
        };
        let (a, b) = (a.contiguous()?, b.contiguous()?);
        let rest = (whole - (b.matmul(&a)? * s)?)?;
        if fresh {
            // Trainable tensors are modified in place, so they are copied.
            (layer.a, layer.b) = (a.copy()?.into(), b.copy()?.into());
        }
        weight.replace(rest.into());
        Ok(Self { a: a.into(), b: b.into() })
    }
}
