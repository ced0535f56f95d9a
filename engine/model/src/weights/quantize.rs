//! Conversion of weights to the storage format of a model.
//!
//! Tensors are read, converted and freed one at a time, so loading needs at most the memory of the
//! model and of one tensor; experts are converted in [slabs](super::slabs). bf16 matrices that stay
//! in bf16 are memory-mapped, and tables stay in their files. As in bitsandbytes, only linear layers
//! and experts are quantised. Embeddings, head, routers, norms and biases are not.

use fleetune_compute::ops::cpu_f32::upcast::Upcast;
use fleetune_compute::quant::{FourBitKind, Weight};
use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::packed::blocks::{has_packed_weights, is_packed_checkpoint};
use fleetune_spec::model_spec::{ModuleRole, ModuleSpec};
use fleetune_spec::recipe::{FourBitType, Quantization};

use crate::Result;
use crate::weights::slabs::Storage;
use crate::weights::source::{EMBEDDING, HEAD};
use crate::weights::weight_files::WeightFiles;

/// Reads `name` and converts it to the format `how`. A weight that is stored in MXFP4, in
/// 4-bit integers or by bitsandbytes keeps its format unless f32 or bf16 is requested, and the linear
/// layers that the last two left out are not quantised. FP8 and other integers are always converted. The blocks of a GGUF file are
/// kept only with [`Quantization::AsStored`]. A table stays in its files.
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
    let is_experts = matches!(module.role, ModuleRole::Experts(_));
    let (keeps, storage) = plan(files, module, how);
    let stored = match module.role {
        ModuleRole::Table => files.unread(name)?,
        _ if keeps => files.read_quantized(name)?,
        _ => None,
    };
    let stored = match stored {
        None if storage == Storage::Bf16 => files.mapped(name)?,
        stored => stored,
    };
    match stored {
        Some(matrix) => Ok(Weight::Quantized(matrix)),
        None if is_experts && files.is_checkpoint() => {
            let dims = [module.shape[0], module.shape[1]];
            storage.encode_slabs(dims, &|rows| files.read_rows(name, rows))
        }
        None => storage.encode(files.read(name)?),
    }
}

/// Maps `name` if it is the bf16 weight of a linear layer, the embedding or the head that [`read_tensor`]
/// would copy to f32, and the CPU's products need no copy.
pub(crate) fn map_upcast(
    files: &WeightFiles,
    module: &ModuleSpec,
    name: &str,
    how: Quantization,
) -> Result<Option<Weight>> {
    let maps = (module.role == ModuleRole::Linear || [EMBEDDING, HEAD].contains(&name))
        && module.is_matrix(name)
        && Upcast::suits(&module.shape)
        && loaded_storage(Some(files), module, how)? == Some(Storage::F32);
    Ok(if maps { files.mapped(name)?.map(Upcast::weight) } else { None })
}

/// Returns whether the matrix of `module` keeps a quantised format of its file, and its storage otherwise.
fn plan(files: &WeightFiles, module: &ModuleSpec, how: Quantization) -> (bool, Storage) {
    let is_experts = matches!(module.role, ModuleRole::Experts(_));
    let is_packed = has_packed_weights(files.spec());
    let how = if how.quantizes() && (is_packed || !is_experts && files.has_bitsandbytes()) {
        Quantization::AsStored { bfloat16: how.computes_in_bf16() }
    } else {
        how
    };
    let keeps =
        matches!(how, Quantization::AsStored { .. }) || how.quantizes() && files.is_checkpoint();
    // A packed head or embedding becomes floats, as estimates and offloading expect.
    (keeps && (module.quantizes() || !is_packed_checkpoint(files.spec())), storage_of(module, how))
}

/// Returns the storage of a linear layer's weight once it is loaded; `None` for the quantised format
/// of its file. Without `files`, it is taken to have none.
pub(crate) fn loaded_storage(
    files: Option<&WeightFiles>,
    module: &ModuleSpec,
    how: Quantization,
) -> Result<Option<Storage>> {
    let Some(files) = files else { return Ok(Some(storage_of(module, how))) };
    let (keeps, storage) = plan(files, module, how);
    Ok((!keeps || !files.is_quantized(&module.weight_name())?).then_some(storage))
}

/// Returns the storage of the matrix of `module` in the format `how`.
fn storage_of(module: &ModuleSpec, how: Quantization) -> Storage {
    match how {
        Quantization::FourBit(four) if module.quantizes() => {
            let kind = match four.kind {
                FourBitType::Nf4 => FourBitKind::Nf4,
                FourBitType::Fp4 => FourBitKind::Fp4,
            };
            Storage::FourBit { kind, double: four.double }
        }
        Quantization::EightBit { .. } if module.quantizes() => Storage::Int8,
        _ if how.computes_in_bf16() => Storage::Bf16,
        _ => Storage::F32,
    }
}

/// Converts `value`, the tensor `name` of `module`, to the format `how`.
pub(crate) fn convert(
    module: &ModuleSpec,
    name: &str,
    value: Tensor,
    how: Quantization,
) -> Result<Weight> {
    if module.is_matrix(name) {
        storage_of(module, how).encode(value)
    } else {
        Ok(Weight::F32(value))
    }
}
