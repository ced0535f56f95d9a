//! Weights in the 4-bit integers of AWQ, GPTQ and compressed-tensors. They are repacked into ggml's blocks
//! while they are read, one at a time; [`Int4Matrix`] describes the shapes.
//!
//! ```text
//!                   AWQ and GPTQ  compressed-tensors
//!   codes     I32   M.qweight     M.weight_packed
//!   scales    float M.scales      M.weight_scale
//!   zeros     I32   M.qzeros      M.weight_zero_point  may be absent if symmetric; I8 in early files
//!   groups    I32   M.g_idx       M.weight_g_idx       may be absent; the group of each input
//!   shape     int                 M.weight_shape       may be absent
//! ```

#[cfg(test)]
mod tests;

use std::sync::Arc;

use candle_core::quantized::GgmlDType;
use fleetune_compute::quant::GgufBlocks;
use fleetune_compute::quant::int4::{Int4Layout, Int4Matrix};
use fleetune_compute::tensor::slices::view;
use fleetune_spec::model_spec::packed::blocks::{BLOCK_WEIGHTS, BlockFormat};
use fleetune_spec::model_spec::packed::{Int4Scheme, PackedConfig, PackedLayout};
use safetensors::tensor::Dtype;

use crate::weights::shards::Shards;
use crate::{EngineError, Result};

/// Codes or zero points in a word.
const PER_WORD: usize = 8;
/// A word with 1 in each place.
const ONES: u32 = 0x1111_1111;
/// Largest relative error of a matrix's scales in f16. Rounding gives at most 0.0005, and more comes from
/// underflow. Single rows may underflow, since published models have dead ones.
const SCALES_ERROR_MAX: f64 = 0.01;
const WAY_OUT: &str = "use the model that it was made from";

/// Last names of the tensors of a weight.
#[derive(Debug)]
struct Leaves {
    codes: &'static str,
    scales: &'static str,
    zeros: &'static str,
    groups: &'static str,
}

const OF_GPTQ: Leaves =
    Leaves { codes: "qweight", scales: "scales", zeros: "qzeros", groups: "g_idx" };
const OF_COMPRESSED: Leaves = Leaves {
    codes: "weight_packed",
    scales: "weight_scale",
    zeros: "weight_zero_point",
    groups: "weight_g_idx",
};
const SHAPE: &str = "weight_shape";

/// Returns the weight whose codes the tensor `name` would be.
pub(crate) fn weight_of_codes(name: &str) -> Option<String> {
    let (module, leaf) = name.rsplit_once('.')?;
    [OF_GPTQ.codes, OF_COMPRESSED.codes].contains(&leaf).then(|| format!("{module}.weight"))
}

/// Returns the weight that the tensor `name` would describe.
pub(crate) fn owner(name: &str) -> Option<String> {
    let (module, leaf) = name.rsplit_once('.')?;
    let has_it = |it: &Leaves| [it.scales, it.zeros, it.groups, SHAPE].contains(&leaf);
    [OF_GPTQ, OF_COMPRESSED].iter().any(has_it).then(|| format!("{module}.weight"))
}

/// A weight whose tensors have the shapes that the configuration implies.
#[derive(Debug)]
pub(crate) struct Int4 {
    /// Name of its module in the files.
    module: String,
    layout: PackedLayout,
    scheme: Int4Scheme,
    /// `[out, in]`.
    pub(crate) dims: [usize; 2],
}

impl Int4 {
    /// Opens the weight whose codes are the tensor `codes`, and reads no values.
    ///
    /// # Errors
    /// Naming file and tensor, if one is missing or does not agree with `config` and the others.
    pub(crate) fn open(
        shards: &Shards,
        codes: &str,
        config: Option<&PackedConfig>,
    ) -> Result<Self> {
        let (module, leaf) = codes.rsplit_once('.').unwrap_or_default();
        let scheme = config.map(|it| it.int4_scheme(module)).transpose();
        let scheme =
            scheme.map_err(|error| shards.invalid(codes, &format!("has no scheme: {error}")))?;
        let layout = config.map(|it| it.layout).filter(|it| leaves(*it).codes == leaf);
        let Some((layout, scheme)) = layout.zip(scheme.flatten()) else {
            let why = "holds packed integers, which `quantization_config` in config.json does not describe";
            return Err(shards.invalid(codes, why));
        };
        let dims = match (layout, shards.shape(codes)?) {
            (PackedLayout::Awq, &[width @ (1..), words @ (1..)]) => [PER_WORD * words, width],
            (PackedLayout::Gptq { .. }, &[words @ (1..), rows @ (1..)]) if rows % PER_WORD == 0 => {
                [rows, PER_WORD * words]
            }
            (PackedLayout::CompressedTensors, &[rows @ (1..), words @ (1..)]) => {
                [rows, PER_WORD * words]
            }
            (_, other) => {
                let why = format!("is {other:?}, expected a matrix of whole words");
                return Err(shards.invalid(codes, &why));
            }
        };
        let weight = Self { module: module.to_owned(), layout, scheme, dims };
        weight.check_shapes(shards).map(|()| weight)
    }

    /// Returns the smallest format of blocks that holds the weight.
    pub(crate) fn format(&self) -> BlockFormat {
        BlockFormat::of(self.scheme)
    }

    /// Returns the dtype of the scales, which is that of the weight before quantisation.
    pub(crate) fn dtype(&self, shards: &Shards) -> Option<Dtype> {
        shards.dtype(&self.name(|it| it.scales))
    }

    /// Checks all but the values of the codes and the scales.
    pub(crate) fn check(&self, shards: &Shards) -> Result<()> {
        self.check_groups(shards)?;
        self.zeros(shards).map(drop)
    }

    /// Reads `weights`, which have one width, as the consecutive rows of a matrix of blocks.
    ///
    /// # Errors
    /// Naming file and tensor, if a weight cannot be repacked or is damaged.
    pub(crate) fn read(shards: &Shards, weights: &[&Self]) -> Result<Arc<GgufBlocks>> {
        let kind = match weights.iter().map(|it| it.format()).max() {
            Some(BlockFormat::Q4_0) => GgmlDType::Q4_0,
            Some(BlockFormat::Q4_1) => GgmlDType::Q4_1,
            None => return Err(EngineError::internal("a matrix without parts")),
        };
        let (rows, width) = (weights.iter().map(|it| it.dims[0]).sum(), weights[0].dims[1]);
        let row_bytes = width / BLOCK_WEIGHTS * kind.type_size();
        let mut blocks = vec![0; rows * row_bytes];
        let mut rest = &mut blocks[..];
        for weight in weights {
            let (own, later) = rest.split_at_mut(weight.dims[0] * row_bytes);
            weight.repack_into(shards, kind, own)?;
            rest = later;
        }
        GgufBlocks::from_bytes(kind, &blocks, rows, width).map(Arc::new)
    }

    fn repack_into(&self, shards: &Shards, kind: GgmlDType, out: &mut [u8]) -> Result<()> {
        self.check_groups(shards)?;
        let (codes, zeros) =
            (shards.bytes(&self.name(|it| it.codes), Dtype::I32)?, self.zeros(shards)?);
        let name = self.name(|it| it.scales);
        let scales = shards.read(&name)?;
        let (layout, zeros_offset) = match self.layout {
            PackedLayout::Awq => (Int4Layout::Awq, 0),
            // GPTQModel subtracts from whole words, so a zero point of 0 borrows from its neighbour.
            PackedLayout::Gptq { zeros_minus_one } => {
                (Int4Layout::Gptq, ONES * u32::from(zeros_minus_one))
            }
            PackedLayout::CompressedTensors => (Int4Layout::CompressedTensors, 0),
        };
        let matrix = Int4Matrix {
            layout,
            dims: self.dims,
            group: self.group(),
            codes: codes.as_chunks().0,
            scales: &view(&scales)?,
            zeros: zeros.as_ref().map(|it| it.as_chunks().0),
            zeros_offset,
        };
        if matrix.repack_into(kind, out)? <= SCALES_ERROR_MAX {
            return Ok(());
        }
        Err(shards.invalid(&name, &format!("has scales beyond the range of f16; {WAY_OUT}")))
    }

    fn name(&self, leaf: fn(&Leaves) -> &'static str) -> String {
        format!("{}.{}", self.module, leaf(&leaves(self.layout)))
    }

    /// Returns the inputs that share a scale.
    fn group(&self) -> usize {
        self.scheme.group.unwrap_or(self.dims[1])
    }

    fn check_shapes(&self, shards: &Shards) -> Result<()> {
        let ([rows, width], codes) = (self.dims, self.name(|it| it.codes));
        let (groups, words) = (width.div_ceil(self.group()), rows.div_ceil(PER_WORD));
        let (scales, zeros) = (self.name(|it| it.scales), self.name(|it| it.zeros));
        let [of_scales, of_zeros] = match self.layout {
            PackedLayout::Awq | PackedLayout::Gptq { .. } => [[groups, rows], [groups, words]],
            PackedLayout::CompressedTensors if self.has_unpacked_zeros(shards) => {
                [[rows, groups]; 2]
            }
            PackedLayout::CompressedTensors => [[rows, groups], [words, groups]],
        };
        let has_zeros = shards.has(&zeros) || !self.scheme.symmetric;
        for (name, expected) in
            [(&scales, of_scales)].into_iter().chain(has_zeros.then_some((&zeros, of_zeros)))
        {
            if !shards.has(name) {
                return Err(shards.invalid(
                    &codes,
                    &format!("needs `{}`, which is missing", name.escape_debug()),
                ));
            }
            let found = shards.shape(name)?;
            if found != expected {
                let why = format!(
                    "is {found:?}, expected {expected:?} for a weight of {:?} in 4 bits and groups of {}; \
                     check the bits and `group_size` in config.json",
                    self.dims,
                    self.group()
                );
                return Err(shards.invalid(name, &why));
            }
        }
        shards.unread_bytes(&codes, Dtype::I32)?;
        shards.unread(&scales).map(drop)
    }

    /// Checks that the inputs fill whole blocks, and lie in their groups in order.
    fn check_groups(&self, shards: &Shards) -> Result<()> {
        let [rows, width] = self.dims;
        if !width.is_multiple_of(BLOCK_WEIGHTS) {
            let why =
                format!("has {width} inputs, expected a multiple of {BLOCK_WEIGHTS}; {WAY_OUT}");
            return Err(shards.invalid(&self.name(|it| it.codes), &why));
        }
        let shape = format!("{}.{SHAPE}", self.module);
        if shards.has(&shape) && integers(shards, &shape)? != [rows as i64, width as i64] {
            return Err(
                shards.invalid(&shape, &format!("is not {:?}, the shape of the codes", self.dims))
            );
        }
        let name = self.name(|it| it.groups);
        if !shards.has(&name) {
            return Ok(());
        }
        let (found, group) = (integers(shards, &name)?, self.group());
        let is_ordered =
            (0..).zip(found.chunks(group)).all(|(at, own)| own.iter().all(|it| *it == at));
        // compressed-tensors fills the tensor with −1 until it reorders.
        let is_unset =
            self.layout == PackedLayout::CompressedTensors && found.iter().all(|it| *it == -1);
        if found.len() == width && (is_ordered || is_unset) {
            return Ok(());
        }
        let why = format!(
            "does not put the {width} inputs into consecutive groups of {group}, as config.json says; \
             permuted groups cannot be read, {WAY_OUT}"
        );
        Err(shards.invalid(&name, &why))
    }

    fn has_unpacked_zeros(&self, shards: &Shards) -> bool {
        self.layout == PackedLayout::CompressedTensors
            && shards.dtype(&self.name(|it| it.zeros)) == Some(Dtype::I8)
    }

    /// Reads the words of zero points. Those of a symmetric weight are only checked.
    fn zeros(&self, shards: &Shards) -> Result<Option<Vec<u8>>> {
        let name = self.name(|it| it.zeros);
        if !shards.has(&name) {
            return Ok(None);
        }
        let words = if self.has_unpacked_zeros(shards) {
            let words = packed_zeros(&shards.bytes(&name, Dtype::I8)?, self.dims[0]);
            words.ok_or_else(|| shards.invalid(&name, "has a zero point outside -8 to 7"))?
        } else {
            shards.bytes(&name, Dtype::I32)?
        };
        if !self.scheme.symmetric {
            return Ok(Some(words));
        }
        // Symmetric files of GPTQ have 7 or 8, whichever version they name.
        let is_gptq = matches!(self.layout, PackedLayout::Gptq { .. });
        let middle = if is_gptq && words.first() == Some(&0x77) { 0x77 } else { 0x88 };
        // The last words of compressed-tensors may be filled up.
        let whole =
            &words[..words.len() / self.dims[0].div_ceil(PER_WORD) * (self.dims[0] / PER_WORD)];
        if *whole == vec![middle; whole.len()] {
            return Ok(None);
        }
        Err(shards.invalid(
            &name,
            "has zero points other than 8, though config.json says that they are symmetric",
        ))
    }
}

fn leaves(layout: PackedLayout) -> Leaves {
    if layout == PackedLayout::CompressedTensors { OF_COMPRESSED } else { OF_GPTQ }
}

/// Reads a tensor of I32 or I64.
fn integers(shards: &Shards, name: &str) -> Result<Vec<i64>> {
    if shards.dtype(name) == Some(Dtype::I64) {
        let bytes = shards.bytes(name, Dtype::I64)?;
        return Ok(bytes.as_chunks().0.iter().map(|it| i64::from_le_bytes(*it)).collect());
    }
    let bytes = shards.bytes(name, Dtype::I32)?;
    Ok(bytes.as_chunks().0.iter().map(|it| i32::from_le_bytes(*it).into()).collect())
}

/// Returns the signed zero points `[rows, groups]` as the words `[⌈rows / 8⌉, groups]`; `None` if one has
/// more than 4 bits.
fn packed_zeros(signed: &[u8], rows: usize) -> Option<Vec<u8>> {
    let groups = signed.len() / rows;
    let mut words = vec![0; 4 * rows.div_ceil(PER_WORD) * groups];
    for (at, zero) in signed.iter().enumerate() {
        let (row, zero) = (at / groups, Some(zero.wrapping_add(8)).filter(|it| *it < 16)?);
        let word = row / PER_WORD * groups + at % groups;
        words[4 * word + row % PER_WORD / 2] |= zero << (4 * (row % 2));
    }
    Some(words)
}
