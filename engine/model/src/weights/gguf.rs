//! Reader of GGUF files. Converts names, row order and values to Hugging Face's conventions.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use candle_core::quantized::GgmlDType;
use fleetune_compute::quant::{GgufBlocks, QuantizedMatrix};
use fleetune_compute::tensor::{Tensor, slices};
use fleetune_data::gguf_header;
use fleetune_spec::{GgufHeader, GgufTensor, GgufType, GgufValue, ModelSpec, RopeScaling};

use crate::weights::files::{invalid_file, read_as_f32};
use crate::weights::gguf_names::hf_names;
use crate::{EngineError, Result};

/// An open GGUF file.
#[derive(Debug)]
pub(crate) struct GgufFile {
    path: PathBuf,
    header: GgufHeader,
    pub(crate) spec: ModelSpec,
    /// Hugging Face's names by those of the file.
    names: BTreeMap<String, String>,
    /// Whether the rows of q and k are interleaved, see [`deinterleave_rope`]. llama.cpp reorders them only
    /// for its architecture `llama`.
    in_pairs: bool,
}

/// RoPE factors for long contexts. llama.cpp stores them as a tensor instead of the four parameters
/// they are computed from.
const ROPE_FREQS: &str = "rope_freqs.weight";
/// LongRoPE factors: for sequences within the original context, and for longer ones.
const ROPE_FACTORS: [&str; 2] = ["rope_factors_short.weight", "rope_factors_long.weight"];

impl GgufFile {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let header = gguf_header(path)?;
        let spec = ModelSpec::from_gguf(&header).map_err(|e| invalid_file(path, &e.to_string()))?;
        let in_pairs = architecture(&header) == "llama";
        let mut file =
            Self { path: path.to_owned(), header, names: hf_names(&spec), spec, in_pairs };
        if let Some(tensor) = file.find(ROPE_FREQS) {
            file.spec.rope_scaling = Some(file.scaling_of(&file.elements(tensor)?)?);
        }
        if let [Some(short), Some(long)] = ROPE_FACTORS.map(|name| file.find(name)) {
            file.spec.rope_scaling = Some(file.long_rope(short, long)?);
        }
        Ok(file)
    }

    fn find(&self, gguf_name: &str) -> Option<&GgufTensor> {
        self.header.tensors.iter().find(|tensor| tensor.name == gguf_name)
    }

    /// Iterates over the tensors by Hugging Face's names. Tensors without such a name keep their
    /// own.
    pub(crate) fn shapes(&self) -> impl Iterator<Item = (String, &[usize], &Path)> {
        let factors = |name: &str| name == ROPE_FREQS || ROPE_FACTORS.contains(&name);
        let tensors = self.header.tensors.iter().filter(move |tensor| !factors(&tensor.name));
        tensors.map(|t| {
            let name = self.names.get(&t.name).unwrap_or(&t.name).clone();
            (name, t.shape.as_slice(), self.path.as_path())
        })
    }

    fn named(&self, name: &str) -> Result<&GgufTensor> {
        let mine = |t: &&GgufTensor| self.names.get(&t.name).is_some_and(|it| it == name);
        self.header.tensors.iter().find(mine).ok_or_else(|| {
            invalid_file(&self.path, &format!("no tensor for `{}`", name.escape_debug()))
        })
    }

    /// Returns whether the tensor with Hugging Face's name `name` is stored in less than f32.
    pub(crate) fn is_quantized(&self, name: &str) -> Result<bool> {
        Ok(self.named(name)?.kind != GgufType::F32)
    }

    /// Reads the tensor with Hugging Face's name `name` as f32.
    pub(crate) fn read(&self, name: &str) -> Result<Tensor> {
        let tensor = self.named(name)?;
        let value = slices::tensor(self.elements(tensor)?, &tensor.shape)?;
        self.check_finite(tensor, &value)?;
        if self.spec.norm_unit_offset && name.ends_with("norm.weight") {
            // llama.cpp stores the factors of these norms with the offset of 1 included.
            return &value + -1.0;
        }
        match self.interleaved_heads(name) {
            Some(heads) => deinterleave_rope(&value, heads),
            None => Ok(value),
        }
    }

    /// Reads a valid range of the first dimension of [`Self::read`]. Of a matrix in Hugging Face's
    /// order, it dequantises only those rows.
    pub(crate) fn read_rows(&self, name: &str, rows: Range<usize>) -> Result<Tensor> {
        let tensor = self.named(name)?;
        if rows.len() == tensor.shape[0] {
            return self.read(name);
        }
        let (&[all, width], None) = (&tensor.shape[..], self.interleaved_heads(name)) else {
            return self.read(name)?.narrow(0, rows.start, rows.len())?.copy();
        };
        // The header was checked for rows of whole blocks.
        let offset = tensor.offset + tensor.bytes / all as u64 * rows.start as u64;
        let mut elements = vec![0.0; rows.len() * width];
        read_as_f32(&mut self.open_at(offset)?, &self.path, ggml_type(tensor.kind), &mut elements)?;
        let value = slices::tensor(elements, &[rows.len(), width])?;
        self.check_finite(tensor, &value)?;
        Ok(value)
    }

    /// Reads the matrix with Hugging Face's name `name` in its quantised blocks; `None` if it is
    /// stored as f32.
    pub(crate) fn read_quantized(&self, name: &str) -> Result<Option<QuantizedMatrix>> {
        let tensor = self.named(name)?;
        let (&[rows, width], kind) = (&tensor.shape[..], tensor.kind) else { return Ok(None) };
        if kind == GgufType::F32 {
            return Ok(None);
        }
        let io = |e| EngineError::io(&self.path, e);
        let mut bytes = vec![0; tensor.bytes as usize];
        self.open_at(tensor.offset)?.read_exact(&mut bytes).map_err(io)?;
        if let Some(heads) = self.interleaved_heads(name) {
            bytes = deinterleave_rope_rows(&bytes, rows, heads);
        }
        let blocks = GgufBlocks::from_bytes(ggml_type(kind), &bytes, rows, width)?;
        drop(bytes);
        let matrix = QuantizedMatrix::new(Arc::new(blocks), width);
        matrix.tiles(|_, tile| self.check_finite(tensor, tile))?;
        Ok(Some(matrix))
    }

    /// Returns the number of heads of a projection whose rows llama.cpp reordered.
    fn interleaved_heads(&self, name: &str) -> Option<usize> {
        match name.rsplit('.').nth(1).filter(|_| self.in_pairs) {
            Some("q_proj") => Some(self.spec.num_attention_heads),
            Some("k_proj") => Some(self.spec.num_key_value_heads),
            _ => None,
        }
    }

    fn check_finite(&self, tensor: &GgufTensor, value: &Tensor) -> Result<()> {
        if slices::first_non_finite(&slices::view(value)?).is_none() {
            return Ok(());
        }
        let why = format!("tensor `{}` holds NaN or infinity", tensor.name.escape_debug());
        Err(invalid_file(&self.path, &why))
    }

    /// Reads a tensor as f32. Its size and offset were checked with the header.
    fn elements(&self, tensor: &GgufTensor) -> Result<Vec<f32>> {
        let mut elements = vec![0.0; tensor.shape.iter().product()];
        read_as_f32(
            &mut self.open_at(tensor.offset)?,
            &self.path,
            ggml_type(tensor.kind),
            &mut elements,
        )?;
        Ok(elements)
    }

    /// Opens the file at an offset in the data of its tensors.
    fn open_at(&self, offset: u64) -> Result<File> {
        let io = |e| EngineError::io(&self.path, e);
        let mut file = File::open(&self.path).map_err(io)?;
        file.seek(SeekFrom::Start(self.header.data_offset + offset)).map_err(io)?;
        Ok(file)
    }

    fn long_rope(&self, short: &GgufTensor, long: &GgufTensor) -> Result<RopeScaling> {
        let factors = |tensor| -> Result<Vec<f64>> {
            let elements = self.elements(tensor)?;
            if elements.len() != self.spec.rotary_dim() / 2 || !elements.iter().all(|n| *n > 0.0) {
                let half = self.spec.rotary_dim() / 2;
                let why = format!("tensor `{}` is not {half} positive numbers", tensor.name);
                return Err(invalid_file(&self.path, &why));
            }
            Ok(elements.into_iter().map(f64::from).collect())
        };
        let key = |key: &str| {
            let key = format!("{}.rope.scaling.{key}", architecture(&self.header));
            self.header.metadata.get(&key).and_then(GgufValue::as_f64)
        };
        let original = key("original_context_length").filter(|n| *n >= 2.0).ok_or_else(|| {
            let why = "has LongRoPE factors but no key `rope.scaling.original_context_length`";
            invalid_file(&self.path, why)
        })?;
        let ratio = (self.spec.max_position_embeddings as f64 / original).max(1.0);
        let recommended = (1.0 + ratio.ln() / original.ln()).sqrt();
        Ok(RopeScaling::LongRope {
            short_factor: factors(short)?,
            long_factor: factors(long)?,
            original_max_position_embeddings: original as usize,
            attention_factor: key("attn_factor").filter(|n| *n > 0.0).unwrap_or(recommended),
        })
    }

    /// Returns the scaling that llama.cpp computed `factors` from. It divides each frequency by its
    /// factor.
    fn scaling_of(&self, factors: &[f32]) -> Result<RopeScaling> {
        let largest = factors.iter().copied().fold(1.0, f32::max);
        let scaling = RopeScaling::Llama3 {
            factor: f64::from(largest),
            low_freq_factor: 1.0,
            high_freq_factor: 4.0,
            original_max_position_embeddings: 8192,
        };
        let plain = ModelSpec { rope_scaling: None, ..self.spec.clone() };
        let scaled = ModelSpec { rope_scaling: Some(scaling.clone()), ..plain.clone() };
        let expected = plain.frequencies().inverse;
        let found = scaled.frequencies().inverse;
        let agrees = expected.len() == factors.len()
            && expected
                .iter()
                .zip(&found)
                .zip(factors)
                .all(|((plain, scaled), factor)| (plain / scaled / factor - 1.0).abs() < 1e-3);
        agrees.then_some(scaling).ok_or_else(|| {
            let why = "holds rotary factors other than Llama 3's; use the safetensors folder";
            invalid_file(&self.path, &format!("tensor `{ROPE_FREQS}` {why}"))
        })
    }
}

fn architecture(header: &GgufHeader) -> &str {
    header.metadata.get("general.architecture").and_then(GgufValue::as_str).unwrap_or_default()
}

/// Reverses the interleaving of the rows of q and k. llama.cpp stores the two rows of a rotation
/// next to each other, Hugging Face half a head apart. Reference: `LlamaTensorProcessor` in
/// transformers' `modeling_gguf_pytorch_utils`.
fn deinterleave_rope(value: &Tensor, heads: usize) -> Result<Tensor> {
    let rows = value.dim(0)?;
    let rest: usize = value.dims()[1..].iter().product();
    let pairs = value.on_cpu()?.reshape((heads, rows / heads / 2, 2, rest))?;
    Ok(pairs.transpose(1, 2)?.contiguous()?.reshape(value.shape())?.into())
}

/// Applies [`deinterleave_rope`] to rows of bytes.
fn deinterleave_rope_rows(bytes: &[u8], rows: usize, heads: usize) -> Vec<u8> {
    let (row, half) = (bytes.len() / rows, rows / heads / 2);
    let order = (0..rows).map(|to| {
        let (head, side, place) = (to / (2 * half), to / half % 2, to % half);
        head * 2 * half + 2 * place + side
    });
    Vec::from_iter(order.map(|from| &bytes[from * row..][..row])).concat()
}

fn ggml_type(kind: GgufType) -> GgmlDType {
    match kind {
        GgufType::F32 => GgmlDType::F32,
        GgufType::F16 => GgmlDType::F16,
        GgufType::Bf16 => GgmlDType::BF16,
        GgufType::Q4_0 => GgmlDType::Q4_0,
        GgufType::Q4_1 => GgmlDType::Q4_1,
        GgufType::Q5_0 => GgmlDType::Q5_0,
        GgufType::Q5_1 => GgmlDType::Q5_1,
        GgufType::Q8_0 => GgmlDType::Q8_0,
        GgufType::Q2K => GgmlDType::Q2K,
        GgufType::Q3K => GgmlDType::Q3K,
        GgufType::Q4K => GgmlDType::Q4K,
        GgufType::Q5K => GgmlDType::Q5K,
        GgufType::Q6K => GgmlDType::Q6K,
        GgufType::Q8K => GgmlDType::Q8K,
    }
}
