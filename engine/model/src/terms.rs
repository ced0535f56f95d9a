//! An adapter in the form that decoding reads: everything that is the same in every pass is
//! computed once.

use fleetune_compute::ops::{Backend, LinearTerms};
use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::loading::load_transposed;
use fleetune_compute::tensor::{DType, Tensor};

use crate::Result;
use crate::adapter::lora::Lora;
use crate::adapter::set::{AdapterLayer, AdapterSet};
use crate::base::{Base, ModuleId};
use crate::parameters::{ModuleRef, Weights};
use crate::trainable::Parameter;

/// Terms of all modules, by [`ModuleId`], on the device of the base.
#[derive(Debug)]
pub(crate) struct Terms {
    pub(crate) modules: Vec<ModuleTerms>,
}

/// What an adapter changes in one module.
#[derive(Debug, Default)]
pub(crate) struct ModuleTerms {
    /// Replaces the weight; f32.
    pub(crate) weight: Option<Weight>,
    pub(crate) linear: Option<LinearTerms>,
    pub(crate) embedding: Option<EmbeddingTerms>,
    /// LoRA of experts: A `[E·r, in]`, and B `[E·out, r]` with its scaling; f32.
    pub(crate) experts: Option<[Weight; 2]>,
}

/// LoRA of the embedding, which adds `table[id] · projectionᵀ`; f32.
#[derive(Debug)]
pub(crate) struct EmbeddingTerms {
    /// `[V, r]`.
    pub(crate) table: Tensor,
    /// `[H, r]`, scaled.
    pub(crate) projection: Weight,
}

impl Terms {
    /// Computes the terms of `adapter`, whose tensors are on the CPU or the device of `ops`. One
    /// module at a time is moved to the device.
    pub(crate) fn of(ops: &dyn Backend, base: &Base, adapter: &AdapterSet) -> Result<Self> {
        let (weights, device) = (Weights { base, adapter: Some(adapter) }, ops.device());
        let mut modules = Vec::with_capacity(adapter.modules.len());
        for (id, own) in (0..).map(ModuleId).zip(&adapter.modules) {
            let weight = own.weight.as_ref().map(|it| it.value().to_device(&device)).transpose()?;
            let weight = weight.map(Weight::F32);
            let mut terms = ModuleTerms { weight, ..ModuleTerms::default() };
            match &own.layer {
                None if own.bias.is_none() => {}
                Some(AdapterLayer::Embedding(lora)) => {
                    let table = transposed(&lora.a.value, 1.0)?.to_device(&device)?;
                    let projection =
                        Weight::F32((&lora.b.value * lora.scaling)?.to_device(&device)?);
                    terms.embedding = Some(EmbeddingTerms { table, projection });
                }
                Some(AdapterLayer::Experts(lora)) => {
                    let b = (&lora.b.value * lora.scaling)?.to_device(&device)?;
                    terms.experts = Some([lora.a.value.to_device(&device)?, b].map(Weight::F32));
                }
                layer => {
                    if matches!(layer, Some(AdapterLayer::Lora(lora)) if lora.has_magnitudes()) {
                        base.get(id).fetch()?;
                    }
                    let own =
                        terms.weight.clone().map(|weight| Parameter::Frozen(String::new(), weight));
                    let module = weights.get(id);
                    let module =
                        ModuleRef { weight: own.as_ref().unwrap_or(module.weight), ..module };
                    terms.linear = Some(linear_terms(ops, module)?);
                }
            }
            modules.push(terms);
        }
        Ok(Self { modules })
    }

    /// Returns the size of all tensors.
    pub(crate) fn bytes(&self) -> u64 {
        self.modules.iter().flat_map(ModuleTerms::tensors).map(|it| bytes(it, it.dtype())).sum()
    }
}

impl ModuleTerms {
    fn tensors(&self) -> impl Iterator<Item = &Tensor> {
        let linear = self.linear.iter().flat_map(|terms| {
            let vectors = [&terms.input_scale, &terms.output_scale, &terms.bias];
            terms.low_rank.iter().flatten().chain(vectors.into_iter().flatten())
        });
        let projection = self.embedding.iter().map(|lora| &lora.projection);
        let whole = self
            .weight
            .iter()
            .chain(projection)
            .chain(self.experts.iter().flatten())
            .filter_map(Weight::as_dense);
        linear.chain(whole).chain(self.embedding.iter().map(|lora| &lora.table))
    }
}

/// Returns the size of `tensor` in `dtype`.
pub(crate) fn bytes(tensor: &Tensor, dtype: DType) -> u64 {
    (tensor.elem_count() * dtype.size_in_bytes()) as u64
}

fn linear_terms(ops: &dyn Backend, module: ModuleRef<'_>) -> Result<LinearTerms> {
    let device = ops.device();
    let bias = module.bias.map(|bias| bias.value().to_device(&device)).transpose()?;
    let none = LinearTerms::default();
    Ok(match module.layer {
        Some(AdapterLayer::Lora(lora)) => lora_terms(ops, lora, module.weight, bias)?,
        Some(AdapterLayer::Scale(scale)) => {
            let factor = scale.scale.value.flatten_all()?.to_device(&device)?;
            if scale.feedforward {
                LinearTerms { input_scale: Some(factor), bias, ..none }
            } else {
                let bias = bias.map(|bias| bias * &factor).transpose()?;
                LinearTerms { output_scale: Some(factor), bias, ..none }
            }
        }
        _ => LinearTerms { bias, ..none },
    })
}

fn lora_terms(
    ops: &dyn Backend,
    lora: &Lora,
    weight: &Parameter,
    bias: Option<Tensor>,
) -> Result<LinearTerms> {
    let (device, storage) = (ops.device(), ops.decoding().storage());
    let stored = |factor: &Tensor| factor.to_dtype(storage)?.to_device(&device);
    let b = transposed(&lora.b.value, lora.scaling as f32)?;
    let own = lora.bias.as_ref().map(|own| (&own.value * lora.scaling)?.to_device(&device));
    let bias = match (bias, own.transpose()?) {
        (Some(bias), Some(own)) => Some((bias + own)?),
        (bias, own) => bias.or(own),
    };
    Ok(LinearTerms {
        low_rank: Some([stored(&lora.a.value)?, stored(&b)?]),
        input_scale: None,
        output_scale: lora.dora_factor(ops, weight)?,
        bias,
    })
}

/// Returns `scale · matrixᵀ`, contiguous, on the device of `matrix`.
fn transposed(matrix: &Tensor, scale: f32) -> Result<Tensor> {
    if !matrix.device().is_cpu() {
        return matrix.t()? * f64::from(scale);
    }
    load_transposed(matrix, scale)
}
