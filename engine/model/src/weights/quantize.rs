//! Conversion of weights to the storage format of a model.
//!
//! Tensors are read, converted and freed one at a time, so loading needs at most the memory of the
//! model and of one tensor. bf16 matrices that stay in bf16 are memory-mapped. As in bitsandbytes,
//! only the linear layers of the blocks are quantised. Embedding, head, norms and biases are not.

use std::sync::Arc;

use fleetune_compute::quant::{
    Bf16, FourBit, FourBitKind, Int8, QuantizedMatrix, QuantizedStorage, Weight,
};
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::view;
use fleetune_shared::recipe::{FourBitType, Quantization};

use crate::Result;
use crate::weights::source::WeightFiles;

/// Reads `name` and converts it to the format `how`. A weight that is quantised in a checkpoint
/// keeps its format unless f32 or bf16 is requested, and the layers that such a checkpoint left out
/// are not quantised. The blocks of a GGUF file are kept only with [`Quantization::AsStored`].
pub fn read_weight(files: &WeightFiles, name: &str, how: Quantization) -> Result<Weight> {
    let how = if how.quantizes() && files.is_quantized_checkpoint() {
        Quantization::AsStored { bfloat16: how.computes_in_bf16() }
    } else {
        how
    };
    let keeps = matches!(how, Quantization::AsStored { .. });
    let stored = if keeps { files.read_quantized(name)? } else { None };
    let stored = match stored {
        None if stays_bf16(name, how) => files.mapped(name)?,
        stored => stored,
    };
    match stored {
        Some(matrix) => Ok(Weight::Quantized(matrix)),
        None => convert(name, files.read(name)?, how),
    }
}

/// Returns whether the matrix `name` is stored as bf16.
fn stays_bf16(name: &str, how: Quantization) -> bool {
    how.computes_in_bf16() && !(how.quantizes() && in_block(name))
}

/// Returns whether `name` belongs to a block.
pub(crate) fn in_block(name: &str) -> bool {
    name.starts_with("model.layers.")
}

/// Converts `value`, the tensor `name`, to the format `how`.
pub(crate) fn convert(name: &str, value: Tensor, how: Quantization) -> Result<Weight> {
    let &[_, width] = value.dims() else { return Ok(Weight::F32(value)) };
    let packed: Arc<dyn QuantizedStorage> = {
        let elements = view(&value)?;
        match how {
            Quantization::FourBit(four) if in_block(name) => {
                let kind = match four.kind {
                    FourBitType::Nf4 => FourBitKind::Nf4,
                    FourBitType::Fp4 => FourBitKind::Fp4,
                };
                Arc::new(FourBit::encode(&elements, kind, four.double))
            }
            Quantization::EightBit { .. } if in_block(name) => {
                Arc::new(Int8::encode(&elements, width))
            }
            _ if stays_bf16(name, how) => Arc::new(Bf16::encode(&elements)),
            _ => {
                drop(elements);
                return Ok(Weight::F32(value));
            }
        }
    };
    Ok(Weight::Quantized(QuantizedMatrix::new(packed, width)))
}
