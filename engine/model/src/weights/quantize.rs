//! Conversion of weights to the storage format of a model.
//!
//! Tensors are read, converted and freed one at a time, so loading needs at most the memory of the
//! model and of one tensor. bf16 matrices that stay in bf16 are memory-mapped. As in bitsandbytes,
//! only linear layers and experts are quantised. Embeddings, head, routers, norms and biases are not.

use std::sync::Arc;

use fleetune_compute::quant::{
    Bf16, FourBit, FourBitKind, Int8, QuantizedMatrix, QuantizedStorage, Weight,
};
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::view;
use fleetune_shared::model_spec::ModuleSpec;
use fleetune_shared::recipe::{FourBitType, Quantization};

use crate::Result;
use crate::weights::source::WeightFiles;

/// Reads `name` and converts it to the format `how`. A weight that is quantised in a checkpoint
/// keeps its format unless f32 or bf16 is requested, and the layers that such a checkpoint left out
/// are not quantised. The blocks of a GGUF file are kept only with [`Quantization::AsStored`].
///
/// # Errors
/// If the model has no such tensor, or it cannot be read.
pub fn read_weight(files: &WeightFiles, name: &str, how: Quantization) -> Result<Weight> {
    read_tensor(files, files.module_of(name)?, name, how)
}

/// Computes [`read_weight`] for a tensor of `module`.
pub(crate) fn read_tensor(
    files: &WeightFiles,
    module: &ModuleSpec,
    name: &str,
    how: Quantization,
) -> Result<Weight> {
    if !module.is_matrix(name) {
        return Ok(Weight::F32(files.read(name)?));
    }
    let how = if how.quantizes() && files.is_quantized_checkpoint() {
        Quantization::AsStored { bfloat16: how.computes_in_bf16() }
    } else {
        how
    };
    let keeps = matches!(how, Quantization::AsStored { .. });
    let stored = if keeps { files.read_quantized(name)? } else { None };
    let stored = match stored {
        None if stays_bf16(module, how) => files.mapped(name)?,
        stored => stored,
    };
    match stored {
        Some(matrix) => Ok(Weight::Quantized(matrix)),
        None => convert(module, name, files.read(name)?, how),
    }
}

/// Returns whether the matrix of `module` is stored as bf16.
fn stays_bf16(module: &ModuleSpec, how: Quantization) -> bool {
    how.computes_in_bf16() && !(how.quantizes() && module.quantizes())
}

/// Converts `value`, the tensor `name` of `module`, to the format `how`.
pub(crate) fn convert(
    module: &ModuleSpec,
    name: &str,
    value: Tensor,
    how: Quantization,
) -> Result<Weight> {
    let (true, &[_, width]) = (module.is_matrix(name), value.dims()) else {
        return Ok(Weight::F32(value));
    };
    let packed: Arc<dyn QuantizedStorage> = {
        let elements = view(&value)?;
        match how {
            Quantization::FourBit(four) if module.quantizes() => {
                let kind = match four.kind {
                    FourBitType::Nf4 => FourBitKind::Nf4,
                    FourBitType::Fp4 => FourBitKind::Fp4,
                };
                Arc::new(FourBit::encode(&elements, kind, four.double))
            }
            Quantization::EightBit { .. } if module.quantizes() => {
                Arc::new(Int8::encode(&elements, width))
            }
            _ if stays_bf16(module, how) => Arc::new(Bf16::encode(&elements)),
            _ => {
                drop(elements);
                return Ok(Weight::F32(value));
            }
        }
    };
    Ok(Weight::Quantized(QuantizedMatrix::new(packed, width)))
}
