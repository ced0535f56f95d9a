//! Weights in the integers of AWQ, GPTQ and compressed-tensors, which are read one at a time. A weight
//! that has a [`BlockFormat`] is repacked into ggml's blocks, and any other weight becomes floats. [`fields`]
//! describes the shapes.
//!
//! ```text
//!                   AWQ and GPTQ  compressed-tensors
//!   codes     I32   M.qweight     M.weight_packed      or M.weight as I8, with a code in each byte
//!   scales    float M.scales      M.weight_scale
//!   zeros     I32   M.qzeros      M.weight_zero_point  may be absent if symmetric; may be I8
//!   groups    I32   M.g_idx       M.weight_g_idx       may be absent; the group of each input
//!   shape     int                 M.weight_shape       may be absent
//!   divisors  float act.scales                         beside M in AWQ's GPT-NeoX; one for each input
//! ```

mod fields;
#[cfg(test)]
mod tests;
mod unpacked;

use std::sync::Arc;

use candle_core::quantized::GgmlDType;
use fleetune_compute::quant::int4::{CodeLayout, Int4Matrix};
use fleetune_compute::quant::{GgufBlocks, QuantizedStorage};
use fleetune_compute::tensor::slices::view;
use fleetune_spec::model_spec::packed::blocks::{BLOCK_WEIGHTS, BlockFormat};
use fleetune_spec::model_spec::packed::{
    AFTER_SCALED_ACTIVATION, IntegerScheme, PackedConfig, PackedLayout,
};
use safetensors::tensor::Dtype;

use self::fields::{Fields, numbers, ones, words};
use self::unpacked::Unpacked;
use crate::weights::shards::Shards;
use crate::{EngineError, Result};

/// Largest relative error of a matrix's scales in f16. Rounding gives at most 0.0005, and more comes from
/// underflow. Single rows may underflow, since published models have dead ones.
const SCALES_ERROR_MAX: f64 = 0.01;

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
/// Last name of the codes of compressed-tensors' `int-quantized`.
const BYTES: &str = "weight";
const DIVISORS: &str = "act.scales";

/// Returns the weight whose codes the tensor `name` would be.
pub(crate) fn weight_of_codes(name: &str) -> Option<String> {
    let (module, leaf) = name.rsplit_once('.')?;
    [OF_GPTQ.codes, OF_COMPRESSED.codes].contains(&leaf).then(|| format!("{module}.weight"))
}

/// Returns the weight that the tensor `name` would describe.
pub(crate) fn owner(name: &str) -> Option<String> {
    if let Some(parent) = name.strip_suffix(DIVISORS).filter(|it| it.ends_with('.')) {
        return Some(format!("{parent}{AFTER_SCALED_ACTIVATION}.weight"));
    }
    let (module, leaf) = name.rsplit_once('.')?;
    let has_it = |it: &Leaves| [it.scales, it.zeros, it.groups, SHAPE].contains(&leaf);
    [OF_GPTQ, OF_COMPRESSED].iter().any(has_it).then(|| format!("{module}.weight"))
}

/// A weight whose tensors have the shapes that the configuration implies.
#[derive(Debug)]
pub(crate) struct Integers {
    /// Name of its module in the files.
    module: String,
    /// Name of the tensor of its codes.
    codes: String,
    /// Name of the tensor of its divisors, if it has one.
    pub(crate) divisors: Option<String>,
    layout: PackedLayout,
    scheme: IntegerScheme,
    /// `[out, in]`.
    pub(crate) dims: [usize; 2],
}

impl Integers {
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
        let scheme = config.map(|it| it.integer_scheme(module)).transpose();
        let scheme =
            scheme.map_err(|error| shards.invalid(codes, &format!("has no scheme: {error}")))?;
        let has_bytes = leaf == BYTES;
        let layout = config.map(|it| it.layout).filter(|it| has_bytes || leaves(*it).codes == leaf);
        let Some((layout, scheme)) =
            layout.zip(scheme.flatten().filter(|it| !has_bytes || it.bits == 8))
        else {
            let why = "holds packed integers, which `quantization_config` in config.json does not describe";
            return Err(shards.invalid(codes, why));
        };
        let unpacked = |words| numbers(words, scheme.bits);
        let dims = match (layout, shards.shape(codes)?) {
            (_, &[rows @ (1..), width @ (1..)]) if has_bytes => [rows, width],
            (PackedLayout::Awq, &[width @ (1..), words @ (1..)]) => [unpacked(words), width],
            (PackedLayout::Gptq { .. }, &[words @ (1..), rows @ (1..)])
            | (PackedLayout::CompressedTensors, &[rows @ (1..), words @ (1..)]) => {
                [rows, unpacked(words)]
            }
            (_, other) => {
                return Err(shards.invalid(codes, &format!("is {other:?}, expected a matrix")));
            }
        };
        let divisors = module
            .strip_suffix(AFTER_SCALED_ACTIVATION)
            .map(|parent| format!("{parent}{DIVISORS}"));
        let divisors = divisors.filter(|name| shards.has(name));
        let (module, codes) = (module.to_owned(), codes.to_owned());
        let weight = Self { module, codes, divisors, layout, scheme, dims };
        weight.check_shapes(shards).map(|()| weight)
    }

    /// Returns the smallest format of blocks that holds the weight; `None` if only floats do.
    pub(crate) fn format(&self) -> Option<BlockFormat> {
        BlockFormat::of(self.scheme, self.layout, self.dims).filter(|_| self.divisors.is_none())
    }

    /// Returns the dtype of the scales, which is that of the weight before quantisation.
    pub(crate) fn dtype(&self, shards: &Shards) -> Option<Dtype> {
        shards.dtype(&self.name(|it| it.scales))
    }

    /// Checks all but the values of the codes and the scales.
    pub(crate) fn check(&self, shards: &Shards) -> Result<()> {
        self.groups_of_inputs(shards)?;
        self.zeros(shards).map(drop)
    }

    /// Reads `weights`, which have one width, as the consecutive rows of a matrix of blocks; `None` if one
    /// has no [format](Self::format).
    ///
    /// # Errors
    /// Naming file and tensor, if a weight cannot be repacked or is damaged.
    pub(crate) fn read_blocks(
        shards: &Shards,
        weights: &[&Self],
    ) -> Result<Option<Arc<GgufBlocks>>> {
        let formats: Option<Vec<_>> = weights.iter().map(|it| it.format()).collect();
        let kind = match formats.into_iter().flatten().max() {
            Some(BlockFormat::Q4_0) => GgmlDType::Q4_0,
            Some(BlockFormat::Q4_1) => GgmlDType::Q4_1,
            None => return Ok(None),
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
        GgufBlocks::from_bytes(kind, &blocks, rows, width).map(|it| Some(Arc::new(it)))
    }

    /// Reads the weight for a conversion to floats. If it has blocks, the values are theirs.
    ///
    /// # Errors
    /// As [`Self::read_blocks`].
    pub(crate) fn read(&self, shards: &Shards) -> Result<Arc<dyn QuantizedStorage>> {
        if let Some(blocks) = Self::read_blocks(shards, &[self])? {
            return Ok(blocks);
        }
        let floats = |name: &str| Ok::<_, EngineError>(view(&shards.read(name)?)?.to_vec());
        let divisors = self.divisors.as_deref().map(floats).transpose()?;
        let divisors = divisors.unwrap_or_else(|| vec![1.0; self.dims[1]]);
        let inputs = self.groups_of_inputs(shards)?.into_iter().zip(divisors).collect();
        let scales = floats(&self.name(|it| it.scales))?;
        let zeros = self.zeros(shards)?.unwrap_or_else(|| vec![self.middle(); scales.len()]);
        let codes = match shards.bytes(&self.codes, self.dtype_of_codes())? {
            signed if self.has_bytes() => {
                signed.into_iter().map(|it| it.wrapping_add(self.middle())).collect()
            }
            words => self.fields(&words).codes(self.dims),
        };
        Ok(Arc::new(Unpacked { codes, layout: self.code_layout(), scales, zeros, inputs }))
    }

    fn repack_into(&self, shards: &Shards, kind: GgmlDType, out: &mut [u8]) -> Result<()> {
        self.groups_of_inputs(shards)?;
        let (codes, zeros) = (shards.bytes(&self.codes, Dtype::I32)?, self.zeros(shards)?);
        let name = self.name(|it| it.scales);
        let scales = shards.read(&name)?;
        let matrix = Int4Matrix {
            layout: self.code_layout(),
            dims: self.dims,
            group: self.group(),
            codes: codes.as_chunks().0,
            scales: &view(&scales)?,
            zeros: zeros.as_deref(),
        };
        if matrix.repack_into(kind, out)? <= SCALES_ERROR_MAX {
            return Ok(());
        }
        let why = "has scales beyond the range of f16; use the model that it was made from";
        Err(shards.invalid(&name, why))
    }

    fn name(&self, leaf: fn(&Leaves) -> &'static str) -> String {
        format!("{}.{}", self.module, leaf(&leaves(self.layout)))
    }

    fn has_bytes(&self) -> bool {
        self.codes.ends_with(&format!(".{BYTES}"))
    }

    fn dtype_of_codes(&self) -> Dtype {
        if self.has_bytes() { Dtype::I8 } else { Dtype::I32 }
    }

    fn code_layout(&self) -> CodeLayout {
        match self.layout {
            PackedLayout::Awq => CodeLayout::Awq,
            PackedLayout::Gptq { .. } => CodeLayout::Gptq,
            PackedLayout::CompressedTensors => CodeLayout::CompressedTensors,
        }
    }

    fn fields<'a>(&self, bytes: &'a [u8]) -> Fields<'a> {
        Fields { words: bytes.as_chunks().0, bits: self.scheme.bits, layout: self.code_layout() }
    }

    /// Returns the zero point of a symmetric weight.
    fn middle(&self) -> u8 {
        1 << (self.scheme.bits - 1)
    }

    /// Returns the inputs that share a scale.
    fn group(&self) -> usize {
        self.scheme.group.unwrap_or(self.dims[1])
    }

    fn groups(&self) -> usize {
        self.dims[1].div_ceil(self.group())
    }

    fn check_shapes(&self, shards: &Shards) -> Result<()> {
        let ([rows, width], bits) = (self.dims, self.scheme.bits);
        let (groups, words) = (self.groups(), words(rows, bits));
        let (scales, zeros) = (self.name(|it| it.scales), self.name(|it| it.zeros));
        let [of_scales, of_zeros] = match self.layout {
            PackedLayout::Awq | PackedLayout::Gptq { .. } => [[groups, rows], [groups, words]],
            PackedLayout::CompressedTensors if self.has_unpacked_zeros(shards) => {
                [[rows, groups]; 2]
            }
            PackedLayout::CompressedTensors => [[rows, groups], [words, groups]],
        };
        let has_zeros = shards.has(&zeros) || !self.scheme.symmetric;
        let zeros = has_zeros.then_some((&zeros, of_zeros.to_vec()));
        let divisors = self.divisors.as_ref().map(|name| (name, vec![width]));
        for (name, expected) in
            [(&scales, of_scales.to_vec())].into_iter().chain(zeros).chain(divisors)
        {
            if !shards.has(name) {
                let why = format!("needs `{}`, which is missing", name.escape_debug());
                return Err(shards.invalid(&self.codes, &why));
            }
            let found = shards.shape(name)?;
            if found != expected {
                let why = format!(
                    "is {found:?}, expected {expected:?} for a weight of {:?} in {bits} bits and groups of {}; \
                     check the bits and `group_size` in config.json",
                    self.dims,
                    self.group()
                );
                return Err(shards.invalid(name, &why));
            }
        }
        shards.unread_bytes(&self.codes, self.dtype_of_codes())?;
        shards.unread(&scales).map(drop)
    }

    /// Returns the group of each input. Groups must be consecutive unless the scheme permutes them.
    fn groups_of_inputs(&self, shards: &Shards) -> Result<Vec<usize>> {
        let ([rows, width], group) = (self.dims, self.group());
        let shape = format!("{}.{SHAPE}", self.module);
        if shards.has(&shape) && integers(shards, &shape)? != [rows as i64, width as i64] {
            return Err(
                shards.invalid(&shape, &format!("is not {:?}, the shape of the codes", self.dims))
            );
        }
        let (name, consecutive) =
            (self.name(|it| it.groups), Vec::from_iter((0..width).map(|at| at / group)));
        if !shards.has(&name) {
            let why =
                format!("needs `{}`, since config.json permutes its groups", name.escape_debug());
            return if self.scheme.is_permuted {
                Err(shards.invalid(&self.codes, &why))
            } else {
                Ok(consecutive)
            };
        }
        let found = integers(shards, &name)?;
        // compressed-tensors fills the tensor with −1 until it reorders.
        if self.layout == PackedLayout::CompressedTensors && found == vec![-1; width] {
            return Ok(consecutive);
        }
        let known = |it: i64| usize::try_from(it).ok().filter(|it| *it < self.groups());
        let found = found.into_iter().map(known).collect::<Option<Vec<_>>>();
        let why = match found.filter(|it| it.len() == width) {
            Some(found) if self.scheme.is_permuted || found == consecutive => return Ok(found),
            Some(_) => format!(
                "does not put the {width} inputs into consecutive groups of {group}, as config.json says; \
                 check `desc_act` and `static_groups`, or `actorder`"
            ),
            None => format!("does not give each of {width} inputs one of {} groups", self.groups()),
        };
        Err(shards.invalid(&name, &why))
    }

    fn has_unpacked_zeros(&self, shards: &Shards) -> bool {
        self.layout == PackedLayout::CompressedTensors
            && shards.dtype(&self.name(|it| it.zeros)) == Some(Dtype::I8)
    }

    /// Reads the zero points, in the order of the scales. A symmetric weight's zero points are only checked.
    fn zeros(&self, shards: &Shards) -> Result<Option<Vec<u8>>> {
        let (name, middle) = (self.name(|it| it.zeros), self.middle());
        if !shards.has(&name) {
            return Ok(None);
        }
        let zeros = if self.has_unpacked_zeros(shards) {
            let signed = shards.bytes(&name, Dtype::I8)?.into_iter();
            Vec::from_iter(signed.map(|it| it.wrapping_add(middle)))
        } else {
            self.unpack_zeros(shards.bytes(&name, Dtype::I32)?)
        };
        if zeros.iter().any(|it| it / 2 >= middle) {
            let why = format!("has a zero point outside -{middle} to {}", middle - 1);
            return Err(shards.invalid(&name, &why));
        }
        if !self.scheme.symmetric {
            return Ok(Some(zeros));
        }
        // Symmetric files of GPTQ have the middle or one less, whichever version they name.
        let is_gptq = matches!(self.layout, PackedLayout::Gptq { .. });
        let expected = if is_gptq && zeros[0] == middle - 1 { middle - 1 } else { middle };
        if zeros.iter().all(|it| *it == expected) {
            return Ok(None);
        }
        let why = format!(
            "has zero points other than {middle}, though config.json says that they are symmetric"
        );
        Err(shards.invalid(&name, &why))
    }

    /// Returns the zero points in `bytes`. For an asymmetric weight, it adds the 1 that GPTQ has subtracted
    /// from each zero point.
    fn unpack_zeros(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        let (bits, counts) = (self.scheme.bits, [self.dims[0], self.groups()]);
        if self.scheme.symmetric || self.layout != (PackedLayout::Gptq { zeros_minus_one: true }) {
            return self.fields(&bytes).zeros(counts);
        }
        if bits == 3 {
            return self.fields(&bytes).zeros(counts).into_iter().map(|it| (it + 1) % 8).collect();
        }
        // With other sizes GPTQModel subtracts from whole words, so a zero point of 0 borrows from its neighbour.
        for word in bytes.as_chunks_mut().0 {
            *word = u32::from_le_bytes(*word).wrapping_add(ones(bits)).to_le_bytes();
        }
        self.fields(&bytes).zeros(counts)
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
