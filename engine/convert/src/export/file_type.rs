//! Data types of GGUF files and of their tensors.

use candle_core::quantized::{GgmlDType, QTensor};
use fleetune_compute::optim::kept::HalfType;
use fleetune_compute::quant::dequantize_blocks;
use fleetune_compute::quant::k_quants::encode_k_quants;
use fleetune_compute::tensor::slices;
use fleetune_shared::model_spec::ModuleRole;
use half::{bf16, f16};
use rayon::prelude::*;

use super::mxfp4;
use crate::{EngineError, Result};

/// Elements that a core encodes at a time: whole blocks of every type.
const PART: usize = 1 << 16;

/// Type of a file. The types of its tensors follow from it by llama.cpp's rules
/// (`llama_tensor_get_type` in `llama-quant.cpp`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileType {
    /// 32-bit floating point.
    F32,
    /// IEEE 16-bit floating point.
    F16,
    /// bfloat16.
    Bf16,
    /// 8-bit integers with one scale a block.
    Q8_0,
    /// 6-bit integers in blocks of 256.
    Q6K,
    /// 5-bit integers in blocks of 256, with 6 bits for sensitive tensors.
    Q5KM,
    /// 4-bit integers in blocks of 256, with 6 bits for sensitive tensors.
    Q4KM,
    /// 4-bit integers with one scale a block.
    Q4_0,
    /// 4-bit integers with a scale and a minimum a block.
    Q4_1,
}

/// Data type of one tensor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TensorType {
    F32,
    F16,
    Bf16,
    Block(GgmlDType),
    /// Only for values that it holds exactly.
    Mxfp4,
}

/// A tensor of a model.
pub(super) struct TensorPlace<'a> {
    /// llama.cpp's name, such as `blk.3.ffn_down.weight`.
    pub(super) name: &'a str,
    pub(super) shape: &'a [usize],
    pub(super) role: ModuleRole,
    /// Number of blocks of the model.
    pub(super) layers: usize,
    /// `true` if the embedding is also the head.
    pub(super) is_tied: bool,
}

impl TensorPlace<'_> {
    /// Returns whether it is the layer `module`, of an MLP or of experts.
    fn is(&self, module: &str) -> bool {
        self.name.split('.').any(|part| part.starts_with(module))
    }

    /// Returns whether llama.cpp spends more bits on this tensor than on those of other blocks: in
    /// the first and the last eighth of the blocks, and in every third one between them.
    fn is_in_sensitive_block(&self) -> bool {
        let block = self.name.strip_prefix("blk.").and_then(|rest| rest.split('.').next());
        let Some(i) = block.and_then(|i| i.parse::<usize>().ok()) else { return false };
        let eighth = self.layers / 8;
        i < eighth || i >= 7 * self.layers / 8 || (i - eighth) % 3 == 2
    }
}

impl FileType {
    /// All types.
    pub const ALL: [Self; 9] = [
        Self::F32,
        Self::F16,
        Self::Bf16,
        Self::Q8_0,
        Self::Q6K,
        Self::Q5KM,
        Self::Q4KM,
        Self::Q4_0,
        Self::Q4_1,
    ];

    /// Returns llama.cpp's name of the type.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::F32 => "f32",
            Self::F16 => "f16",
            Self::Bf16 => "bf16",
            Self::Q8_0 => "q8_0",
            Self::Q6K => "q6_k",
            Self::Q5KM => "q5_k_m",
            Self::Q4KM => "q4_k_m",
            Self::Q4_0 => "q4_0",
            Self::Q4_1 => "q4_1",
        }
    }

    /// Returns the type with llama.cpp's name `name`, in any case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(name))
    }

    /// Returns llama.cpp's file type code.
    pub(super) fn file_type(self) -> u32 {
        match self {
            Self::F32 => 0,
            Self::F16 => 1,
            Self::Q4_0 => 2,
            Self::Q4_1 => 3,
            Self::Q8_0 => 7,
            Self::Q4KM => 15,
            Self::Q5KM => 17,
            Self::Q6K => 18,
            Self::Bf16 => 32,
        }
    }

    /// Returns the type of most matrices.
    fn for_matrices(self) -> TensorType {
        match self {
            Self::F32 => TensorType::F32,
            Self::F16 => TensorType::F16,
            Self::Bf16 => TensorType::Bf16,
            Self::Q8_0 => TensorType::Block(GgmlDType::Q8_0),
            Self::Q6K => TensorType::Block(GgmlDType::Q6K),
            Self::Q5KM => TensorType::Block(GgmlDType::Q5K),
            Self::Q4KM => TensorType::Block(GgmlDType::Q4K),
            Self::Q4_0 => TensorType::Block(GgmlDType::Q4_0),
            Self::Q4_1 => TensorType::Block(GgmlDType::Q4_1),
        }
    }

    /// Returns the type of a model's weight. Vectors, routers, convolutions and positions stay in f32.
    pub(super) fn for_tensor(self, place: &TensorPlace<'_>) -> TensorType {
        use ModuleRole::{Embedding, Experts, Head, Linear, Table};
        let (&[.., _, width], Embedding | Head | Table | Linear | Experts(_)) =
            (place.shape, place.role)
        else {
            return TensorType::F32;
        };
        let is_head = place.role == Head || (place.is_tied && place.role == Embedding);
        let is_table = matches!(place.role, Embedding | Head | Table);
        let kind = match (self, self.for_matrices()) {
            _ if place.is("position_embd") => TensorType::F32,
            (_, TensorType::Block(_)) if place.is("per_layer_model_proj") => TensorType::F16,
            // The embedding and the head are the most sensitive to quantization.
            (Self::Q4_0 | Self::Q4_1, _) if is_table => TensorType::Block(GgmlDType::Q8_0),
            (Self::Q4KM | Self::Q5KM, _) if is_head => TensorType::Block(GgmlDType::Q6K),
            (Self::Q4KM | Self::Q5KM, _)
                if place.is_in_sensitive_block()
                    && (place.is("attn_v") || place.is("ffn_down")) =>
            {
                TensorType::Block(GgmlDType::Q6K)
            }
            (Self::Q4KM, _) if place.is("attn_qkv") => TensorType::Block(GgmlDType::Q5K),
            (Self::Q5KM, _) if place.is("attn_qkv") => TensorType::Block(GgmlDType::Q6K),
            (_, kind) => kind,
        };
        kind.for_width(width)
    }

    /// Returns the type of an adapter's tensor. Its rows are too short for blocks of 256.
    pub(super) fn for_adapter(self, shape: &[usize]) -> TensorType {
        let &[.., _, width] = shape else { return TensorType::F32 };
        let kind = match self {
            Self::Q6K | Self::Q5KM | Self::Q4KM => Self::Q8_0,
            other => other,
        };
        kind.for_matrices().for_width(width)
    }
}

impl TensorType {
    /// Returns the type for rows of this length, which must be a multiple of the block size.
    fn for_width(self, width: usize) -> Self {
        let Self::Block(kind) = self else { return self };
        if width.is_multiple_of(kind.block_size()) {
            return self;
        }
        let smaller = match kind {
            GgmlDType::Q4K => GgmlDType::Q5_0,
            GgmlDType::Q5K => GgmlDType::Q5_1,
            _ => GgmlDType::Q8_0,
        };
        if width.is_multiple_of(smaller.block_size()) { Self::Block(smaller) } else { Self::F16 }
    }

    /// Returns ggml's type code.
    pub(super) fn code(self) -> u32 {
        match self {
            Self::F32 => 0,
            Self::F16 => 1,
            Self::Bf16 => 30,
            Self::Mxfp4 => 39,
            Self::Block(GgmlDType::Q4_0) => 2,
            Self::Block(GgmlDType::Q4_1) => 3,
            Self::Block(GgmlDType::Q5_0) => 6,
            Self::Block(GgmlDType::Q5_1) => 7,
            Self::Block(GgmlDType::Q4K) => 12,
            Self::Block(GgmlDType::Q5K) => 13,
            Self::Block(GgmlDType::Q6K) => 14,
            Self::Block(_) => 8,
        }
    }

    /// Returns the size of `elements` elements in bytes.
    pub(super) fn bytes(self, elements: usize) -> usize {
        match self {
            Self::F32 => elements * 4,
            Self::F16 | Self::Bf16 => elements * 2,
            Self::Block(kind) => elements / kind.block_size() * kind.type_size(),
            Self::Mxfp4 => elements / mxfp4::BLOCK_VALUES * mxfp4::BLOCK_BYTES,
        }
    }

    /// Encodes whole rows for the file.
    pub(super) fn encode(self, rows: &[f32]) -> Result<Vec<u8>> {
        let parts = rows.par_chunks(PART).map(|part| self.encode_part(part));
        Ok(parts.collect::<Result<Vec<_>>>()?.concat())
    }

    /// Returns whole rows as a reader of the file gets them.
    pub(super) fn stored(self, rows: &[f32]) -> Result<Vec<f32>> {
        let mut stored = rows.to_vec();
        match self {
            Self::F32 | Self::Mxfp4 => {}
            Self::F16 => HalfType::F16.round(&mut stored, None),
            Self::Bf16 => HalfType::Bf16.round(&mut stored, None),
            Self::Block(kind) => dequantize_blocks(kind, &self.encode(rows)?, &mut stored)?,
        }
        Ok(stored)
    }

    fn encode_part(self, part: &[f32]) -> Result<Vec<u8>> {
        let elements = part.iter().copied();
        Ok(match self {
            Self::F32 => elements.flat_map(f32::to_le_bytes).collect(),
            Self::F16 => elements.flat_map(|x| f16::from_f32(x).to_le_bytes()).collect(),
            Self::Bf16 => elements.flat_map(|x| bf16::from_f32(x).to_le_bytes()).collect(),
            // candle has an older search for the k-quants, with up to 9 % more squared error.
            Self::Block(kind) => match encode_k_quants(kind, part) {
                Some(bytes) => bytes,
                None => {
                    let tensor = slices::tensor(part.to_vec(), &[part.len()])?;
                    QTensor::quantize(tensor.on_cpu()?, kind)?.data()?.into_owned()
                }
            },
            Self::Mxfp4 => {
                let blocks = part.chunks(mxfp4::BLOCK_VALUES).map(mxfp4::block);
                let changed = || EngineError::input("the model's files changed during the export");
                blocks.collect::<Option<Vec<_>>>().ok_or_else(changed)?.concat()
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Types that `llama-quantize` chooses for a model with 32 blocks and an untied head.
    #[test]
    fn sensitive_tensors_get_more_bits() {
        let kind = |file: FileType, name: &str, width: usize| {
            let shape = [1024, width];
            let role = match name {
                "output.weight" => ModuleRole::Head,
                "token_embd.weight" => ModuleRole::Embedding,
                _ => ModuleRole::Linear,
            };
            let place = TensorPlace { name, shape: &shape, role, layers: 32, is_tied: false };
            file.for_tensor(&place)
        };
        let block = TensorType::Block;
        for (file, name, expected) in [
            (FileType::Q4KM, "output.weight", GgmlDType::Q6K),
            (FileType::Q4KM, "token_embd.weight", GgmlDType::Q4K),
            (FileType::Q4KM, "blk.0.ffn_down.weight", GgmlDType::Q6K),
            (FileType::Q4KM, "blk.4.ffn_down.weight", GgmlDType::Q4K),
            (FileType::Q4KM, "blk.6.attn_v.weight", GgmlDType::Q6K),
            (FileType::Q4KM, "blk.6.attn_q.weight", GgmlDType::Q4K),
            (FileType::Q4KM, "blk.28.attn_v.weight", GgmlDType::Q6K),
            (FileType::Q5KM, "blk.4.ffn_up.weight", GgmlDType::Q5K),
            (FileType::Q6K, "blk.4.ffn_up.weight", GgmlDType::Q6K),
            (FileType::Q4_0, "token_embd.weight", GgmlDType::Q8_0),
        ] {
            assert_eq!(kind(file, name, 4096), block(expected), "{file:?} {name}");
        }
        // SmolLM2-135M has rows of 576.
        assert_eq!(kind(FileType::Q4KM, "blk.4.attn_q.weight", 576), block(GgmlDType::Q5_0));
        assert_eq!(kind(FileType::Q6K, "blk.4.attn_q.weight", 576), block(GgmlDType::Q8_0));
        assert_eq!(kind(FileType::Q4KM, "blk.4.attn_q.weight", 40), TensorType::F16);
    }
}
