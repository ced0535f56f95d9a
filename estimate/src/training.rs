//! Memory of a training run in each of its phases.
//!
//! ```text
//!   load ─▶ forward ─▶ head ─▶ backward, from the top block down ─▶ step
//!                       │         │                                  │
//!                       │         │                     all gradients, no activations
//!                       │         activations of blocks below, gradients of blocks above
//!                       all kept activations, logits of one chunk
//! ```
//!
//! The phases do not overlap, so the peak of a run is that of its largest phase.

use std::ops::Range;

use fleetune_shared::peft::{AdapterLayout, ModuleKind};
use fleetune_shared::recipe::{Freeze, Method, Objective, OptimName, Quantization};
use fleetune_shared::{
    AdapterConfig, ByteSize, CHUNK_ELEMENTS, Device, Estimate, MemoryPlan, ModelSpec,
    NormPlacement, PAGED_ELEMENTS, Recipe, SLAB_ROWS, SavedActivations, TILE_ELEMENTS,
    logits_chunk_rows, sub_batch_tokens,
};

use super::{BF16, F32};
use crate::stored;

/// Bytes read from a file at a time.
const READ_BYTES: u64 = 1 << 20;
/// Bytes of tokenizer memory per vocabulary token.
pub(crate) const TOKENIZER: u64 = 512;

/// Training run to be estimated.
pub(super) struct Training<'a> {
    model: &'a ModelSpec,
    recipe: &'a Recipe,
    plan: &'a MemoryPlan,
    layout: Option<AdapterLayout>,
    config: Option<AdapterConfig>,
    /// Tokens processed at the same time: those of a micro-batch or of a sub-batch.
    tokens: u64,
    rows: u64,
    /// Micro-batches or sub-batches whose gradients are accumulated in a step.
    accumulated_batches: u64,
    /// Bytes per activation element.
    number: u64,
    device: Device,
}

impl<'a> Training<'a> {
    pub(super) fn new(
        model: &'a ModelSpec,
        recipe: &'a Recipe,
        plan: &'a MemoryPlan,
        device: Device,
    ) -> Self {
        let (answers, length) = (recipe.objective.completions_per_row(), recipe.data.max_length);
        let micro_batch = recipe.batching.micro_batch;
        let most = sub_batch_tokens(recipe, device).unwrap_or(usize::MAX);
        // Rows shorter than `max_length` can fill a sub-batch completely.
        let tokens = (micro_batch * answers * length).min(most.max(answers * length));
        let rows = tokens.div_ceil(length);
        // Every recipe that fits its model has a layout.
        let config = AdapterConfig::of(&recipe.method, model, &recipe.model);
        let layout = config.as_ref().and_then(|config| config.layout(model).ok());
        Self {
            model,
            recipe,
            plan,
            layout,
            config,
            tokens: tokens as u64,
            rows: rows as u64,
            accumulated_batches: (recipe.batching.accumulation
                * (micro_batch * answers).div_ceil(rows)) as u64,
            number: if recipe.quantization.computes_in_bf16() { BF16 } else { F32 },
            device,
        }
    }

    /// Returns the estimate at the moment of peak use.
    pub(super) fn peak(&self, runtime: ByteSize) -> Estimate {
        let always = Estimate {
            weights: ByteSize(stored::weights(self.model, self.recipe.quantization)),
            adapter: ByteSize(self.adapter()),
            optimizer: ByteSize(self.optimizer()),
            runtime,
            ..Estimate::default()
        };
        let moments = self.backward(always).chain([
            self.loading(always),
            self.head(always),
            self.step(always),
        ]);
        moments.max_by_key(Estimate::total).unwrap_or(always)
    }

    /// Returns the memory while the last tensors are loaded and rows are tokenised. The optimizer
    /// does not exist yet.
    fn loading(&self, always: Estimate) -> Estimate {
        let largest = F32 * stored::largest(self.model);
        let table = F32 * stored::table(self.model);
        // Weights stored in fewer bits are first read as f32, one tensor at a time. An untied head
        // is loaded last.
        let reading = match self.recipe.quantization {
            _ if self.device == Device::Cuda => 0,
            Quantization::Float32 => 0,
            Quantization::Bfloat16 if self.recipe.method == Method::Full => table + table / 2,
            how if how.computes_in_bf16() && !self.model.tie_word_embeddings => table,
            _ => largest,
        };
        Estimate {
            adapter: ByteSize(0),
            optimizer: ByteSize(0),
            workspace: ByteSize(reading + READ_BYTES + TOKENIZER * self.model.vocab_size as u64),
            ..always
        }
    }

    /// Returns the memory while the head computes the logits of one chunk. All kept activations
    /// exist.
    fn head(&self, always: Estimate) -> Estimate {
        let (h, v) = (self.model.hidden_size as u64, self.model.vocab_size as u64);
        // The last position of an example has no label. A reward model has no logits.
        let labelled = match self.recipe.objective {
            Objective::Reward(_) => 0,
            _ => self.tokens.saturating_sub(self.rows),
        };
        let rows = labelled.min(logits_chunk_rows(self.number == BF16) as u64);
        // Soft capping needs the capped logits beside their gradient. GEMMs in bf16 use a rounded
        // copy of the gradient.
        let capped = if self.model.final_logit_softcapping.is_some() { F32 } else { 0 };
        let rounded = if self.recipe.quantization.computes_in_bf16() { BF16 } else { 0 };
        // Input, normalised input, and the gradients of both.
        let around = h * (3 * F32 + self.number);
        let logits = rows * (v * (F32 + capped + rounded) + around);
        // In bf16 one transposed slab of a GEMM factor, in f32 the packed factors.
        let learning = match self.head_parameters() {
            0 => 0,
            // A GPU adds the product to the gradient.
            _ if self.device == Device::Cuda => 0,
            _ if self.number == BF16 => SLAB_ROWS as u64 * BF16 * rows,
            _ => SLAB_ROWS as u64 * F32 * h,
        };
        // Output of the last block and its gradient.
        let stream = 2 * self.boundary();
        Estimate {
            activations: ByteSize(
                self.saved_activations(self.lowest()..self.model.num_hidden_layers) + stream,
            ),
            logits: ByteSize(logits + learning),
            gradients: ByteSize(if self.accumulates() {
                self.gradients()
            } else {
                self.head_gradient()
            }),
            workspace: ByteSize(self.buffers()),
            ..always
        }
    }

    /// Returns the memory during each block's backward pass, with activations of the blocks below
    /// and gradients of the blocks above.
    fn backward(&self, always: Estimate) -> impl Iterator<Item = Estimate> {
        let blocks = self.model.num_hidden_layers;
        let learning = (blocks - self.lowest()) as u64;
        let of_block = (self.trained() - self.head_parameters()) * F32 / learning.max(1);
        (self.lowest()..blocks).map(move |index| {
            let here = match self.plan.for_block(index, blocks) {
                SavedActivations::Everything => 0,
                SavedActivations::AllButGates => self.gates(),
                SavedActivations::Input => self.saved() - self.boundary(),
            };
            let above = (blocks - index) as u64;
            let gradients = if self.recipe.optim.in_backward {
                self.head_gradient() + of_block
            } else if self.accumulates() {
                self.gradients()
            } else {
                self.gradients().min(self.head_gradient() + above * of_block)
            };
            Estimate {
                activations: ByteSize(self.saved_activations(self.lowest()..index + 1) + here),
                gradients: ByteSize(gradients),
                workspace: ByteSize(self.block_workspace() + self.buffers()),
                ..always
            }
        })
    }

    /// Returns the memory during the optimizer step: all gradients, and temporary memory for one
    /// tensor.
    fn step(&self, always: Estimate) -> Estimate {
        let full = matches!(self.recipe.method, Method::Full | Method::Freeze(_));
        let largest =
            if full { stored::table(self.model).max(stored::largest(self.model)) } else { 0 };
        let gradients =
            if self.recipe.optim.in_backward { F32 * largest } else { self.gradients() };
        let bf16 = self.recipe.quantization == Quantization::Bfloat16;
        // On the CPU, Adafactor converts whole bf16 tensors to f32 and computes column sums in f64, one
        // for every 64 rows.
        let (converted, sums) = match self.recipe.optim.name {
            _ if self.device == Device::Cuda => (0, 0),
            OptimName::Adafactor => (if bf16 { F32 * largest } else { 0 }, largest / 64 * 8),
            _ => (0, 0),
        };
        Estimate {
            gradients: ByteSize(gradients),
            workspace: ByteSize(converted + sums + self.buffers()),
            ..always
        }
    }

    /// Returns the lowest block that the backward pass reaches: the first with trainable parameters
    /// in or below it.
    fn lowest(&self) -> usize {
        let blocks = self.model.num_hidden_layers;
        match (&self.recipe.method, &self.layout) {
            (Method::Freeze(freeze), _) if freeze.patterns.is_empty() && freeze.layers > 0 => {
                blocks - freeze.layers.unsigned_abs().min(blocks as u64) as usize
            }
            (_, Some(layout)) if layout.copied == 0 => {
                let adapted = layout.modules.iter().map(|module| match module.kind {
                    ModuleKind::Embedding => 0,
                    ModuleKind::Linear => ModelSpec::block_of(&module.name).unwrap_or(0),
                    ModuleKind::Head => blocks,
                });
                adapted.min().unwrap_or(0)
            }
            _ => 0,
        }
    }

    /// Returns the bytes of the residual stream between two blocks.
    fn boundary(&self) -> u64 {
        self.tokens * self.model.hidden_size as u64 * F32
    }

    /// Returns the bytes of gate and up in one block.
    fn gates(&self) -> u64 {
        self.tokens * 2 * self.model.intermediate_size as u64 * self.number
    }

    /// Returns the bytes of activations in a block that keeps everything: its input, the residual
    /// stream between attention and MLP, q, k, v, attention's output, gate and up; a log-sum-exp
    /// per head and an rstd per norm; and the adapters' activations. A norm after attention or MLP
    /// also keeps its input.
    fn saved(&self) -> u64 {
        let model = self.model;
        let h = model.hidden_size as u64;
        let (q, kv) = (model.query_width() as u64, model.key_value_width() as u64);
        let heads = model.num_attention_heads as u64;
        let (normed, rstds) = match model.norm_placement {
            NormPlacement::Pre => (0, 2),
            NormPlacement::Sandwich | NormPlacement::Post => (2 * h, 4),
        };
        let head_norms = if model.qk_norm { heads + model.num_key_value_heads as u64 } else { 0 };
        let blocks = (model.num_hidden_layers - self.lowest()).max(1) as u64;
        let adapter_saved = self.layout.as_ref().map_or(0, |layout| layout.saved_per_token);
        let activations = 2 * q + 2 * kv + normed + adapter_saved.div_ceil(blocks);
        let exact = 2 * h + heads + rstds + head_norms;
        self.tokens * (activations * self.number + exact * F32) + self.gates()
    }

    /// Returns the bytes of activations that the given blocks keep.
    fn saved_activations(&self, blocks: Range<usize>) -> u64 {
        let all = self.model.num_hidden_layers;
        let (saved, gates) = (self.saved(), self.gates());
        let of = |index| match self.plan.for_block(index, all) {
            SavedActivations::Everything => saved,
            SavedActivations::AllButGates => saved - gates,
            SavedActivations::Input => self.boundary(),
        };
        blocks.map(of).sum()
    }

    /// Returns the peak of temporary memory in a block's backward pass in bytes, without the
    /// activations that the block kept.
    fn block_workspace(&self) -> u64 {
        let model = self.model;
        let (h, f) = (model.hidden_size as u64, model.intermediate_size as u64);
        let (q, kv) = (model.query_width() as u64, model.key_value_width() as u64);
        let number = self.number;
        // The incoming gradient and its copy for GEMMs. A norm after attention or MLP makes the
        // same copy.
        let copied = number == BF16 || model.norm_placement == NormPlacement::Sandwich;
        let down = h * F32 + if copied { h * number } else { 0 };
        // MLP: gradients of the activation function's output, gate and up. With dropout on the
        // adapter's inputs: the activation before and after dropout, its gradient, and the
        // adapter's gradient before and after dropout. `in_product` covers the computation of a
        // weight's gradient.
        let dropout = matches!(&self.recipe.method, Method::Lora(lora) if lora.dropout > 0.0);
        let in_mlp = down + if dropout { 5 * f } else { 3 * f } * number;
        let product = match self.recipe.method {
            Method::Full | Method::Freeze(_) => stored::largest(self.model) * F32,
            Method::Lora(_) | Method::Ia3(_) => 0,
        };
        let in_product = self.tokens * (down + f * number) + product;
        // Attention, after the MLP's buffers are freed: gradients of its output and of q, k and v,
        // both in parts and as a whole, and recomputed normalised q and k.
        let again = if model.qk_norm { q + kv } else { 0 };
        let in_attention = h * F32 + (3 * q + 4 * kv + again) * number;
        let gone = 2 * f * number + h * F32;
        let in_attention = self.tokens * in_attention.saturating_sub(gone);
        (self.tokens * in_mlp).max(in_attention).max(in_product)
    }

    /// Returns the bytes of buffers that exist during a whole pass: rotary angles per token, and
    /// memory to pack and dequantise weights.
    fn buffers(&self) -> u64 {
        let tables = if self.model.rope_local_base_freq.is_some() { 2 } else { 1 };
        let angles = self.tokens * self.model.head_dim as u64 * F32 * tables;
        let how = self.recipe.quantization;
        let largest = stored::largest(self.model);
        let panels = BF16 * CHUNK_ELEMENTS as u64;
        let tile = F32 * TILE_ELEMENTS as u64;
        let unpacks = stored::dequantizes(self.model, how);
        let space = match (self.device, how) {
            (Device::Cpu, Quantization::Bfloat16) => panels,
            (Device::Cpu, how) if how.computes_in_bf16() => panels + BF16 * largest,
            // A GPU dequantises a whole weight.
            (Device::Cuda, _) if unpacks => self.number * largest,
            _ if unpacks => tile,
            _ => 0,
        };
        angles + space
    }

    /// Returns the bytes of the adapter: its parameters; the part taken from the base weights,
    /// which is restored at the end; and for each DoRA magnitude the squared row norm in f64, the
    /// inverse norm and the factor.
    fn adapter(&self) -> u64 {
        let (Some(config), Some(layout)) = (&self.config, &self.layout) else { return 0 };
        let numbers = F32 * layout.parameters;
        let taken = if config.init_lora_weights.changes_base() { numbers } else { 0 };
        let rows: usize = layout.modules.iter().map(|module| module.out_features).sum();
        let lengths = if config.use_dora { 4 * F32 * rows as u64 } else { 0 };
        numbers + taken + lengths
    }

    fn adapter_parameters(&self) -> u64 {
        self.layout.as_ref().map_or(0, |layout| layout.parameters)
    }

    /// Returns the number of trainable parameters.
    fn trained(&self) -> u64 {
        match &self.recipe.method {
            Method::Full => self.model.parameters(),
            Method::Freeze(freeze) => unfrozen_parameters(self.model, freeze),
            Method::Lora(_) | Method::Ia3(_) => self.adapter_parameters(),
        }
    }

    /// Returns the number of trainable parameters whose gradient the head computes, including a
    /// tied embedding.
    fn head_parameters(&self) -> u64 {
        match &self.recipe.method {
            Method::Full => stored::table(self.model),
            Method::Freeze(freeze) if freeze.patterns.is_empty() => 0,
            Method::Freeze(_) => stored::table(self.model),
            Method::Lora(_) | Method::Ia3(_) => self
                .layout
                .as_ref()
                .map_or(0, |layout| layout.copied)
                .min(stored::table(self.model)),
        }
    }

    fn head_gradient(&self) -> u64 {
        F32 * self.head_parameters()
    }

    /// Returns whether gradients are accumulated over several micro-batches or sub-batches.
    fn accumulates(&self) -> bool {
        self.accumulated_batches > 1
    }

    /// Returns the bytes of all gradients.
    fn gradients(&self) -> u64 {
        F32 * self.trained()
    }

    /// Returns the bytes of optimizer states, as stored by the engine's `optim`.
    fn optimizer(&self) -> u64 {
        let (model, recipe, count) = (self.model, self.recipe, self.trained());
        // One code per parameter and one f32 per block of 256 parameters.
        let eight_bits = |moments: u64| moments * (count + count / 256 * F32);
        // Paged states are loaded in parts, which exist both as bytes and as floats.
        let visiting = |bytes: u64| bytes.min(2 * PAGED_ELEMENTS * (bytes / count.max(1) + 1));
        match recipe.optim.name {
            _ if self.device == Device::Cuda && recipe.optim.is_paged() => 0,
            OptimName::AdamwTorch => 2 * F32 * count,
            OptimName::AdamwAnyprecision => recipe.optim.moment_bytes() * count,
            OptimName::PagedAdamw32bit => visiting(2 * F32 * count),
            OptimName::Adamw8bit => eight_bits(2),
            OptimName::PagedAdamw8bit => visiting(eight_bits(2)),
            OptimName::Lion32bit => F32 * count,
            OptimName::Lion8bit => eight_bits(1),
            OptimName::Sgd if recipe.optim.sgd_momentum > 0.0 => F32 * count,
            OptimName::Sgd => 0,
            OptimName::Adafactor => {
                // One value per row and per column of each matrix: a base weight, or the two
                // matrices of an adapter.
                let r = match &recipe.method {
                    Method::Lora(lora) => 2 * lora.r,
                    _ => 0,
                };
                let block: usize = model.linears().iter().map(|(_, out, inp)| out + inp + r).sum();
                let ends = 2 * (model.vocab_size + model.hidden_size);
                ((model.num_hidden_layers * block + ends) as u64 * F32).min(F32 * count)
            }
        }
    }
}

/// Returns the number of trainable parameters of a partly frozen model. If name patterns select
/// them, all parameters are counted as an upper bound.
fn unfrozen_parameters(model: &ModelSpec, freeze: &Freeze) -> u64 {
    if !freeze.patterns.is_empty() {
        return model.parameters();
    }
    let tables =
        if model.tie_word_embeddings { 1 } else { 2 } * model.vocab_size * model.hidden_size;
    let blocks = model.parameters() - (tables + model.hidden_size) as u64;
    let layers = model.num_hidden_layers as u64;
    blocks / layers * freeze.layers.unsigned_abs().min(layers)
}
