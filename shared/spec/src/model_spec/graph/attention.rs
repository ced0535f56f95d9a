//! Attention with its projections.
//!
//! ```text
//!   x ─ q,k,v ─ (norm heads) ─ (rotate) ─ attend ─ (gate) ─ o ─▶
//! ```

use fleetune_basics::Gate;

use super::builder::{Builder, Parent};
use super::op::Op;
use super::wiring::{LayerOutput, Wiring};
use super::{AttentionOp, ValueId};
use crate::model_spec::{AttentionGate, AttentionSpec, KeyValues, Rope};

/// Outputs of the input projections.
struct Projected {
    q: ValueId,
    /// `None` if the block reuses keys and values.
    kv: Option<[ValueId; 2]>,
    gate: Option<ValueId>,
}

impl Builder<'_> {
    pub(super) fn attention(&mut self, layer: &AttentionSpec, x: ValueId) -> LayerOutput {
        let (spec, parent) = (self.spec, Parent::Block(self.names.attention));
        let features = &spec.features.attention;
        let AttentionSpec { heads, kv_heads, head_dim, window, .. } = *layer;
        let reused =
            self.keys.iter().find(|(block, ..)| layer.keys == KeyValues::Reused(*block)).copied();
        let mut norm = |used: bool, name, heads: usize| {
            let width = if features.wide_qk_norm { heads * head_dim } else { head_dim };
            (spec.qk_norm && used).then(|| self.norm_module(parent, name, width))
        };
        let [q_name, k_name] = spec.names().qk_norms;
        let q_norm = norm(true, (q_name, "attn_q_norm"), heads);
        let k_norm = norm(reused.is_none(), (k_name, "attn_k_norm"), kv_heads);

        let Projected { q, kv, gate } = self.project_heads(layer, x);
        let normed = |builder: &mut Self, norm, x| match norm {
            Some(norm) => builder.norm(norm, x),
            None if features.bare_qk_norm => builder.bare_norm(head_dim, x),
            None => x,
        };
        let q = normed(self, q_norm, q);
        let growth = features.query_growth;
        let q = self.rotate(layer.rope.clone().map(|rope| Rope { growth, ..rope }), q);
        let own = kv.map(|[k, v]| {
            let k = normed(self, k_norm, k);
            let k = self.rotate(layer.rope.clone(), k);
            let v = if features.value_norm { self.bare_norm(head_dim, v) } else { v };
            self.graph.caches.push((kv_heads, head_dim));
            (self.block(), [k, v], self.graph.caches.len() - 1)
        });
        self.keys.extend(own);
        let Some((_, [k, v], cache)) = own.or(reused) else {
            unreachable!("a block reuses the keys of an earlier one with attention")
        };
        let indexer = self.indexer(layer);

        let sinks =
            features.sinks.then(|| self.vector(parent, ("sinks", "attn_sinks.weight"), heads));
        let (scale, soft_cap) = (spec.attention_scale(), spec.attn_logit_softcapping);
        let op = AttentionOp {
            heads,
            kv_heads,
            head_dim,
            window,
            scale,
            soft_cap,
            sinks,
            indexer,
            cache,
        };
        let inputs = Vec::from_iter([q, k, v].into_iter().chain(indexer.map(|_| x)));
        let out = self.single(Op::Attention(op), &inputs, self.value(q));
        let out = gate.map_or(out, |gate| self.gate(Gate::Sigmoid, gate, out));
        let (name, shape) =
            ((self.names.attention_output, "attn_output"), [spec.hidden_size, heads * head_dim]);
        LayerOutput::Linear(
            self.linear_module(parent, name, shape, spec.attention_output_bias),
            out,
        )
    }

    fn project_heads(&mut self, layer: &AttentionSpec, x: ValueId) -> Projected {
        let (spec, parent) = (self.spec, Parent::Block(self.names.attention));
        let (q, kv) = (layer.heads * layer.head_dim, layer.kv_heads * layer.head_dim);
        let mut linear =
            |name, out, bias| self.linear_module(parent, name, [out, spec.hidden_size], bias);
        let (bias, gate) = (spec.attention_bias, spec.features.attention.gate);
        if spec.fused_projections {
            let module = linear((spec.names().qkv, "attn_qkv"), q + 2 * kv, bias);
            let all = self.projections(&[module], x)[0];
            let groups = if self.gpt.is_some_and(|it| it.qkv_by_head) { layer.heads } else { 1 };
            let parts = self.split(all, groups, &[q, kv, kv].map(|width| width / groups));
            return Projected { q: parts[0], kv: Some([parts[1], parts[2]]), gate: None };
        }
        let queries = if gate == Some(AttentionGate::InQueries) { 2 * q } else { q };
        let mut modules = vec![linear(("q_proj", "attn_q"), queries, bias)];
        let projected = match layer.keys {
            KeyValues::Projected => 2,
            KeyValues::ValuesFromKeys => 1,
            KeyValues::Reused(_) => 0,
        };
        let names = [("k_proj", "attn_k"), ("v_proj", "attn_v")].into_iter().take(projected);
        modules.extend(names.map(|name| linear(name, kv, bias)));
        modules.extend(match gate {
            Some(AttentionGate::PerHead) => {
                Some(linear(("g_proj", "attn_gate"), layer.heads, false))
            }
            Some(AttentionGate::PerElement) => Some(linear(("gate_proj", "attn_gate"), q, false)),
            Some(AttentionGate::InQueries) | None => None,
        });
        let outs = self.projections(&modules, x);
        let kv = (projected > 0).then(|| [outs[1], outs[projected]]);
        match gate {
            None => Projected { q: outs[0], kv, gate: None },
            Some(AttentionGate::PerHead | AttentionGate::PerElement) => {
                Projected { q: outs[0], kv, gate: outs.last().copied() }
            }
            Some(AttentionGate::InQueries) => {
                let halves = self.split(outs[0], layer.heads, &[layer.head_dim; 2]);
                Projected { q: halves[0], kv, gate: Some(halves[1]) }
            }
        }
    }

    pub(super) fn rotate(&mut self, rope: Option<Rope>, x: ValueId) -> ValueId {
        let Some(rope) = rope else { return x };
        let index = self.rope_index(rope);
        self.single(Op::Rotate(index), &[x], self.value(x))
    }

    /// Returns the entry of `rope` among the graph's ropes, to which a new one is added.
    pub(super) fn rope_index(&mut self, rope: Rope) -> usize {
        let ropes = &mut self.graph.ropes;
        ropes.iter().position(|known| *known == rope).unwrap_or_else(|| {
            ropes.push(rope);
            ropes.len() - 1
        })
    }
}
