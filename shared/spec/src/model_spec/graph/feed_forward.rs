//! MLPs and mixtures of experts.
//!
//! ```text
//!   x ─ gate,up ─ act(gate)·up ─ down ─▶
//!
//!   x ─┬─ router ─ route ─────────────────────────┐ weights
//!      └─ dispatch ─ gate,up ─ act(gate)·up ─────(·)─ down ─ combine ─▶
//! ```

use fleetune_basics::Gate;

use super::builder::{BLOCK, Builder, Parent};
use super::op::{Op, XieluOp};
use super::tower_op::TowerFunction;
use super::wiring::{LayerOutput, Wiring};
use super::{Value, ValueId};
use crate::model_spec::{Experts, MlpKind, ModuleId, ModuleRole, SharedExpert};

/// Names of gate, up and down in a GGUF file.
const MLP: [&str; 3] = ["ffn_gate", "ffn_up", "ffn_down"];
const SHARED_EXPERT: [&str; 3] = ["ffn_gate_shexp", "ffn_up_shexp", "ffn_down_shexp"];

impl Builder<'_> {
    pub(super) fn dense_mlp(&mut self, width: usize, x: ValueId) -> LayerOutput {
        self.mlp(Parent::Block(self.names.mlp), MLP, width, x)
    }

    fn mlp(
        &mut self,
        parent: Parent<'_>,
        gguf: [&'static str; 3],
        width: usize,
        x: ValueId,
    ) -> LayerOutput {
        let (h, bias) = (self.spec.hidden_size, self.spec.mlp_bias);
        let [gate, up, gate_up, down] = self.names.mlp_linears;
        let inputs = match self.spec.features.mlp {
            kind if !kind.has_gate() || self.gpt.is_some() => {
                vec![((up, gguf[1]), width)]
            }
            MlpKind::Gated if !self.spec.fused_projections => {
                vec![((gate, gguf[0]), width), ((up, gguf[1]), width)]
            }
            _ => vec![((gate_up, gguf[1]), 2 * width)],
        };
        let modules =
            inputs.into_iter().map(|(name, out)| self.linear_module(parent, name, [out, h], bias));
        let (modules, first) = (modules.collect::<Vec<_>>(), self.graph.nodes.len());
        let projected = self.projections(&modules, x);
        let inner = self.activate(first, &projected, width);
        LayerOutput::Linear(self.linear_module(parent, (down, gguf[2]), [h, width], bias), inner)
    }

    /// Applies the activation function to the outputs of the node `first`: gate and up, or one tensor.
    fn activate(&mut self, first: usize, projected: &[ValueId], width: usize) -> ValueId {
        let kind = self.spec.features.mlp;
        let inputs = match (kind, projected) {
            _ if self.gpt.is_some() => projected.to_vec(),
            (MlpKind::Gated | MlpKind::FusedGated, [both]) => self.split(*both, 1, &[width; 2]),
            (MlpKind::ClampedSwiglu { .. }, [both]) => self.split(*both, width, &[1; 2]),
            _ => projected.to_vec(),
        };
        self.graph.nodes[first..].iter_mut().for_each(|node| node.gates = true);
        let op = match kind {
            _ if self.gpt.is_some_and(|it| it.exact_gelu) => Op::Apply(TowerFunction::Gelu),
            _ if self.gpt.is_some() => Op::Apply(TowerFunction::GeluTanh),
            MlpKind::Gated | MlpKind::FusedGated => Op::Gated(self.spec.hidden_act),
            MlpKind::SquaredRelu => Op::Gate(Gate::SquaredRelu),
            MlpKind::Xielu => Op::Xielu(self.xielu_modules()),
            MlpKind::ClampedSwiglu { alpha, limit } => {
                Op::Gate(Gate::ClampedSwiglu { alpha, limit })
            }
        };
        self.single(op, &inputs, self.value(inputs[0]))
    }

    fn xielu_modules(&mut self) -> XieluOp {
        let parent = Parent::Block(self.names.mlp);
        let mut number = |name, role| self.module(parent, (name, ""), role, &[1], false);
        XieluOp {
            alphas: ["act_fn.alpha_p", "act_fn.alpha_n"].map(|it| number(it, ModuleRole::Vector)),
            beta: number("act_fn.beta", ModuleRole::Buffer),
            eps: number("act_fn.eps", ModuleRole::Buffer),
        }
    }

    /// Adds experts and their shared expert.
    pub(super) fn mixture(&mut self, experts: &Experts, x: ValueId) -> LayerOutput {
        let (moe, shared) =
            (Parent::Block(self.names.moe), Parent::Block(self.names.shared_expert));
        let logits = self.router(experts, x);
        let routed = self.experts(experts, logits, None, x);
        let output = match experts.shared {
            None | Some(SharedExpert::Parallel) => return LayerOutput::Value(routed),
            Some(SharedExpert::Plain(width)) => self.mlp(shared, SHARED_EXPERT, width, x),
            Some(SharedExpert::Gated(width)) => {
                let output = self.mlp(shared, SHARED_EXPERT, width, x);
                let y = self.finish(output);
                let name = ("shared_expert_gate", "ffn_gate_inp_shexp");
                let gate = self.linear_module(moe, name, [1, self.spec.hidden_size], false);
                let gate = self.projections(&[gate], x)[0];
                LayerOutput::Value(self.gate(Gate::Sigmoid, gate, y))
            }
        };
        LayerOutput::Value(self.add_output(routed, output))
    }

    /// Adds Gemma 4's MLP of `normed` and its experts of the `residual` stream.
    pub(super) fn parallel_mixture(
        &mut self,
        width: usize,
        experts: &Experts,
        normed: ValueId,
        residual: ValueId,
    ) -> LayerOutput {
        let (h, router) = (self.spec.hidden_size, Parent::Block("router"));
        let norms = [
            ("post_feedforward_layernorm_1", "post_ffw_norm_1"),
            ("pre_feedforward_layernorm_2", "pre_ffw_norm_2"),
            ("post_feedforward_layernorm_2", "post_ffw_norm_2"),
        ];
        let [after_mlp, before_experts, after_experts] =
            norms.map(|name| self.norm_module(BLOCK, name, h));
        let output = self.dense_mlp(width, normed);
        let dense = self.finish(output);
        let dense = self.norm(after_mlp, dense);

        let scale = self.vector(router, ("scale", "ffn_gate_inp.scale"), h);
        let input = self.norm(scale, residual);
        let logits = self.router(experts, input);
        let logits = self.scale(logits, (h as f64).powf(-0.5));
        let scales =
            self.vector(router, ("per_expert_scale", "ffn_down_exps.scale"), experts.count);
        let input = self.norm(before_experts, residual);
        let routed = self.experts(experts, logits, Some(scales), input);
        let routed = self.norm(after_experts, routed);
        LayerOutput::Value(self.add(dense, routed))
    }

    /// Returns the logits of the experts.
    fn router(&mut self, experts: &Experts, x: ValueId) -> ValueId {
        let (parent, name) =
            (Parent::Block(self.names.moe), (self.names.router[0], "ffn_gate_inp"));
        let shape = [experts.count, self.spec.hidden_size];
        let router = self.module(parent, name, ModuleRole::Router, &shape, experts.bias);
        self.projections(&[router], x)[0]
    }

    /// Returns the weighted sum of the experts that `logits` choose for each row of `x`.
    fn experts(
        &mut self,
        experts: &Experts,
        logits: ValueId,
        scales: Option<ModuleId>,
        x: ValueId,
    ) -> ValueId {
        let (h, parent) = (self.spec.hidden_size, Parent::Block(self.names.moe));
        let Experts { count, chosen, width, .. } = *experts;
        let name = (self.names.router[1], "exp_probs_b.bias");
        let bias = experts
            .choice_bias
            .then(|| self.module(parent, name, ModuleRole::Buffer, &[count], false));
        let (route, op) =
            (self.graph.nodes.len(), Op::Route { rule: experts.rule(), bias, scales });
        let weights = self.single(op, &[logits], Value { rows: chosen, ..self.exact(logits, 1) });
        let rows = self.single(Op::Dispatch(route), &[x], self.activation(weights, h));
        let linear = |builder: &mut Self, name, [out, inner]: [usize; 2], x| {
            let module = builder.module(
                parent,
                name,
                ModuleRole::Experts(count),
                &[count * out, inner],
                experts.bias,
            );
            builder.single(Op::Experts { route, module }, &[x], builder.activation(x, out))
        };
        let first = self.graph.nodes.len();
        let projected = match self.spec.features.mlp {
            MlpKind::SquaredRelu => {
                linear(self, ("experts.up_proj", "ffn_up_exps"), [width, h], rows)
            }
            _ => linear(self, ("experts.gate_up_proj", "ffn_gate_up_exps"), [2 * width, h], rows),
        };
        let inner = self.activate(first, &[projected], width);
        let down = ("experts.down_proj", "ffn_down_exps");
        // Weights that come before the last layer need no copy of its output in the backward pass.
        let y = if experts.bias {
            let y = linear(self, down, [h, width], inner);
            self.gate(Gate::Identity, weights, y)
        } else {
            let weighted = self.gate(Gate::Identity, weights, inner);
            linear(self, down, [h, width], weighted)
        };
        self.single(Op::Combine(route), &[y], self.exact(x, h))
    }
}
