//! Construction of a model from its files.

use std::path::Path;
use std::sync::Arc;

use fleetune_compute::open_backend;
use fleetune_compute::ops::{Backend, F32Cpu};
use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::DType;
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{Device, MemoryPlan, ModelSpec, NormPlacement};

use super::decoder::Model;
use crate::Result;
use crate::adapter::set::{AdapterSet, TABLES};
use crate::base::{Base, Module, ModuleId, ModuleKind};
use crate::layers::attention::Attention;
use crate::layers::block::Block;
use crate::layers::linear::Linear;
use crate::layers::mlp::Mlp;
use crate::layers::norm::{Norm, OutNorm};
use crate::layers::projections::Projections;
use crate::parameters::Parameters;
use crate::trainable::Parameter;
use crate::weights::quantize;
use crate::weights::source::{self, WeightFiles};

impl Model {
    /// Loads a safetensors folder or a GGUF file. All weights are frozen.
    ///
    /// # Errors
    /// [`crate::EngineError::input`] naming the file and tensor if anything is missing, damaged, or does
    /// not match the configuration.
    pub fn load(path: &Path) -> Result<Self> {
        Self::load_as(path, Quantization::Float32)
    }

    /// Loads a model for decoding on the CPU, with its weights as the files store them.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_for_generation(path: &Path) -> Result<Self> {
        Self::load_for_decoding(path, None, Arc::new(F32Cpu))
    }

    /// Loads a model that only generates onto the device of `ops`, with weights in the format `how`.
    /// With `None` they keep the size that they have in the files, because generating a token reads
    /// every weight once. Products with blocks of a GGUF file may round their inputs to 8 bits, see
    /// [`DecodeOps::repack`](fleetune_compute::ops::DecodeOps::repack).
    ///
    /// # Errors
    /// As [`Self::load`]; also if the device fails or is out of memory.
    pub fn load_for_decoding(
        path: &Path,
        how: Option<Quantization>,
        ops: Arc<dyn Backend>,
    ) -> Result<Self> {
        let files = WeightFiles::open(path)?;
        let as_stored = Quantization::AsStored { bfloat16: ops.activations() == DType::BF16 };
        let weight = |name: &str| {
            let mapped = if how.is_none() { files.mapped(name)? } else { None };
            let weight = match mapped.filter(|_| ops.device().is_cpu()) {
                Some(matrix) => Weight::Quantized(matrix),
                None => quantize::read_weight(&files, name, how.unwrap_or(as_stored))?,
            };
            ops.decoding().repack(ops.on_device(&weight)?)
        };
        assemble(files.spec().clone(), ops.clone(), &weight)
    }

    /// Loads a model as [`Self::load`] does, with weights in the format `how`. Weights are
    /// quantised one at a time while they are read. GEMMs dequantise them tile by tile, so no
    /// quantised weight ever exists completely in f32. If `how` is bf16, activations are bf16 too
    /// and GEMMs multiply bf16, see [`Bf16Cpu`](fleetune_compute::ops::Bf16Cpu).
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_as(path: &Path, how: Quantization) -> Result<Self> {
        let cpu = open_backend(Device::Cpu, 0, how.activations())?;
        Self::load_onto(path, how, &*cpu, &|_| true)
    }

    /// Loads a model as [`Self::load_as`] does, and moves each weight to the device of `ops` as soon
    /// as it is read, so that host memory holds one at a time. Weights whose name `stays` accepts
    /// remain on the CPU. [`Self::move_to_device`] must follow before the model computes.
    ///
    /// # Errors
    /// As [`Self::load`]; also if the device fails or is out of memory.
    pub fn load_onto(
        path: &Path,
        how: Quantization,
        ops: &dyn Backend,
        stays: &dyn Fn(&str) -> bool,
    ) -> Result<Self> {
        let files = WeightFiles::open(path)?;
        let weight = |name: &str| {
            let weight = quantize::read_weight(&files, name, how)?;
            if stays(name) { Ok(weight) } else { ops.on_device(&weight) }
        };
        assemble(files.spec().clone(), open_backend(Device::Cpu, 0, how.activations())?, &weight)
    }

    /// Opens a model whose matrices stay in their files and are read again by every pass, which
    /// computes in f32. Quantised matrices are held in memory as they are stored.
    ///
    /// # Errors
    /// As [`Self::load`], but values that are not finite only show in the results.
    pub fn open_unread(path: &Path) -> Result<Self> {
        let files = WeightFiles::open(path)?;
        let how = Quantization::AsStored { bfloat16: false };
        let weight = |name: &str| match files.dense(name).map(|it| it.unread(name)).transpose()? {
            Some(Some(matrix)) => Ok(Weight::Quantized(matrix)),
            _ => quantize::read_weight(&files, name, how),
        };
        assemble(files.spec().clone(), open_backend(Device::Cpu, 0, how.activations())?, &weight)
    }
}

/// Creates a frozen model; `weight` returns a weight by name.
pub(super) fn assemble(
    spec: ModelSpec,
    ops: Arc<dyn Backend>,
    weight: &dyn Fn(&str) -> Result<Weight>,
) -> Result<Model> {
    let phase = Phase::begin("loading weights", source::expected_tensors(&spec).len());
    let read = |name: String| -> Result<Parameter> {
        fleetune_compute::memory::check()?;
        let weight = weight(&name)?;
        phase.advance();
        Ok(Parameter::Frozen(name, weight))
    };
    let mut base = Base::default();
    let mut add = |kind, module: &str, has_bias: bool| -> Result<ModuleId> {
        let bias = has_bias.then(|| read(format!("{module}.bias"))).transpose()?;
        Ok(base.push(Module::new(kind, read(format!("{module}.weight"))?, bias)))
    };
    let [embedding, head] = TABLES;
    add(ModuleKind::Embedding, embedding, false)?;
    let blocks = (0..spec.num_hidden_layers).map(|index| block(&spec, index, &mut add));
    let blocks = blocks.collect::<Result<_>>()?;
    let norm = Norm::new(add(ModuleKind::Norm, "model.norm", false)?, &spec);
    let head = if spec.tie_word_embeddings {
        base.next_id()
    } else {
        add(ModuleKind::Linear, head, false)?
    };
    Ok(Model {
        parameters: Parameters { base, adapter: AdapterSet::empty(head) },
        blocks,
        norm,
        head: Linear(head),
        frequencies: spec.frequencies(),
        local_frequencies: spec.local_frequencies(),
        adapters: true,
        noise: None,
        disable_dropout: false,
        memory_plan: MemoryPlan::default(),
        neftune_noise_alpha: None,
        fingerprint: None,
        ops,
        spec,
    })
}

/// Creates the block `index`; `add` reads a module of this kind and name, with its bias or without.
/// The order of the modules is that of their trainable parameters.
fn block(
    spec: &ModelSpec,
    index: usize,
    add: &mut dyn FnMut(ModuleKind, &str, bool) -> Result<ModuleId>,
) -> Result<Block> {
    let (before_mlp, after_attention, after_mlp) = match spec.norm_placement {
        NormPlacement::Pre => ("post_attention_layernorm", None, None),
        NormPlacement::Sandwich => (
            "pre_feedforward_layernorm",
            Some("post_attention_layernorm"),
            Some("post_feedforward_layernorm"),
        ),
    };
    let mut norm = |name: &str| -> Result<Norm> {
        Ok(Norm::new(add(ModuleKind::Norm, &source::norm(index, name), false)?, spec))
    };
    let attention_norm = norm("input_layernorm")?;
    let attention_out_norm = OutNorm(after_attention.map(&mut norm).transpose()?);
    let mlp_norm = norm(before_mlp)?;
    let mlp_out_norm = OutNorm(after_mlp.map(&mut norm).transpose()?);
    let head_norms = if spec.qk_norm {
        Some([norm("self_attn.q_norm")?, norm("self_attn.k_norm")?])
    } else {
        None
    };

    let (q, kv, f) = (spec.query_width(), spec.key_value_width(), spec.intermediate_size);
    let (qkv, gate_up): (&[&str], &[&str]) = if spec.fused_projections {
        (&["qkv_proj"], &["gate_up_proj"])
    } else {
        (&["q_proj", "k_proj", "v_proj"], &["gate_proj", "up_proj"])
    };
    let mut linear = |name: &str| {
        add(ModuleKind::Linear, &ModelSpec::module(index, name), spec.has_bias(name)).map(Linear)
    };
    let qkv = qkv.iter().copied().map(&mut linear).collect::<Result<_>>()?;
    let o = linear("o_proj")?;
    let gate_up = gate_up.iter().copied().map(&mut linear).collect::<Result<_>>()?;
    let down = linear("down_proj")?;

    let modules = attention_norm.module.0..down.0.0 + 1;
    let attention = Attention {
        norm: attention_norm,
        qkv: Projections::new(qkv, [q, kv, kv]),
        head_norms,
        o,
        out_norm: attention_out_norm,
        window: spec.window(index),
        local_rope: spec.has_local_rope(index),
    };
    let gate_up = Projections::new(gate_up, [f, f]);
    let mlp = Mlp { norm: mlp_norm, gate_up, down, out_norm: mlp_out_norm };
    Ok(Block { attention, mlp, modules })
}
