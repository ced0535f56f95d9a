//! Mixers with a state of fixed size: gated short convolution, Gated DeltaNet and Mamba 2.

use fleetune_basics::{Gate, Recurrence};

use super::ValueId;
use super::builder::{Builder, Parent};
use super::wiring::{LayerOutput, Wiring};
use crate::model_spec::names::Name;
use crate::model_spec::{DeltaNet, Mamba, ModuleRole, RecurrentMixer};

/// A causal convolution over the channels of its input.
#[derive(Clone, Copy)]
pub(super) struct Convolution {
    pub(super) kernel: usize,
    pub(super) dilation: usize,
    pub(super) bias: bool,
    pub(super) silu: bool,
}

const CONV1D: Name = ("conv1d", "ssm_conv1d");
const A_LOG: Name = ("A_log", "ssm_a");
const DT_BIAS: Name = ("dt_bias", "ssm_dt.bias");
const NORM: Name = ("norm", "ssm_norm");
const OUTPUT: Name = ("out_proj", "ssm_out");

impl Builder<'_> {
    pub(super) fn recurrent_mixer(&mut self, mixer: &RecurrentMixer, x: ValueId) -> LayerOutput {
        let parent = Parent::Block(self.names.recurrent);
        match mixer {
            RecurrentMixer::ShortConv { kernel, bias } => {
                self.short_conv(parent, *kernel, *bias, x)
            }
            RecurrentMixer::DeltaNet(layer) => self.delta_net(parent, layer, x),
            RecurrentMixer::Mamba(layer) => self.mamba(parent, layer, x),
        }
    }

    pub(super) fn convolve(
        &mut self,
        parent: Parent<'_>,
        name: Name,
        convolution: Convolution,
        x: ValueId,
    ) -> ValueId {
        let (Convolution { kernel, dilation, bias, silu }, channels) =
            (convolution, self.value(x).width);
        let module =
            self.module(parent, name, ModuleRole::Convolution, &[channels, 1, kernel], bias);
        self.recur(Recurrence::Convolution { channels, kernel, dilation, silu }, &[module], &[x])
    }

    /// Adds `out(C · conv(B · x))` (LFM2, arXiv 2511.23404).
    fn short_conv(
        &mut self,
        parent: Parent<'_>,
        kernel: usize,
        bias: bool,
        x: ValueId,
    ) -> LayerOutput {
        let h = self.spec.hidden_size;
        let input = self.linear_module(parent, ("in_proj", "shortconv.in_proj"), [3 * h, h], bias);
        let all = self.projections(&[input], x)[0];
        let parts = self.split(all, 1, &[h; 3]);
        let gated = self.gate(Gate::Identity, parts[0], parts[2]);
        let convolution = Convolution { kernel, dilation: 1, bias, silu: false };
        let mixed = self.convolve(parent, ("conv", "shortconv.conv"), convolution, gated);
        let y = self.gate(Gate::Identity, parts[1], mixed);
        LayerOutput::Linear(
            self.linear_module(parent, ("out_proj", "shortconv.out_proj"), [h, h], bias),
            y,
        )
    }

    /// Adds `out(gate(z) · norm(delta_rule(conv(qkv), a, b)))` (arXiv 2412.06464).
    fn delta_net(&mut self, parent: Parent<'_>, layer: &DeltaNet, x: ValueId) -> LayerOutput {
        let (h, heads, kind) = (self.spec.hidden_size, layer.value_heads, layer.recurrence());
        let inputs = [
            (("in_proj_qkv", "attn_qkv"), kind.input_widths()[0]),
            (("in_proj_z", "attn_gate"), kind.output_width()),
            (("in_proj_b", "ssm_beta"), heads),
            (("in_proj_a", "ssm_alpha"), heads),
        ];
        let modules = inputs.map(|(name, out)| self.linear_module(parent, name, [out, h], false));
        let outs = self.projections(&modules, x);
        let (qkv, z, b, a) = (outs[0], outs[1], outs[2], outs[3]);
        let convolution =
            Convolution { kernel: layer.kernel, dilation: 1, bias: false, silu: true };
        let qkv = self.convolve(parent, CONV1D, convolution, qkv);
        let parameters = [A_LOG, DT_BIAS].map(|name| self.vector(parent, name, heads));
        let y = self.recur(kind, &parameters, &[qkv, a, b]);
        let role = ModuleRole::Norm { unit_offset: false };
        let norm = self.module(parent, NORM, role, &[layer.value_dim], false);
        let y = self.norm(norm, y);
        let y = self.gate(if layer.sigmoid_gate { Gate::Sigmoid } else { Gate::Silu }, z, y);
        LayerOutput::Linear(self.linear_module(parent, OUTPUT, [h, kind.output_width()], false), y)
    }

    /// Adds `out(norm(silu(z) · state_space(conv(xBC), dt)))` (arXiv 2405.21060).
    fn mamba(&mut self, parent: Parent<'_>, layer: &Mamba, x: ValueId) -> LayerOutput {
        let (h, kind, bias) = (self.spec.hidden_size, layer.recurrence(), layer.projection_bias);
        let inner = kind.output_width();
        let widths = [inner, kind.input_widths()[0], layer.heads];
        let input =
            self.linear_module(parent, ("in_proj", "ssm_in"), [widths.iter().sum(), h], bias);
        let all = self.projections(&[input], x)[0];
        let parts = self.split(all, 1, &widths);
        let convolution =
            Convolution { kernel: layer.kernel, dilation: 1, bias: layer.conv_bias, silu: true };
        let xbc = self.convolve(parent, CONV1D, convolution, parts[1]);
        let parameters =
            [A_LOG, DT_BIAS, ("D", "ssm_d")].map(|name| self.vector(parent, name, layer.heads));
        let y = self.recur(kind, &parameters, &[xbc, parts[2]]);
        let y = self.gate(Gate::Silu, parts[0], y);
        let norm = self.norm_module(parent, NORM, inner);
        let y = self.group_norm(norm, layer.groups, y);
        LayerOutput::Linear(self.linear_module(parent, OUTPUT, [h, inner], bias), y)
    }
}
