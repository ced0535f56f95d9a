//! First half of a decoder block: attention with its projections and norms, and the residual
//! connection.
//!
//! ```text
//!   x ─┬─ norm ─ q,k,v ─ (norm heads of q, k) ─ rotate ─ attend ─ o ─ (norm) ─(+)─▶
//!      └─────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! The backward pass recomputes the normalised input and the normalised and rotated heads, each in
//! one pass over memory. Results of GEMMs are kept (see [`AttentionSaved`]).

use fleetune_compute::ops::{AttentionShape, KvBlocks, Output, PagedShape, RopeDirection};
use fleetune_compute::tensor::Tensor;

use crate::Result;
use crate::adapter::base::LinearSaved;
use crate::batch::DecodeContext;
use crate::context::ForwardContext;
use crate::layers::linear::Linear;
use crate::layers::norm::{Norm, OutNorm, OutNormSaved};
use crate::layers::projections::Projections;
use crate::parameters::{Parameters, Weights};

#[derive(Debug)]
pub(crate) struct Attention {
    pub(crate) norm: Norm,
    /// q, k and v.
    pub(crate) qkv: Projections<3>,
    /// Norms of the heads of q and of k.
    pub(crate) head_norms: Option<[Norm; 2]>,
    pub(crate) o: Linear,
    pub(crate) out_norm: OutNorm,
    /// See [`fleetune_shared::ModelSpec::window`].
    pub(crate) window: Option<usize>,
    /// See [`fleetune_shared::ModelSpec::has_local_rope`].
    pub(crate) local_rope: bool,
}

/// Tensors kept for the backward pass: per token the input, q, k, v, the output and log-sum-exp of
/// attention, and `rstd` of the norms. The estimator in `estimate` counts exactly these.
#[derive(Debug)]
pub(crate) struct AttentionSaved {
    x: Tensor,
    rstd: Tensor,
    qkv: Vec<LinearSaved>,
    /// q after the rotation; before norm and rotation if heads are normalised. The same applies to
    /// `k`.
    q: Tensor,
    k: Tensor,
    v: Tensor,
    head_rstd: Option<[Tensor; 2]>,
    out: Tensor,
    lse: Tensor,
    o: LinearSaved,
    out_norm: OutNormSaved,
}

impl Attention {
    /// Computes `[T, H]` from `[T, H]` and returns the tensors needed by the backward pass.
    pub(crate) fn forward(
        &self,
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        x: Tensor,
    ) -> Result<(Tensor, AttentionSaved)> {
        let ops = pass.ops;
        let (normed, rstd) = self.norm.forward(ops, weights, &x)?;
        let ([q, k, v], qkv) = self.qkv.forward(pass, weights, &normed)?;
        drop(normed);
        let (turned_q, turned_k, head_rstd) = self.rotated_qk(pass, weights, &q, &k)?;
        let (out, lse) = ops.attention(&turned_q, &turned_k, &v, &self.shape(pass))?;
        drop(turned_q);
        let (y, o, out_norm) = self.out_norm.forward(pass, weights, self.o, &out, &x)?;
        let saved = AttentionSaved { x, rstd, qkv, q, k, v, head_rstd, out, lse, o, out_norm };
        Ok((y, saved))
    }

    /// Adds its output to `x` (`[T, H]`) in place, for rows with different adapters. Their keys and
    /// values join those of earlier tokens in `cache`.
    pub(crate) fn decode(
        &self,
        pass: &DecodeContext<'_>,
        x: &Tensor,
        cache: &KvBlocks,
    ) -> Result<()> {
        let (batch, spec) = (&pass.batch, pass.spec);
        let [mut q, mut k, v] = self.qkv.decode(batch, &self.norm.decode(batch, x)?)?;
        if let Some([q_norm, k_norm]) = &self.head_norms {
            (q, k) = (q_norm.decode(batch, &q)?, k_norm.decode(batch, &k)?);
        }
        let rotary = pass.local_rotary.as_ref().filter(|_| self.local_rope).unwrap_or(&pass.rotary);
        batch.ops.rotate(&q, rotary, RopeDirection::Forward)?;
        batch.ops.rotate(&k, rotary, RopeDirection::Forward)?;
        let shape = PagedShape {
            heads: spec.num_attention_heads,
            kv_heads: spec.num_key_value_heads,
            head_dim: spec.head_dim,
            spans: &pass.spans,
            window: self.window,
            scale: spec.attention_scale(),
            soft_cap: spec.attn_logit_softcapping,
            sinks: None,
            mask: None,
        };
        let out = batch.ops.decoding().paged_attention([&q, &k, &v], cache, &shape)?;
        drop((q, k, v));
        self.out_norm.decode(batch, self.o, &out, x)
    }

    /// Computes the gradient of the input from `dy` (`[T, H]`) if `want_dx` is set, and adds to the
    /// gradients of trainable parameters. Stops at the lowest operation whose gradient is needed.
    pub(crate) fn backward(
        &self,
        pass: &ForwardContext<'_>,
        parameters: &mut Parameters,
        dy: Tensor,
        saved: AttentionSaved,
        want_dx: bool,
    ) -> Result<Option<Tensor>> {
        let ops = pass.ops;
        let want_normed = want_dx || parameters.trained(self.norm.module);
        let want_heads = want_normed || self.qkv.trained(parameters);
        let want_out = want_heads || self.head_norms_trained(parameters);
        let want_o = want_out || parameters.trained(self.o.0);
        if !want_o && !self.out_norm.trained(parameters) {
            return Ok(None);
        }

        let AttentionSaved { x, rstd, qkv, q, k, v, head_rstd, out, lse, o, out_norm } = saved;
        let do_proj = self.out_norm.backward(ops, parameters, &dy, out_norm)?;
        if !want_o {
            return Ok(None);
        }
        let dout = self.o.backward(
            pass,
            parameters,
            &do_proj,
            &out,
            &o,
            want_out.then_some(Output::New),
        )?;
        drop(do_proj);
        let Some(dout) = dout else { return Ok(None) };
        let (dq, dk, dv) = {
            let (q, k) = match &head_rstd {
                None => (q.clone(), k.clone()),
                Some(_) => {
                    let (q, k, _) = self.rotated_qk(pass, parameters.weights(), &q, &k)?;
                    (q, k)
                }
            };
            let shape = self.shape(pass);
            ops.attention_backward(&dout, &q, &k, &v, &out, &lse, &shape)?
        };
        drop((dout, v, out, lse));
        let rotary = pass.rotary(self.local_rope);
        ops.rotate(&dq, rotary, RopeDirection::Inverse)?;
        ops.rotate(&dk, rotary, RopeDirection::Inverse)?;
        let (dq, dk) = match (&self.head_norms, head_rstd) {
            (Some([q_norm, k_norm]), Some([q_rstd, k_rstd])) => (
                q_norm.backward_heads(ops, parameters, &dq, &q, &q_rstd)?,
                k_norm.backward_heads(ops, parameters, &dk, &k, &k_rstd)?,
            ),
            _ => (dq, dk),
        };
        drop((q, k));
        if !want_heads {
            return Ok(None);
        }
        let (normed, _) = self.norm.forward(ops, parameters.weights(), &x)?;
        let dnormed =
            self.qkv.backward(pass, parameters, [dq, dk, dv], &normed, &qkv, want_normed)?;
        drop(normed);
        self.norm.backward(ops, parameters, dnormed.as_ref(), &x, &rstd, &dy)?;
        Ok(want_dx.then_some(dy))
    }

    /// Returns q and k after the norm of their heads, if the architecture has one, and the
    /// rotation, with `rstd` of the norms. Without norms the rotation is in place.
    fn rotated_qk(
        &self,
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        q: &Tensor,
        k: &Tensor,
    ) -> Result<(Tensor, Tensor, Option<[Tensor; 2]>)> {
        let (q, k, rstd) = match &self.head_norms {
            None => (q.clone(), k.clone(), None),
            Some([q_norm, k_norm]) => {
                let (q, q_rstd) = q_norm.forward_heads(pass.ops, weights, q)?;
                let (k, k_rstd) = k_norm.forward_heads(pass.ops, weights, k)?;
                (q, k, Some([q_rstd, k_rstd]))
            }
        };
        let rotary = pass.rotary(self.local_rope);
        pass.ops.rotate(&q, rotary, RopeDirection::Forward)?;
        pass.ops.rotate(&k, rotary, RopeDirection::Forward)?;
        Ok((q, k, rstd))
    }

    fn shape<'a>(&self, pass: &'a ForwardContext<'_>) -> AttentionShape<'a> {
        let spec = pass.spec;
        AttentionShape {
            heads: spec.num_attention_heads,
            kv_heads: spec.num_key_value_heads,
            head_dim: spec.head_dim,
            spans: &pass.spans,
            window: self.window,
            scale: spec.attention_scale(),
            soft_cap: spec.attn_logit_softcapping,
            mask: None,
        }
    }

    fn head_norms_trained(&self, parameters: &Parameters) -> bool {
        self.head_norms.iter().flatten().any(|norm| parameters.trained(norm.module))
    }

    /// Returns whether any parameter is trainable.
    pub(crate) fn trained(&self, parameters: &Parameters) -> bool {
        parameters.trained(self.norm.module)
            || self.qkv.trained(parameters)
            || self.head_norms_trained(parameters)
            || parameters.trained(self.o.0)
            || self.out_norm.trained(parameters)
    }
}
