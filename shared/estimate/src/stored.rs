//! Estimator of the releases, frozen. Their logs hold no outcome of an out-of-memory retry, so a
//! replay must compute the numbers that they computed.
//!
//! This copy shares no formula or constant with `crate::training`, which explains them. Never
//! change its results: `coordinator/scheduler/tests/scheduler/upgrade.rs` compares them with those of the releases.

pub mod evaluation;

use fleetune_shared::model_spec::ModuleRole;
use fleetune_shared::peft::{AdapterLayout, ModuleKind};
use fleetune_shared::recipe::{CheckpointingLevel, Method, Objective, OptimName, Quantization};
use fleetune_shared::stored::Release;
use fleetune_shared::{
    AdapterConfig, ByteSize, Device, Estimate, ModelSpec, NormPlacement, Recipe, StoredWeights,
};

const F32: u64 = 4;
const BF16: u64 = 2;

/// Returns the linear layers of the first block as `(name, out_features, in_features)`.
fn linears(model: &ModelSpec) -> Vec<(&'static str, usize, usize)> {
    let modules = model.modules().into_iter();
    let linears = modules.filter(|it| it.block == Some(0) && it.role == ModuleRole::Linear);
    linears.map(|it| (it.leaf, it.shape[0], it.shape[1])).collect()
}

/// Returns the estimate that `release` had for a training run.
#[must_use]
pub fn released_estimate(
    release: Release,
    model: &ModelSpec,
    recipe: &Recipe,
    device: Device,
) -> Estimate {
    let run = Run::new(release, model, recipe, device);
    let always = Estimate {
        weights: ByteSize(run.weights()),
        adapter: ByteSize(run.adapter()),
        optimizer: ByteSize(run.optimizer()),
        runtime: ByteSize(if run.on_gpu { 640 << 20 } else { 12 << 20 }),
        ..Estimate::default()
    };
    let backward = (run.lowest()..run.blocks).map(|index| run.backward(index, always));
    let phases = backward.chain([run.loading(always), run.head(always), run.step(always)]);
    phases.max_by_key(Estimate::total).unwrap_or(always)
}

struct Run<'a> {
    model: &'a ModelSpec,
    recipe: &'a Recipe,
    adapter: Option<(AdapterConfig, AdapterLayout)>,
    on_gpu: bool,
    /// A GPU under release 7ebb097: activations in f32, and no kernels of its own.
    on_first_gpu: bool,
    blocks: u64,
    hidden: u64,
    /// Elements of the embedding table, and of a block's largest weight.
    table: u64,
    largest: u64,
    tokens: u64,
    rows: u64,
    accumulates: bool,
    /// Bytes of an activation, and of its rounded copy for a product.
    number: u64,
    rounding: u64,
}

impl<'a> Run<'a> {
    fn new(release: Release, model: &'a ModelSpec, recipe: &'a Recipe, device: Device) -> Self {
        let on_gpu = device == Device::Cuda;
        let on_first_gpu = on_gpu && release == Release::First;
        let (answers, length) = (recipe.objective.completions_per_row(), recipe.data.max_length);
        let sequences = recipe.batching.micro_batch * answers;
        let is_whole = on_gpu || recipe.objective.couples_rows() || recipe.optim.in_backward;
        let most = if is_whole { usize::MAX } else { 1024.max(answers * length) };
        let tokens = (sequences * length).min(most);
        let rows = tokens.div_ceil(length);
        let config = AdapterConfig::of(&recipe.method, model, &recipe.model);
        let layout = config.as_ref().and_then(|config| config.layout(model).ok());
        let bf16 = computes_in_bf16(recipe.quantization);
        let linears = linears(model);
        Self {
            model,
            recipe,
            adapter: config.zip(layout),
            on_gpu,
            on_first_gpu,
            blocks: model.num_hidden_layers as u64,
            hidden: model.hidden_size as u64,
            table: (model.vocab_size * model.hidden_size) as u64,
            largest: linears.iter().map(|(_, out, inp)| (out * inp) as u64).max().unwrap_or(0),
            tokens: tokens as u64,
            rows: rows as u64,
            accumulates: recipe.batching.accumulation * sequences.div_ceil(rows) > 1,
            number: if bf16 && !on_first_gpu { BF16 } else { F32 },
            rounding: if bf16 && on_first_gpu { BF16 } else { 0 },
        }
    }

    fn loading(&self, always: Estimate) -> Estimate {
        let reading = match self.recipe.quantization {
            _ if self.on_gpu => 0,
            Quantization::Float32 => 0,
            Quantization::Bfloat16 if self.recipe.method == Method::Full => 6 * self.table,
            how if computes_in_bf16(how) && !self.model.tie_word_embeddings => F32 * self.table,
            _ => F32 * self.largest,
        };
        let workspace = ByteSize(reading + (1 << 20) + 512 * self.model.vocab_size as u64);
        Estimate { adapter: ByteSize(0), optimizer: ByteSize(0), workspace, ..always }
    }

    fn head(&self, always: Estimate) -> Estimate {
        let labelled = match self.recipe.objective {
            Objective::Reward(_) => 0,
            _ => self.tokens.saturating_sub(self.rows),
        };
        let rows = labelled.min(if self.number == BF16 { 256 } else { 128 });
        let capped = if self.model.final_logit_softcapping.is_some() { F32 } else { 0 };
        let rounded = if computes_in_bf16(self.recipe.quantization) { BF16 } else { 0 };
        let around = self.hidden * (3 * F32 + self.number + self.rounding);
        let logits = rows * (self.model.vocab_size as u64 * (F32 + capped + rounded) + around);
        let slab = match self.head_parameters() {
            0 => 0,
            _ if self.on_gpu && !self.on_first_gpu => 0,
            _ if self.number == BF16 => 4096 * BF16 * rows,
            _ => 4096 * F32 * self.hidden,
        };
        let kept = (self.blocks - self.lowest()) * self.kept();
        let trained = if self.accumulates { self.trained() } else { self.head_parameters() };
        Estimate {
            activations: ByteSize(kept + 2 * self.boundary()),
            logits: ByteSize(logits + slab),
            gradients: ByteSize(F32 * trained),
            workspace: ByteSize(self.buffers()),
            ..always
        }
    }

    fn backward(&self, index: u64, always: Estimate) -> Estimate {
        let (all, head) = (F32 * self.trained(), F32 * self.head_parameters());
        let of_block = (all - head) / (self.blocks - self.lowest()).max(1);
        let gradients = match self.recipe.optim.in_backward {
            true => head + of_block,
            false if self.accumulates => all,
            false => all.min(head + (self.blocks - index) * of_block),
        };
        Estimate {
            activations: ByteSize((index - self.lowest()) * self.kept() + self.saved()),
            gradients: ByteSize(gradients),
            workspace: ByteSize(self.block_workspace() + self.buffers()),
            ..always
        }
    }

    fn step(&self, always: Estimate) -> Estimate {
        let largest = if self.trains_base() { self.table.max(self.largest) } else { 0 };
        let trained = if self.recipe.optim.in_backward { largest } else { self.trained() };
        let converted = if self.recipe.quantization == Quantization::Bfloat16 { F32 } else { 0 };
        let temporary = match self.recipe.optim.name {
            OptimName::Adafactor if !self.on_gpu || self.on_first_gpu => {
                converted * largest + largest / 64 * 8
            }
            _ => 0,
        };
        let workspace = ByteSize(temporary + self.buffers());
        Estimate { gradients: ByteSize(F32 * trained), workspace, ..always }
    }

    fn trains_base(&self) -> bool {
        matches!(self.recipe.method, Method::Full | Method::Freeze(_))
    }

    fn layout(&self) -> Option<&AdapterLayout> {
        self.adapter.as_ref().map(|(_, layout)| layout)
    }

    fn lowest(&self) -> u64 {
        match (&self.recipe.method, self.layout()) {
            (Method::Freeze(freeze), _) if freeze.patterns.is_empty() && freeze.layers > 0 => {
                self.blocks.saturating_sub(freeze.layers.unsigned_abs())
            }
            (_, Some(layout)) if layout.copied == 0 => {
                let blocks = layout.modules.iter().map(|module| match module.kind {
                    ModuleKind::Embedding => 0,
                    ModuleKind::Linear => ModelSpec::block_of(&module.name).unwrap_or(0) as u64,
                    ModuleKind::Head => self.blocks,
                });
                blocks.min().unwrap_or(0)
            }
            _ => 0,
        }
    }

    fn boundary(&self) -> u64 {
        self.tokens * self.hidden * F32
    }

    fn gates(&self) -> u64 {
        self.tokens * 2 * self.model.intermediate_size as u64 * self.number
    }

    fn saved(&self) -> u64 {
        let model = self.model;
        let heads = model.num_attention_heads as u64;
        let is_sandwich = model.norm_placement == NormPlacement::Sandwich;
        let (normed, rstds) = if is_sandwich { (2 * self.hidden, 4) } else { (0, 2) };
        let head_norms = if model.qk_norm { heads + model.num_key_value_heads as u64 } else { 0 };
        let adapter = self.layout().map_or(0, |layout| layout.saved_per_token);
        let adapter = adapter.div_ceil((self.blocks - self.lowest()).max(1));
        let attention = 2 * (model.query_width() + model.key_value_width()) as u64;
        let exact = 2 * self.hidden + heads + rstds + head_norms;
        self.tokens * ((attention + normed + adapter) * self.number + exact * F32) + self.gates()
    }

    /// Returns the bytes that each block keeps.
    fn kept(&self) -> u64 {
        match self.recipe.gradient_checkpointing {
            CheckpointingLevel::None => self.saved(),
            CheckpointingLevel::Selective => self.saved() - self.gates(),
            CheckpointingLevel::Block | CheckpointingLevel::Auto => self.boundary(),
        }
    }

    fn block_workspace(&self) -> u64 {
        let (model, h, number) = (self.model, self.hidden, self.number);
        let f = model.intermediate_size as u64;
        let (q, kv) = (model.query_width() as u64, model.key_value_width() as u64);
        let copies = number == BF16 || model.norm_placement == NormPlacement::Sandwich;
        let down = h * F32 + if copies { h * number } else { 0 };
        let dropout = matches!(&self.recipe.method, Method::Lora(lora) if lora.dropout > 0.0);
        let mlp = down + if dropout { 5 * f } else { 3 * f } * number + (f + h) * self.rounding;
        let product = if self.trains_base() { F32 * self.largest } else { 0 };
        let length = self.recipe.data.max_length as u64;
        let scores = (model.num_attention_heads as u64 * length * length).min(1 << 24);
        let scores = if self.on_first_gpu { 2 * F32 * scores } else { 0 };
        let again = if model.qk_norm { q + kv } else { 0 };
        let attention = self.tokens * (3 * q + 4 * kv + again) * number + scores;
        (self.tokens * mlp)
            .max(attention.saturating_sub(self.gates()))
            .max(self.tokens * (down + f * number) + product)
    }

    fn buffers(&self) -> u64 {
        let tables = if self.model.rope_local_base_freq.is_some() { 2 } else { 1 };
        let angles = self.tokens * self.model.head_dim as u64 * F32 * tables;
        let space = match self.recipe.quantization {
            Quantization::Float32 => 0,
            Quantization::AsStored { .. } if self.model.stored.is_none() => 0,
            _ if self.rounding > 0 => BF16 << 18,
            _ if self.on_gpu && !self.on_first_gpu => self.number * self.largest,
            Quantization::Bfloat16 => BF16 << 21,
            how if computes_in_bf16(how) => (BF16 << 21) + BF16 * self.largest,
            _ => F32 << 18,
        };
        angles + space
    }

    fn weights(&self) -> u64 {
        let (model, how) = (self.model, self.recipe.quantization);
        let sum = |bytes: &dyn Fn(u64, u64) -> u64| {
            let linears = linears(model).into_iter();
            self.blocks * linears.map(|(_, out, inp)| bytes(out as u64, inp as u64)).sum::<u64>()
        };
        let four_bit = |double: bool| {
            sum(&|out, inp| {
                let groups = (out * inp).div_ceil(64);
                let nested = groups + F32 * groups.div_ceil(256) + F32;
                (out * inp).div_ceil(2) + if double { nested } else { F32 * groups }
            })
        };
        let (elements, eight_bit) =
            (sum(&|out, inp| out * inp), sum(&|out, inp| out * (inp + F32)));
        let linears = match (how, model.stored) {
            (Quantization::Bfloat16, _) => BF16 * elements,
            (Quantization::Float32, _)
            | (Quantization::AsStored { .. }, None | Some(StoredWeights::Mxfp4)) => F32 * elements,
            (Quantization::AsStored { .. }, Some(StoredWeights::Blocks { bytes })) => return bytes,
            (_, Some(StoredWeights::FourBit { double })) => four_bit(double),
            (_, Some(StoredWeights::EightBit)) | (Quantization::EightBit { .. }, _) => eight_bit,
            (Quantization::FourBit(four), _) => four_bit(four.double),
        };
        let tables = if model.tie_word_embeddings { self.table } else { 2 * self.table };
        let number = if computes_in_bf16(how) { BF16 } else { F32 };
        linears + number * tables + F32 * (model.parameters() - elements - tables)
    }

    fn adapter(&self) -> u64 {
        let Some((config, layout)) = &self.adapter else { return 0 };
        let copies = if config.init_lora_weights.changes_base() { 2 } else { 1 };
        let rows: usize = layout.modules.iter().map(|module| module.out_features).sum();
        F32 * (copies * layout.parameters + if config.use_dora { 4 * rows as u64 } else { 0 })
    }

    fn trained(&self) -> u64 {
        match &self.recipe.method {
            Method::Freeze(freeze) if freeze.patterns.is_empty() => {
                let tables = if self.model.tie_word_embeddings { 1 } else { 2 } * self.table;
                let block = (self.model.parameters() - tables - self.hidden) / self.blocks;
                block * freeze.layers.unsigned_abs().min(self.blocks)
            }
            _ if self.trains_base() => self.model.parameters(),
            _ => self.layout().map_or(0, |layout| layout.parameters),
        }
    }

    fn head_parameters(&self) -> u64 {
        match &self.recipe.method {
            Method::Freeze(freeze) if freeze.patterns.is_empty() => 0,
            _ if self.trains_base() => self.table,
            _ => self.layout().map_or(0, |layout| layout.copied).min(self.table),
        }
    }

    fn optimizer(&self) -> u64 {
        let (optim, count) = (&self.recipe.optim, self.trained());
        let (exact, codes) = (F32 * count, count + count / 256 * F32);
        let paged = |bytes: u64| bytes.min((2 << 20) * (bytes / count.max(1) + 1));
        match optim.name {
            OptimName::AdamwTorch => 2 * exact,
            OptimName::Adamw8bit => 2 * codes,
            OptimName::AdamwAnyprecision if optim.moment_bytes() == 2 * F32 => 2 * exact,
            _ if self.on_first_gpu => 0,
            OptimName::PagedAdamw32bit | OptimName::PagedAdamw8bit if self.on_gpu => 0,
            OptimName::PagedAdamw32bit => paged(2 * exact),
            OptimName::PagedAdamw8bit => paged(2 * codes),
            OptimName::AdamwAnyprecision => optim.moment_bytes() * count,
            OptimName::Lion8bit => codes,
            OptimName::Sgd if optim.sgd_momentum <= 0.0 => 0,
            OptimName::Lion32bit | OptimName::Sgd => exact,
            OptimName::Adafactor => {
                let r = if let Method::Lora(lora) = &self.recipe.method { 2 * lora.r } else { 0 };
                let block: usize = linears(self.model).iter().map(|(_, o, i)| o + i + r).sum();
                let ends = 2 * (self.model.vocab_size as u64 + self.hidden);
                (F32 * (self.blocks * block as u64 + ends)).min(exact)
            }
        }
    }
}

/// Returns whether the releases computed in bf16. With 8-bit weights they did not.
fn computes_in_bf16(how: Quantization) -> bool {
    how.computes_in_bf16() && !matches!(how, Quantization::EightBit { .. })
}
