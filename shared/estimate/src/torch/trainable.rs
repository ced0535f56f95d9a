//! Memory of adapters, gradients and optimizer states, and temporary memory of the optimizer step.

use fleetune_shared::recipe::{Lora, Method, OptimName, Quantization, Targets};

use super::{F32, HALF, TorchRun};
use crate::model_shape::{Linear, Slot, slots_of};

impl TorchRun<'_> {
    /// Returns the adapted layers.
    pub(super) fn adapted(&self) -> Vec<Linear> {
        let targets = match &self.recipe.method {
            Method::Lora(lora) => Some(&lora.target_modules),
            Method::Ia3(ia3) => ia3.target_modules.as_ref(),
            Method::Full | Method::Freeze(_) => return Vec::new(),
        };
        match targets {
            Some(Targets::Names(names)) => {
                let mut layers: Vec<_> = names.iter().flat_map(|it| self.shape.named(it)).collect();
                layers.dedup();
                layers
            }
            // Default of PEFT for IA³.
            None => ["k", "v", "down"].into_iter().flat_map(|it| self.shape.named(it)).collect(),
            // A regular expression refers to module names, which are unknown here. It counts as all
            // linear layers.
            Some(Targets::AllLinear | Targets::Regex(_)) => self.shape.all_linear(),
        }
    }

    /// Returns whether IA³ scales the input of a layer instead of its output.
    pub(super) fn scales_input(&self, slot: Slot) -> bool {
        match &self.recipe.method {
            Method::Ia3(ia3) => match &ia3.feedforward_modules {
                Some(Targets::Names(names)) => {
                    names.iter().any(|name| slots_of(name, &self.shape.model_type).contains(&slot))
                }
                _ => slot == Slot::Down,
            },
            _ => false,
        }
    }

    pub(super) fn lora(&self) -> Option<&Lora> {
        match &self.recipe.method {
            Method::Lora(lora) => Some(lora),
            _ => None,
        }
    }

    /// Returns the number of parameters of the adapter.
    fn adapter_parameters(&self) -> u128 {
        let blocks = match self.lora().and_then(|lora| lora.layers_to_transform.as_ref()) {
            Some(named) => named.len() as u128,
            None => u128::from(self.shape.num_hidden_layers),
        };
        let of = |linear: Linear| {
            let (out, inp) = (u128::from(linear.out), u128::from(linear.inp));
            let one = match self.lora() {
                Some(lora) => {
                    let magnitudes = if lora.use_dora { out } else { 0 };
                    lora.r as u128 * (out + inp) + magnitudes
                }
                None if self.scales_input(linear.slot) => inp,
                None => out,
            };
            u128::from(linear.copies()) * one
        };
        let all: u128 = self.adapted().into_iter().map(of).sum();
        blocks * all / u128::from(self.shape.num_hidden_layers)
    }

    /// Returns the number of parameters in embeddings and heads that PEFT copies to train them in
    /// full (`modules_to_save`). The copies have the dtype of the base.
    fn copied_parameters(&self) -> u128 {
        let names = match &self.recipe.method {
            Method::Lora(lora) => &lora.modules_to_save,
            Method::Ia3(ia3) => &ia3.modules_to_save,
            Method::Full | Method::Freeze(_) => return 0,
        };
        let table = ["embed_tokens", "lm_head", "wte", "embed_in", "embed_out", "word_embeddings"];
        let known = names.iter().filter(|name| table.contains(&name.as_str())).count();
        known.min(2) as u128 * u128::from(self.shape.table())
    }

    /// Returns the number of trainable parameters of the base.
    fn base_parameters(&self) -> u128 {
        match &self.recipe.method {
            Method::Full => u128::from(self.shape.parameters()),
            Method::Freeze(freeze) if freeze.patterns.is_empty() => {
                let blocks = u128::from(self.shape.num_hidden_layers);
                let learning = u128::from(freeze.layers.unsigned_abs()).min(blocks);
                learning * u128::from(self.shape.block_linears())
            }
            Method::Freeze(_) => u128::from(self.shape.parameters()),
            Method::Lora(_) | Method::Ia3(_) => 0,
        }
    }

    /// Returns the bytes per trainable parameter: f32 under autocast, or bf16 if weights loaded in
    /// bf16 are trained themselves.
    pub(super) fn trainable_element_bytes(&self) -> u128 {
        let is_bf16 = self.recipe.quantization == Quantization::Bfloat16;
        if is_bf16 && !self.recipe.method.makes_adapter() { HALF } else { F32 }
    }

    /// Returns the bytes of the adapter and of copied embeddings and heads.
    pub(super) fn adapter(&self) -> u128 {
        self.trainable_element_bytes() * self.adapter_parameters() + HALF * self.copied_parameters()
    }

    /// Returns the bytes of all gradients. Each has the dtype of its parameter.
    pub(super) fn gradients(&self) -> u128 {
        let own = self.adapter_parameters() + self.base_parameters();
        self.trainable_element_bytes() * own + HALF * self.copied_parameters()
    }

    /// Returns the bytes of the head's gradient, which is computed first.
    pub(super) fn head_gradient(&self) -> u128 {
        let head = match &self.recipe.method {
            Method::Full => self.trainable_element_bytes() * u128::from(self.shape.table()),
            _ => HALF * self.copied_parameters().min(u128::from(self.shape.table())),
        };
        head.min(self.gradients())
    }

    /// Returns the bytes of optimizer states. States of torch have the dtype of their parameter.
    /// States of bitsandbytes are f32, or one byte per parameter and one f32 per 256 parameters.
    /// Paged states are in host memory.
    pub(super) fn optimizer(&self) -> u128 {
        let (all, moment) = (self.trainable_parameters(), self.gradients());
        let byte = all + F32 * all / 256;
        let factored = self.factored().min(F32 * all);
        match self.recipe.optim.name {
            OptimName::AdamwTorch => 2 * moment,
            OptimName::AdamwAnyprecision => u128::from(self.recipe.optim.moment_bytes()) * all,
            OptimName::Adamw8bit => 2 * byte,
            OptimName::Lion32bit => F32 * all,
            OptimName::Lion8bit => byte,
            OptimName::PagedAdamw32bit | OptimName::PagedAdamw8bit => 0,
            OptimName::Sgd if self.recipe.optim.sgd_momentum > 0.0 => moment,
            OptimName::Sgd => 0,
            OptimName::Adafactor => factored,
        }
    }

    fn trainable_parameters(&self) -> u128 {
        self.adapter_parameters() + self.base_parameters() + self.copied_parameters()
    }

    /// Returns the bytes of Adafactor's rows and columns.
    fn factored(&self) -> u128 {
        let rank = self.lora().map_or(0, |lora| 2 * lora.r as u128);
        let sides = |linear: &Linear| {
            u128::from(linear.copies()) * (u128::from(linear.out + linear.inp) + rank)
        };
        let blocks: u128 = self.shape.linears().iter().map(sides).sum();
        let ends = 2 * u128::from(self.shape.vocab_size + self.shape.hidden_size);
        F32 * (blocks + ends)
    }

    /// Returns the bytes of temporary memory in the optimizer step. torch's AdamW processes all
    /// tensors at once (`foreach`) and allocates a tensor of square roots for each.
    pub(super) fn step_workspace(&self) -> u128 {
        if self.recipe.optim.name == OptimName::AdamwTorch { self.gradients() } else { 0 }
    }
}
