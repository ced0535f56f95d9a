//! Attention in which queries also see later keys: the patches of an image in a vision tower, and its
//! tokens in some text models. It runs the kernels of causal attention with a table of [`LastKeys`].

use std::sync::Arc;

use super::{
    AttentionShape, Backend, CpuDecode, Cuda, KvBlocks, LastKeys, PagedShape, cpu_bf16, cpu_f32,
};
use crate::tensor::{DType, Device, Tensor};
use crate::{EngineError, Result};

#[derive(Debug)]
enum Kernels {
    F32,
    Bf16,
    /// A backend of its own, so that its tables of spans do not displace those of causal layers.
    Gpu(Box<Cuda>),
}

/// Attention up to a given last key of each query. Made once for each pass and set of spans; it keeps
/// its tables on the device.
///
/// # Errors
/// Methods fail as those of causal attention do, and if the last keys do not fit the spans.
#[derive(Debug)]
pub struct TwoWayAttention {
    last: Arc<LastKeys>,
    kernels: Kernels,
}

impl TwoWayAttention {
    /// `last_keys` has, for each row of `q`, the number within its span of the last key that it sees;
    /// with a cache, its position in the sequence. That is at least the query's own key, below the
    /// span's number of keys, and never falls within a span. A window still counts back from the
    /// query's own key.
    pub fn new(ops: &dyn Backend, last_keys: Vec<u32>) -> Result<Self> {
        let kernels = match (ops.device(), ops.activations()) {
            (Device::Gpu(gpu), activations) => Kernels::Gpu(Box::new(Cuda::new(gpu, activations))),
            (Device::Cpu, DType::F32) => Kernels::F32,
            (Device::Cpu, DType::BF16) => Kernels::Bf16,
            (Device::Cpu, other) => {
                return Err(EngineError::internal(format!("attention in {other:?}")));
            }
        };
        Ok(Self { last: Arc::new(LastKeys::new(last_keys)), kernels })
    }

    fn check_rows(&self, q: &Tensor) -> Result<()> {
        let rows = q.dim(0)?;
        let count = self.last.keys().len();
        if rows != count {
            return Err(EngineError::internal(format!("{count} last keys for {rows} queries")));
        }
        Ok(())
    }

    fn check(&self, q: &Tensor, shape: &AttentionShape<'_>) -> Result<()> {
        self.check_rows(q)?;
        shape.spans.iter().try_for_each(|span| self.last.check_span(span.q.clone(), span.keys()))
    }

    /// Returns the output and the log-sum-exp, as [`Backend::attention`] does.
    pub fn forward(
        &self,
        qkv: [&Tensor; 3],
        shape: &AttentionShape<'_>,
    ) -> Result<(Tensor, Tensor)> {
        let [q, k, v] = qkv;
        self.check(q, shape)?;
        match &self.kernels {
            Kernels::F32 => cpu_f32::attention::forward(q, k, v, shape, Some(&self.last)),
            Kernels::Bf16 => cpu_bf16::attention::forward(q, k, v, shape, Some(&self.last)),
            Kernels::Gpu(cuda) => cuda.attention_until(qkv, shape, &self.last),
        }
    }

    /// Returns the gradients for `q`, `k` and `v`; `out` and `lse` are the results of [`Self::forward`].
    pub fn backward(
        &self,
        dout: &Tensor,
        qkv: [&Tensor; 3],
        out: &Tensor,
        lse: &Tensor,
        shape: &AttentionShape<'_>,
    ) -> Result<[Tensor; 3]> {
        let [q, k, v] = qkv;
        self.check(q, shape)?;
        let last = Some(&self.last);
        let (dq, dk, dv) = match &self.kernels {
            Kernels::F32 => cpu_f32::attention::backward(dout, (q, k, v), out, lse, shape, last)?,
            Kernels::Bf16 => cpu_bf16::attention::backward(dout, (q, k, v), out, lse, shape, last)?,
            Kernels::Gpu(cuda) => {
                return cuda.attention_until_backward(dout, qkv, out, lse, shape, &self.last);
            }
        };
        Ok([dq, dk, dv])
    }

    /// Writes keys and values to `cache` and attends, as
    /// [`DecodeOps::paged_attention`](super::DecodeOps::paged_attention) does. A query cannot see keys
    /// of a later pass.
    pub fn paged(
        &self,
        qkv: [&Tensor; 3],
        cache: &KvBlocks,
        shape: &PagedShape<'_>,
    ) -> Result<Tensor> {
        self.check_rows(qkv[0])?;
        for span in shape.spans {
            self.last.check_span(span.rows.clone(), span.keys())?;
        }
        match &self.kernels {
            Kernels::F32 | Kernels::Bf16 => {
                CpuDecode::shared().paged_attention_until(qkv, cache, shape, &self.last)
            }
            Kernels::Gpu(cuda) => cuda.paged_attention_until(qkv, cache, shape, &self.last),
        }
    }
}
