//! Activations of one block that autograd keeps for the backward pass.

use fleetune_shared::recipe::{Method, Quantization};

use super::{Attention, F32, TorchRun};
use crate::model_shape::Linear;

impl TorchRun<'_> {
    /// Returns the bytes that one block keeps without activation checkpointing.
    pub(super) fn saved(&self) -> u128 {
        let per_token = self.norms() + self.attention() + self.mlp() + self.adapter_activations();
        self.tokens * per_token + self.scores()
    }

    /// Returns the bytes per token kept by norms. transformers' RMSNorm keeps its input as f32. A
    /// LayerNorm keeps it in its own dtype. An RMSNorm with a trainable weight also keeps the
    /// normalised input.
    fn norms(&self) -> u128 {
        let h = u128::from(self.shape.hidden_size);
        let number = self.element_bytes();
        let input = if self.shape.layer_norm { number } else { F32 };
        let is_trainable =
            if self.base_is_trainable() && !self.shape.layer_norm { number } else { 0 };
        let heads = match self.shape.qk_norm {
            true => F32 * u128::from(self.shape.query_width() + self.shape.key_value_width()),
            false => 0,
        };
        u128::from(self.shape.norms) * h * (input + is_trainable) + heads
    }

    /// Returns the bytes per token kept by attention: rotated q and k, v, the output, and a
    /// log-sum-exp per head.
    fn attention(&self) -> u128 {
        let (q, kv) =
            (u128::from(self.shape.query_width()), u128::from(self.shape.key_value_width()));
        let keys = match self.setting.attention {
            // Heads of keys and values are repeated, one for each query head.
            Attention::Eager | Attention::Sdpa => q,
            Attention::Flash => kv,
        };
        let lse = F32 * u128::from(self.shape.num_attention_heads);
        let inputs = if self.base_is_trainable() { u128::from(self.shape.hidden_size) } else { 0 };
        self.element_bytes() * (q + 2 * keys + q + inputs) + lse
    }

    /// Returns the bytes of scores. Eager attention keeps them twice: the f32 result of the softmax
    /// and its copy for the GEMM.
    fn scores(&self) -> u128 {
        if self.setting.attention != Attention::Eager {
            return 0;
        }
        let length = self.recipe.data.max_length as u128;
        let heads = u128::from(self.shape.num_attention_heads);
        self.rows * heads * length * length * (F32 + self.element_bytes())
    }

    /// Returns the bytes per token kept by the MLP: gate, its activation and up; without a gate,
    /// the input of the activation function. Inputs of linear layers are kept only if the base is
    /// trained.
    fn mlp(&self) -> u128 {
        let f = u128::from(self.shape.intermediate_size) * u128::from(self.shape.experts_used);
        let h = u128::from(self.shape.hidden_size);
        let wide = if self.shape.gated { 3 } else { 1 };
        let inputs = if self.base_is_trainable() { h + f } else { 0 };
        self.element_bytes() * (wide * f + inputs)
    }

    /// Returns the bytes per token kept by the adapters and quantised layers of an average block.
    fn adapter_activations(&self) -> u128 {
        let in_all_blocks = |layers: Vec<Linear>, each: fn(&Self, &Linear) -> u128| -> u128 {
            layers.iter().map(|layer| u128::from(layer.blocks) * each(self, layer)).sum()
        };
        let adapters = match &self.recipe.method {
            Method::Lora(_) => in_all_blocks(self.adapted(), Self::lora_activations),
            Method::Ia3(_) => in_all_blocks(self.adapted(), Self::ia3_activations),
            Method::Full | Method::Freeze(_) => 0,
        };
        let quantized = if self.is_quantized() { self.quantized_activations() } else { 0 };
        adapters / u128::from(self.shape.num_hidden_layers) + quantized
    }

    /// Returns the bytes per token kept by a LoRA pair: the input of A for its gradient, converted
    /// to f32 (PEFT's `autocast_adapter_dtype`), and with dropout a mask of one byte per element. DoRA also keeps the outputs of
    /// the base and of the adapter.
    fn lora_activations(&self, linear: &Linear) -> u128 {
        let Some(lora) = self.lora() else { return 0 };
        let (inp, out) = (u128::from(linear.inp), u128::from(linear.out));
        let times = if linear.count > 1 { u128::from(self.shape.experts_used) } else { 1 };
        let mask = if lora.dropout > 0.0 { inp } else { 0 };
        let dora = if lora.use_dora { out * (self.element_bytes() + F32) } else { 0 };
        times * (F32 * inp + mask + dora)
    }

    /// Returns the bytes per token kept by IA³: an f32 copy of a scaled input, or the output before
    /// scaling.
    fn ia3_activations(&self, linear: &Linear) -> u128 {
        if self.scales_input(linear.slot) {
            F32 * u128::from(linear.inp)
        } else {
            self.element_bytes() * u128::from(linear.out)
        }
    }

    /// Returns the bytes per token of inputs kept by quantised layers: 8-bit GEMMs keep theirs with
    /// one byte per element.
    fn quantized_activations(&self) -> u128 {
        let (h, f) = (u128::from(self.shape.hidden_size), u128::from(self.shape.intermediate_size));
        let read_by_mlp = if self.shape.norms > 1 { h } else { 0 };
        let inputs = h + read_by_mlp + f * u128::from(self.shape.experts_used);
        match self.recipe.quantization {
            Quantization::EightBit { .. } => inputs,
            _ => 0,
        }
    }

    /// Returns whether weights of the base are trainable.
    fn base_is_trainable(&self) -> bool {
        !self.recipe.method.makes_adapter()
    }
}
