//! Checkpoints with linear layers quantised by bitsandbytes, as saved by transformers.
//!
//! ```text
//!   4 bits   M.weight                                 any  two codes per byte
//!            M.weight.absmax                          F32, or U8 codes with double quantization
//!            M.weight.quant_map                       F32  the sixteen values
//!            M.weight.nested_absmax, .nested_quant_map  F32  with double quantization
//!            M.weight.quant_state.bitsandbytes__nf4   U8   JSON: shape, block sizes, offset
//!   8 bits   M.weight                                 I8   [out, in]
//!            M.SCB                                    F32  largest magnitude of each row
//!            M.weight_format                          U8   0: row-major
//! ```
//!
//! Reference: `QuantState.as_dict` in bitsandbytes' `functional.py`, `Linear8bitLt` in its
//! `nn/modules.py`.

use std::sync::Arc;

use fleetune_compute::quant::{
    Absmax, Blockwise8, FourBit, FourBitKind, Int8, QuantizedMatrix, QuantizedStorage, dynamic8,
};
use fleetune_compute::tensor::slices::view;
use safetensors::tensor::Dtype;
use serde::Deserialize;

use crate::weights::shards::Shards;
use crate::weights::slabs::maxima;
use crate::{EngineError, Result};

/// Format of one quantised weight.
#[derive(Debug)]
pub(crate) enum Bitsandbytes {
    FourBit(FourBitKind, State),
    Int8,
}

/// JSON metadata of a 4-bit weight.
#[derive(Debug, Deserialize)]
pub(crate) struct State {
    quant_type: String,
    blocksize: usize,
    dtype: String,
    shape: Vec<usize>,
    nested_blocksize: Option<usize>,
    nested_offset: Option<f64>,
}

pub(crate) const STATE: &str = ".quant_state.bitsandbytes__";
/// Maximum size of [`State`] as JSON.
const STATE_BYTES_MAX: usize = 1 << 12;

/// Returns the weight that the tensor `name` would belong to if it had its scales or metadata.
pub(crate) fn owner(shards: &Shards, name: &str) -> Option<String> {
    if let Some((weight, _)) = name.split_once(STATE) {
        return Some(weight.to_owned());
    }
    match name.rsplit_once('.')? {
        (weight, "absmax" | "quant_map" | "nested_absmax" | "nested_quant_map") => {
            Some(weight.to_owned())
        }
        // The name of stacked experts has no `.weight`.
        (module, "SCB" | "weight_format") if shards.has(module) => Some(module.to_owned()),
        (module, "SCB" | "weight_format") => Some(format!("{module}.weight")),
        _ => None,
    }
}

impl Bitsandbytes {
    /// Returns the name and the format of the weight that the tensor `name` marks as quantised.
    pub(crate) fn described_by(shards: &Shards, name: &str) -> Result<Option<(String, Self)>> {
        let format = match name.split_once(STATE) {
            Some((_, kind)) => {
                state(shards, name, kind).map(|(kind, it)| Self::FourBit(kind, it))?
            }
            None if name.ends_with(".SCB") => Self::Int8,
            None => return Ok(None),
        };
        Ok(owner(shards, name).map(|weight| (weight, format)))
    }

    /// Returns the shape of the weight if its codes have another.
    pub(crate) fn shape(&self) -> Option<&[usize]> {
        match self {
            Self::FourBit(_, state) => Some(&state.shape),
            Self::Int8 => None,
        }
    }

    /// Returns the dtype before quantization.
    pub(crate) fn dtype(&self) -> Dtype {
        match self {
            Self::FourBit(_, state) => match state.dtype.as_str() {
                "bfloat16" => Dtype::BF16,
                "float16" => Dtype::F16,
                _ => Dtype::F32,
            },
            Self::Int8 => Dtype::F16,
        }
    }

    /// Checks that the header lists the codes and the scales of the matrix `name`.
    pub(crate) fn check(&self, shards: &Shards, name: &str) -> Result<()> {
        self.dims(shards, name)?;
        let Self::FourBit(_, state) = self else {
            return shards.unread_bytes(name, Dtype::I8).map(drop);
        };
        let is_double = state.nested_offset.and(state.nested_blocksize).is_some();
        let nested = ["nested_quant_map", "nested_absmax"].into_iter().filter(|_| is_double);
        let parts = ["quant_map", "absmax"].into_iter().chain(nested);
        match parts.map(|part| format!("{name}.{part}")).find(|part| !shards.has(part)) {
            None => Ok(()),
            Some(part) => Err(shards.invalid(name, &format!("has 4 bits, but no tensor `{part}`"))),
        }
    }

    /// Reads the matrix `name` without dequantising it.
    pub(crate) fn read(&self, shards: &Shards, name: &str) -> Result<QuantizedMatrix> {
        Ok(QuantizedMatrix::new(self.read_storage(shards, name)?, self.dims(shards, name)?[1]))
    }

    /// Reads the elements of [`Self::read`].
    pub(crate) fn read_storage(
        &self,
        shards: &Shards,
        name: &str,
    ) -> Result<Arc<dyn QuantizedStorage>> {
        let [rows, width] = self.dims(shards, name)?;
        let storage = match self {
            Self::FourBit(kind, state) => {
                four_bit(shards, name, *kind, state, rows.saturating_mul(width))
            }
            Self::Int8 => int8(shards, name, width),
        };
        storage.map_err(|error| error.at(format_args!("tensor `{name}`")))
    }

    fn dims(&self, shards: &Shards, name: &str) -> Result<[usize; 2]> {
        let shape = self.shape().map_or_else(|| shards.shape(name), Ok)?;
        let why = |_| {
            shards.invalid(name, &format!("is quantised in shape {shape:?}, expected a matrix"))
        };
        shape.try_into().map_err(why)
    }
}

fn four_bit(
    shards: &Shards,
    name: &str,
    kind: FourBitKind,
    state: &State,
    count: usize,
) -> Result<Arc<dyn QuantizedStorage>> {
    check_codebook(shards, &format!("{name}.quant_map"), kind.codebook().values())?;
    let absmax = format!("{name}.absmax");
    let absmax = match (state.nested_offset, state.nested_blocksize) {
        (Some(offset), Some(block)) => {
            check_codebook(shards, &format!("{name}.nested_quant_map"), dynamic8().values())?;
            let codes = shards.bytes(&absmax, Dtype::U8)?;
            let nested = floats(shards, &format!("{name}.nested_absmax"))?;
            let rest = Blockwise8::from_parts(codes, nested, block)?;
            Absmax::Double { rest, offset: offset as f32 }
        }
        _ => Absmax::Plain(floats(shards, &absmax)?),
    };
    // `bnb_4bit_quant_storage` gives the same bytes another dtype.
    let codes = shards.bytes_of_any_dtype(name)?;
    Ok(Arc::new(FourBit::from_parts(kind, state.blocksize, count, codes, absmax)?))
}

fn int8(shards: &Shards, name: &str, width: usize) -> Result<Arc<dyn QuantizedStorage>> {
    let module = name.trim_end_matches(".weight");
    let format = format!("{module}.weight_format");
    if shards.has(&format) && shards.bytes(&format, Dtype::U8)? != [0] {
        return Err(EngineError::input("8 bits in a tiled order, expected `weight_format` 0"));
    }
    let codes = shards.bytes(name, Dtype::I8)?.into_iter().map(u8::cast_signed).collect();
    Ok(Arc::new(Int8::from_parts(codes, floats(shards, &format!("{module}.SCB"))?, width)?))
}

fn floats(shards: &Shards, name: &str) -> Result<Vec<f32>> {
    Ok(view(&shards.read(name)?)?.to_vec())
}

fn check_codebook(shards: &Shards, name: &str, expected: &[f32]) -> Result<()> {
    if floats(shards, name)? == expected {
        return Ok(());
    }
    Err(EngineError::input(format!("`{name}` differs from the codebook of bitsandbytes")))
}

/// Returns one matrix with the rows and the values of all `matrices`, for experts that were
/// quantised one by one. `None` if their formats differ or one ends within a block.
pub(crate) fn stack(matrices: &[QuantizedMatrix]) -> Result<Option<QuantizedMatrix>> {
    let Some((_, width)) = matrices.first().map(QuantizedMatrix::dims2) else { return Ok(None) };
    let storages = || matrices.iter().map(QuantizedMatrix::storage);
    if let Some(all) = storages().map(|it| it.as_int8()).collect::<Option<Vec<_>>>() {
        let codes = all.iter().map(|it| it.codes()).collect::<Vec<_>>().concat();
        let absmax = all.iter().map(|it| it.absmax()).collect::<Vec<_>>().concat();
        return Ok(Some(QuantizedMatrix::new(
            Arc::new(Int8::from_parts(codes, absmax, width)?),
            width,
        )));
    }
    let Some(all) = storages().map(|it| it.as_four_bit()).collect::<Option<Vec<_>>>() else {
        return Ok(None);
    };
    let (kind, block) = (all[0].kind(), all[0].block());
    if !all.iter().all(|it| (it.kind(), it.block(), it.count() % block) == (kind, block, 0)) {
        return Ok(None);
    }
    let codes = all.iter().map(|it| it.codes()).collect::<Vec<_>>().concat();
    // Each matrix has an offset of its own, so doubly quantised maxima are expanded.
    let absmax = Absmax::Plain(all.iter().copied().flat_map(maxima).collect());
    let stacked = FourBit::from_parts(kind, block, 2 * codes.len(), codes, absmax)?;
    Ok(Some(QuantizedMatrix::new(Arc::new(stacked), width)))
}

fn state(shards: &Shards, name: &str, kind: &str) -> Result<(FourBitKind, State)> {
    let wrong = |why: String| EngineError::input(format!("tensor `{}` {why}", name.escape_debug()));
    let bytes = shards.bytes(name, Dtype::U8)?;
    if bytes.len() > STATE_BYTES_MAX {
        return Err(wrong(format!("has {} bytes, expected at most 4096", bytes.len())));
    }
    let state: State = serde_json::from_slice(&bytes)
        .map_err(|e| wrong(format!("is not a quantization state: {e}")))?;
    let kind = match kind {
        "nf4" if state.quant_type == kind => FourBitKind::Nf4,
        "fp4" if state.quant_type == kind => FourBitKind::Fp4,
        _ => {
            return Err(wrong(format!(
                "has quant_type `{}`, expected nf4 or fp4",
                state.quant_type
            )));
        }
    };
    Ok((kind, state))
}
