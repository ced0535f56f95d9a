//! Memory of the training of one model in each of its phases.
//!
//! ```text
//!   load ─▶ forward ─▶ head ─▶ backward, from the top block down ─▶ step
//!                       │         │                                  │
//!                       │         │                     all gradients, no activations
//!                       │         activations of blocks below, gradients of blocks above
//!                       all kept activations, logits of one chunk
//! ```
//!
//! The phases do not overlap, so the peak of a run is that of its largest phase. With images, a tower
//! runs before the forward pass, and if it trains also after the backward pass.

mod batch;
mod blocks;
mod trainable;

use std::borrow::Cow;

use fleetune_shared::model_spec::graph::ValueId;
use fleetune_shared::model_spec::{ModuleRole, ModuleSpec};
use fleetune_shared::recipe::{Algorithm, Method, OptimName, Quantization};
use fleetune_shared::{
    ByteSize, CHUNK_ELEMENTS, Device, Estimate, MemoryPlan, Recipe, SLAB_ROWS, TILE_ELEMENTS,
    logits_chunk_rows, runtime_bytes,
};

pub(crate) use self::batch::Batch;
use self::blocks::{BlockUsage, Blocks};
use self::trainable::{Trainable, trains_in_base};
use crate::base_size::{self, Base, Streamed};
use crate::tower::Tower;
use crate::walk::{Pass, Usage, forward_peak};
use crate::{BF16, F32, HostMemory, TOKENIZER};

/// Bytes read from a file at a time.
const READ_BYTES: u64 = 1 << 20;
/// Bytes of kept activations for each byte that is allowed for the small gaps between them.
const KEPT_PER_GAP: u64 = 64;
/// Copies of the trained tensors that a trainer with workers holds in host memory: one that it sends, one that
/// arrives, and the sum.
const EXCHANGED_COPIES: u64 = 3;
/// Multiple to which the rows of a factor in INT8 are filled up.
const INT8_GROUP: u64 = 64;

/// Training of one model. It holds all that does not depend on the plan.
pub(crate) struct Training<'a> {
    base: &'a Base<'a>,
    recipe: Cow<'a, Recipe>,
    trainable: Trainable,
    /// Its tokens are those processed at the same time: of a micro-batch or of a sub-batch.
    blocks: Blocks<'a>,
    /// Most tokens of a pass with several rows; `None` if micro-batches pass whole.
    pub(crate) sub_batch_tokens: Option<usize>,
    /// `None` without images.
    pub(crate) tower: Option<Tower>,
    /// Those of the tokens that can belong to different images.
    pictured: u64,
    /// Positions of these tokens that the head computes.
    labelled: u64,
    /// Whether the head gives a value for each of them instead of logits.
    has_values: bool,
    /// Whether gradients are accumulated over several micro-batches or sub-batches.
    accumulates: bool,
    /// The parts that exist in all phases.
    pub(crate) always: Estimate,
    /// Bytes of buffers that exist during a whole pass.
    buffers: u64,
    /// See [`gaps_in_block`].
    gaps_in_block: u64,
}

impl<'a> Training<'a> {
    pub(crate) fn new(
        base: &'a Base<'a>,
        recipe: Cow<'a, Recipe>,
        device: Device,
        sub_batch_tokens: Option<usize>,
    ) -> Self {
        let batch = Batch::largest(base.model, &recipe, sub_batch_tokens);
        let (mut trainable, tunings) = Trainable::of(base, &recipe);
        let tower = Tower::of_run(base.model, &recipe, device);
        if let Some(tower) = &tower {
            trainable = trainable.with(&tower.lora);
        }
        let lora = if let Method::Lora(lora) = &recipe.method { Some(lora) } else { None };
        let number = if recipe.quantization.computes_in_bf16() { BF16 } else { F32 };
        let pass = Pass {
            sequences: batch.sequences as u64,
            shares_prefixes: base.model.shares_prefixes(),
            tunings,
            offloads: recipe.offloads(device),
            has_dropout: lora.is_some_and(|lora| lora.dropout > 0.0),
            has_magnitudes: lora.is_some_and(|lora| lora.use_dora),
            ..Pass::frozen(&base.graph, device, number, batch.tokens as u64)
        };
        let trains = |module: &ModuleSpec| trains_in_base(base.model, &recipe.method, module);
        let text = Estimate {
            weights: ByteSize(
                base.weights(recipe.quantization, trains)
                    - offloaded_embedding(base, &recipe, &pass)
                    - Streamed::in_run(base, &recipe).saved,
            ),
            adapter: ByteSize(trainable.adapter_bytes),
            optimizer: ByteSize(trainable.optimizer_bytes(base, &recipe, device)),
            runtime: runtime_bytes(device),
            ..Estimate::default()
        };
        let always = tower.as_ref().map_or(text, |tower| tower.beside(text));
        let exchanges = device == Device::Cpu && recipe.trains_with_workers();
        let exchanged = if exchanges { EXCHANGED_COPIES * F32 * trainable.all } else { 0 };
        Self {
            base,
            trainable,
            labelled: batch.labelled as u64,
            has_values: false,
            // The trial pass of a task that generates answers always has all gradients beside it.
            accumulates: recipe.batching.accumulation > 1
                || batch.is_part
                || recipe.samples_answers()
                || recipe.trains_with_workers(),
            always,
            buffers: pass.angles() + dequantizing(base, recipe.quantization, &pass) + exchanged,
            gaps_in_block: gaps_in_block(base, &pass),
            blocks: Blocks::new(pass, tower.as_ref().is_some_and(Tower::trains)),
            sub_batch_tokens,
            tower,
            pictured: batch.pictured as u64,
            recipe,
        }
    }

    /// Returns the training of a model that has a scalar head instead of logits.
    pub(crate) fn without_logits(self) -> Self {
        Self { has_values: true, ..self }
    }

    /// Returns the training with INT8 products.
    pub(crate) fn with_int8(self) -> Self {
        let pass = &self.blocks.pass;
        let floats = dequantizing(self.base, self.recipe.quantization, pass);
        let integers = int8_product(self.base, pass.device, pass.tokens);
        // A GPU frees a dequantised weight after its product, while the CPU may keep its panels.
        let added =
            if pass.device == Device::Cuda { integers.saturating_sub(floats) } else { integers };
        Self { buffers: self.buffers + added, ..self }
    }

    pub(crate) fn device(&self) -> Device {
        self.blocks.pass.device
    }

    /// Returns the computed tokens of the largest pass.
    pub(crate) fn pass_tokens(&self) -> usize {
        self.blocks.pass.tokens as usize
    }

    /// Returns the number of trained parameters.
    pub(crate) fn parameters(&self) -> u64 {
        self.trainable.all
    }

    /// Returns the multiply-adds for each token in the forward pass of the blocks.
    pub(crate) fn work(&self) -> u64 {
        let pass = &self.blocks.pass;
        (0..pass.graph.blocks.len()).map(|block| pass.work(block)).sum()
    }

    /// Returns those that the backward pass repeats under `plan`.
    pub(crate) fn repeated_work(&self, plan: &MemoryPlan) -> u64 {
        let Blocks { pass, lowest, .. } = &self.blocks;
        let blocks = pass.graph.blocks.len();
        (*lowest..blocks).map(|it| pass.repeated_work(it, plan.for_block(it, blocks))).sum()
    }

    /// Returns the page-locked memory on a GPU's machine, if all blocks are computed again.
    pub(crate) fn host(&self) -> HostMemory {
        let Blocks { pass, lowest, .. } = &self.blocks;
        let inputs = (*lowest..pass.graph.blocks.len()).filter_map(|block| pass.offloaded(block));
        let is_paged = self.recipe.optim.is_paged();
        let states = if is_paged { self.trainable.state_bytes(self.base, &self.recipe) } else { 0 };
        let layers = Streamed::in_run(self.base, &self.recipe).bytes;
        // DoRA reads every weight on the CPU.
        let reads_all = layers > 0 && pass.has_magnitudes;
        let read =
            if reads_all { self.base.weights(self.recipe.quantization, |_| false) } else { 0 };
        HostMemory {
            layers: ByteSize(layers),
            loading: ByteSize(read.saturating_sub(layers)),
            activations: ByteSize(inputs.map(|id| pass.bytes(id)).sum()),
            embedding: ByteSize(offloaded_embedding(self.base, &self.recipe, pass)),
            optimizer: ByteSize(states),
        }
    }

    /// Returns the memory of a forward pass that keeps nothing, over full rows that share no prompt.
    pub(crate) fn scoring(&self) -> Estimate {
        let batch = Batch::of_rows(&self.recipe, 1, self.sub_batch_tokens);
        let (tokens, sequences) = (batch.tokens as u64, batch.sequences as u64);
        let pass = Pass { tokens, sequences, shares_prefixes: false, ..self.blocks.pass.clone() };
        let buffers = pass.angles() + dequantizing(self.base, self.recipe.quantization, &pass);
        let images = self.tower.as_ref().map_or(0, |tower| tower.inference(batch.pictured as u64));
        Estimate {
            activations: ByteSize(forward_peak(&pass) + images),
            workspace: ByteSize(buffers),
            ..self.always
        }
    }

    /// Returns the memory at the peak of an optimizer step, with the activations that `plan` keeps.
    pub(crate) fn peak_of_step(&self, plan: &MemoryPlan) -> Estimate {
        let blocks = self.blocks.under(plan);
        let earlier = if self.accumulates { self.trainable.all } else { 0 };
        let forward = blocks.iter().map(|block| self.in_block(block.forward, earlier));
        // The tower keeps as little as the block that keeps least.
        let kept = || plan.for_block(0, blocks.len());
        let images = self.tower.as_ref().map(|tower| tower.in_step(self.pictured, kept()));
        let held = images.unwrap_or_default();
        let beside = |bytes: u64| {
            move |it: Estimate| Estimate { activations: ByteSize(it.activations.0 + bytes), ..it }
        };
        let later = self.backward(&blocks).chain([self.head(&blocks)]);
        // The embeddings, or their gradient, wait for the tower.
        let stream = self.blocks.pass.bytes(ValueId::INPUT);
        let in_tower = |bytes: u64, graded: u64| {
            self.in_block(Usage { activations: stream + bytes, workspace: 0 }, graded)
        };
        let of_tower = images.into_iter().flat_map(|it| {
            [in_tower(it.forward, earlier), in_tower(it.backward, self.trainable.all)]
        });
        let moments = of_tower
            .chain(forward.map(beside(held.beside_forward)))
            .chain(later.map(beside(held.beside_backward)))
            .chain([self.step()]);
        moments.max_by_key(Estimate::total).unwrap_or(self.always)
    }

    /// Returns the memory while the last tensors are loaded and rows are tokenised. The optimizer
    /// does not exist yet.
    pub(crate) fn loading(&self) -> Estimate {
        let model = self.base.model;
        let largest = F32 * self.base.converted(ModuleSpec::quantizes);
        let table = F32 * base_size::table(model);
        // Weights stored in fewer bits are first read as f32, one tensor at a time. An untied head
        // is loaded last.
        let reading = match self.recipe.quantization {
            _ if self.blocks.pass.device == Device::Cuda => 0,
            Quantization::Float32 => 0,
            Quantization::Bfloat16 if self.recipe.method == Method::Full => table + table / 2,
            how if how.computes_in_bf16() && !model.tie_word_embeddings => table.max(largest),
            _ => largest,
        };
        Estimate {
            adapter: ByteSize(0),
            optimizer: ByteSize(0),
            workspace: ByteSize(reading + READ_BYTES + TOKENIZER * model.vocab_size as u64),
            ..self.always
        }
    }

    /// Returns the memory while the head computes the logits of one chunk. All kept activations exist.
    fn head(&self, blocks: &[BlockUsage]) -> Estimate {
        let kept = blocks.last().map_or(0, |block| block.after);
        let (model, pass) = (self.base.model, &self.blocks.pass);
        let (h, chunk) = (model.hidden_size as u64, logits_chunk_rows(pass.number == BF16) as u64);
        let (rows, v) = match self.has_values {
            true => (self.labelled, 1),
            false => (self.labelled.min(chunk), model.head_rows() as u64),
        };
        // Soft capping needs the capped logits beside their gradient. GEMMs in bf16 use a rounded
        // copy of the gradient.
        let capped = if model.final_logit_softcapping.is_some() { F32 } else { 0 };
        let rounded = if pass.number == BF16 { BF16 } else { 0 };
        // The gradient of an entropy bonus is computed in a copy of the logits.
        let bonus = if has_entropy_bonus(&self.recipe) { F32 } else { 0 };
        // Input, normalised input, and the gradients of both.
        let around = h * (3 * F32 + pass.number);
        let logits = rows * (v * (F32 + capped + rounded + bonus) + around);
        // In bf16 one transposed slab of a GEMM factor, in f32 the packed factors.
        let learning = match self.trainable.head {
            0 => 0,
            // A GPU adds the product to the gradient.
            _ if pass.device == Device::Cuda => 0,
            _ if pass.number == BF16 => SLAB_ROWS as u64 * BF16 * rows,
            _ => SLAB_ROWS as u64 * F32 * h,
        };
        let graded = if self.accumulates { self.trainable.all } else { self.trainable.head };
        Estimate {
            // The output of the last block has its gradient beside it.
            activations: ByteSize(kept + pass.bytes(pass.graph.output())),
            logits: ByteSize(logits + learning),
            gradients: ByteSize(F32 * graded),
            workspace: ByteSize(self.buffers + self.gaps(blocks, kept)),
            ..self.always
        }
    }

    /// Returns the bytes of a GPU that the forward pass leaves free between `kept` bytes of activations, and
    /// that logits are too large for. Recurrent layers free tensors of many sizes, so that the
    /// next block does not fill all gaps.
    fn gaps(&self, blocks: &[BlockUsage], kept: u64) -> u64 {
        let pass = &self.blocks.pass;
        if pass.device == Device::Cpu || self.base.graph.states.is_empty() {
            return 0;
        }
        let freed = blocks.iter().map(|block| block.forward.total() - block.after);
        freed.max().unwrap_or(0) + kept / KEPT_PER_GAP
    }

    /// Returns the memory during each block's backward pass, with activations of the blocks below
    /// and gradients of the blocks above.
    fn backward(&self, blocks: &[BlockUsage]) -> impl Iterator<Item = Estimate> {
        let Trainable { all, head, .. } = self.trainable;
        let evenly = (all - head).div_ceil((blocks.len() - self.blocks.lowest).max(1) as u64);
        let mut above = head;
        blocks.iter().enumerate().rev().filter_map(move |(index, block)| {
            let own = self.trainable.blocks.as_ref().map_or(evenly, |counts| counts[index]);
            above = all.min(above + own);
            let graded = match self.recipe.optim.in_backward {
                true => head + own,
                false if self.accumulates => all,
                false => above,
            };
            Some(self.in_block(block.backward?, graded))
        })
    }

    /// Returns the memory at a moment in a block, at which `graded` parameters have a gradient.
    fn in_block(&self, usage: Usage, graded: u64) -> Estimate {
        Estimate {
            activations: ByteSize(usage.activations),
            gradients: ByteSize(F32 * graded),
            workspace: ByteSize(usage.workspace + self.gaps_in_block + self.buffers),
            ..self.always
        }
    }

    /// Returns the memory during the optimizer step: all gradients, and temporary memory for one
    /// tensor.
    fn step(&self) -> Estimate {
        let (model, recipe) = (self.base.model, &*self.recipe);
        let largest = self.base.largest(|module| trains_in_base(model, &recipe.method, module));
        let graded = if recipe.optim.in_backward { largest } else { self.trainable.all };
        let bf16 = recipe.quantization == Quantization::Bfloat16;
        // On the CPU, Adafactor converts whole bf16 tensors to f32 and computes column sums in f64, one
        // for every 64 rows.
        let (converted, sums) = match recipe.optim.name {
            _ if self.blocks.pass.device == Device::Cuda => (0, 0),
            OptimName::Adafactor => (if bf16 { F32 * largest } else { 0 }, largest / 64 * 8),
            _ => (0, 0),
        };
        // Just before, the embedding's gradient is computed from that of the stream and a copy of it.
        let stream = if largest > 0 { 2 * self.blocks.pass.bytes(ValueId::INPUT) } else { 0 };
        Estimate {
            gradients: ByteSize(F32 * graded),
            workspace: ByteSize(stream.max(converted + sums) + self.buffers),
            ..self.always
        }
    }
}

/// Returns the bytes that are free at the peak of a block, but in pieces that its tensors do not fit into.
fn gaps_in_block(base: &Base<'_>, pass: &Pass<'_>) -> u64 {
    if !pass.offloads {
        // The rounded copy of the stream's gradient leaves a gap.
        return if pass.number == BF16 { pass.bytes(pass.graph.output()) / 2 } else { 0 };
    }
    // Every block reaches the peak, each with another layout. The shares cover what dry runs have needed.
    let widest = pass.widest();
    if base.graph.states.is_empty() { widest + widest / 4 } else { 2 * widest }
}

/// Returns the bytes of the embedding if it is in host memory, or else 0.
fn offloaded_embedding(base: &Base<'_>, recipe: &Recipe, pass: &Pass<'_>) -> u64 {
    let is_offloaded = recipe.offloads_embedding(base.model, pass.device);
    if is_offloaded { pass.number * base_size::table(base.model) } else { 0 }
}

fn has_entropy_bonus(recipe: &Recipe) -> bool {
    matches!(recipe.objective.online().map(|online| &online.algorithm), Some(Algorithm::Grpo(grpo))
        if grpo.entropy_coef != 0.0 || grpo.adaptive_entropy.is_some())
}

/// Returns the bytes in which the weights of linear layers are packed and dequantised. Those of experts
/// belong to their operations.
fn dequantizing(base: &Base<'_>, how: Quantization, pass: &Pass<'_>) -> u64 {
    let largest = base.largest_linear();
    let panels = BF16 * CHUNK_ELEMENTS as u64;
    let unpacks = base_size::dequantizes(base.model, how);
    match (pass.device, how) {
        (Device::Cpu, Quantization::Bfloat16) => panels,
        (Device::Cpu, how) if how.computes_in_bf16() => panels + BF16 * largest,
        // A GPU dequantises a whole weight, unless its product reads 4 bits. That depends on the machine.
        (Device::Cuda, _) if unpacks => pass.number * largest,
        _ if unpacks => F32 * TILE_ELEMENTS as u64,
        _ => 0,
    }
}

/// Returns the most temporary bytes of one INT8 product over `tokens` rows, forward or backward.
fn int8_product(base: &Base<'_>, device: Device, tokens: u64) -> u64 {
    let of_product = |depth: u64, columns: u64| {
        // A code for each element of both factors, and a scale for each row.
        let factors = (tokens + columns) * (depth.next_multiple_of(INT8_GROUP) + F32);
        // The CPU has the result in f32 before it writes the output.
        factors + if device == Device::Cpu { F32 * tokens * columns } else { 0 }
    };
    let linears = base.modules().filter(|it| it.role == ModuleRole::Linear);
    let sizes = linears.map(|it| (it.shape[0] as u64, it.shape[1] as u64));
    sizes.map(|(out, of)| of_product(of, out).max(of_product(out, of))).max().unwrap_or(0)
}
