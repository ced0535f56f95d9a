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

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use fleetune_compute::quant::{
    Absmax, Blockwise8, FourBit, FourBitKind, Int8, QuantizedMatrix, Weight, dynamic8,
};
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::view;
use safetensors::tensor::Dtype;
use serde::Deserialize;

use crate::weights::files::Shard;
use crate::weights::shards::Shards;
use crate::{EngineError, Result};

/// Tensors of a model folder, quantised or not.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    shards: Shards,
    /// Quantised weights by name.
    quantised: BTreeMap<String, Stored>,
}

#[derive(Debug)]
enum Stored {
    FourBit(FourBitKind, State),
    Int8,
}

/// JSON metadata of a 4-bit weight.
#[derive(Debug, Deserialize)]
struct State {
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

impl Checkpoint {
    pub(crate) fn open(shards: &[Shard]) -> Result<Self> {
        let shards = Shards::open(shards)?;
        let mut quantised = BTreeMap::new();
        for (name, _, _) in shards.shapes() {
            if let Some((weight, kind)) = name.split_once(STATE) {
                let (kind, state) = state(&shards, name, kind)?;
                quantised.insert(weight.to_owned(), Stored::FourBit(kind, state));
            } else if let Some(module) = name.strip_suffix(".SCB") {
                quantised.insert(format!("{module}.weight"), Stored::Int8);
            }
        }
        Ok(Self { shards, quantised })
    }

    /// Iterates over names and shapes of the model's tensors. Tensors with metadata of a quantised
    /// weight are left out.
    pub(crate) fn shapes(&self) -> impl Iterator<Item = (&str, &[usize], &Path)> {
        self.shards.shapes().filter(|(name, ..)| !self.is_companion(name)).map(
            |(name, shape, file)| match self.quantised.get(name) {
                Some(Stored::FourBit(_, state)) => (name, state.shape.as_slice(), file),
                _ => (name, shape, file),
            },
        )
    }

    fn is_companion(&self, name: &str) -> bool {
        let of_weight = || {
            let (weight, rest) = name.split_once(".weight.")?;
            let four =
                matches!(rest, "absmax" | "quant_map" | "nested_absmax" | "nested_quant_map")
                    || rest.starts_with(&STATE[1..]);
            four.then(|| format!("{weight}.weight"))
        };
        let of_module = || {
            let module = name.strip_suffix(".SCB").or(name.strip_suffix(".weight_format"))?;
            Some(format!("{module}.weight"))
        };
        of_weight().or_else(of_module).is_some_and(|weight| self.quantised.contains_key(&weight))
    }

    /// Returns the dtype of `name`; for a quantised weight, its dtype before quantization.
    pub(crate) fn dtype(&self, name: &str) -> Option<Dtype> {
        match self.quantised.get(name) {
            None => self.shards.dtype(name),
            Some(Stored::FourBit(_, state)) => Some(match state.dtype.as_str() {
                "bfloat16" => Dtype::BF16,
                "float16" => Dtype::F16,
                _ => Dtype::F32,
            }),
            Some(Stored::Int8) => Some(Dtype::F16),
        }
    }

    /// Returns whether any weight is quantised.
    pub(crate) fn is_quantized(&self) -> bool {
        !self.quantised.is_empty()
    }

    /// Returns whether the files contain `name`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.shards.has(name)
    }

    /// See [`Shards::same`].
    pub(crate) fn same(&self, a: &str, b: &str) -> Result<bool> {
        self.shards.same(a, b)
    }

    /// Reads the tensor as f32.
    pub(crate) fn read(&self, name: &str) -> Result<Tensor> {
        match self.read_quantized(name)? {
            Some(matrix) => Weight::Quantized(matrix).to_f32(),
            None => self.shards.read(name),
        }
    }

    /// Maps the matrix into memory if it is stored as bf16.
    pub(crate) fn map(&self, name: &str) -> Result<Option<QuantizedMatrix>> {
        if self.quantised.contains_key(name) { Ok(None) } else { self.shards.map(name) }
    }

    /// Returns the files of the tensor `name`, unless it is quantised.
    pub(crate) fn dense(&self, name: &str) -> Option<&Shards> {
        (!self.quantised.contains_key(name)).then_some(&self.shards)
    }

    /// Reads the weight without dequantising it; `None` if it is not quantised.
    pub(crate) fn read_quantized(&self, name: &str) -> Result<Option<QuantizedMatrix>> {
        let Some(stored) = self.quantised.get(name) else { return Ok(None) };
        let matrix = match stored {
            Stored::FourBit(kind, state) => self.four_bit(name, *kind, state),
            Stored::Int8 => self.int8(name),
        };
        matrix.map(Some).map_err(|error| error.at(format_args!("tensor `{name}`")))
    }

    fn four_bit(&self, name: &str, kind: FourBitKind, state: &State) -> Result<QuantizedMatrix> {
        let [rows, width] = state.shape[..] else {
            let shape = &state.shape;
            return Err(EngineError::input(format!(
                "4 bits in shape {shape:?}, expected a matrix"
            )));
        };
        self.check_codebook(&format!("{name}.quant_map"), kind.codebook().values())?;
        let absmax = format!("{name}.absmax");
        let absmax = match (state.nested_offset, state.nested_blocksize) {
            (Some(offset), Some(block)) => {
                self.check_codebook(&format!("{name}.nested_quant_map"), dynamic8().values())?;
                let codes = self.shards.bytes(&absmax, Dtype::U8)?;
                let nested = self.floats(&format!("{name}.nested_absmax"))?;
                let rest = Blockwise8::from_parts(codes, nested, block)?;
                Absmax::Double { rest, offset: offset as f32 }
            }
            _ => Absmax::Plain(self.floats(&absmax)?),
        };
        // `bnb_4bit_quant_storage` gives the same bytes another dtype.
        let codes = self.shards.bytes_of_any_dtype(name)?;
        let count = rows.saturating_mul(width);
        let held = FourBit::from_parts(kind, state.blocksize, count, codes, absmax)?;
        Ok(QuantizedMatrix::new(Arc::new(held), width))
    }

    fn int8(&self, name: &str) -> Result<QuantizedMatrix> {
        let module = name.trim_end_matches(".weight");
        let format = format!("{module}.weight_format");
        if self.shards.has(&format) && self.shards.bytes(&format, Dtype::U8)? != [0] {
            return Err(EngineError::input("8 bits in a tiled order, expected `weight_format` 0"));
        }
        let width = self.shards.shape(name).and_then(|shape| shape.last()).copied().unwrap_or(0);
        let codes = self.shards.bytes(name, Dtype::I8)?.into_iter().map(u8::cast_signed).collect();
        let held = Int8::from_parts(codes, self.floats(&format!("{module}.SCB"))?, width)?;
        Ok(QuantizedMatrix::new(Arc::new(held), width))
    }

    fn floats(&self, name: &str) -> Result<Vec<f32>> {
        Ok(view(&self.shards.read(name)?)?.to_vec())
    }

    fn check_codebook(&self, name: &str, expected: &[f32]) -> Result<()> {
        if self.floats(name)? == expected {
            return Ok(());
        }
        Err(EngineError::input(format!("`{name}` differs from the codebook of bitsandbytes")))
    }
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
