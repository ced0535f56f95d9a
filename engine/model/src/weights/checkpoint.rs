//! Tensors of a safetensors folder by their names in the files, whatever their number format. A
//! quantised weight and the tensors with its scales count as one.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use fleetune_compute::quant::{QuantizedMatrix, QuantizedStorage};
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::loading::load_part;
use fleetune_compute::tensor::slices::first_non_finite;
use fleetune_spec::model_spec::packed::blocks::{BlockFormat, with_blocks};
use fleetune_spec::model_spec::packed::{PackedConfig, PackedLayout};
use fleetune_spec::model_spec::{ModuleRole, ModuleSpec};
use fleetune_spec::{ModelSpec, progress};
use rayon::prelude::*;
use safetensors::tensor::Dtype;

use crate::Result;
use crate::weights::bitsandbytes::{self, Bitsandbytes};
use crate::weights::files::Shard;
use crate::weights::fp8::{self, Factors, Fp8};
use crate::weights::integers::{self, Integers};
use crate::weights::mxfp4::{BLOCKS, SCALES, UnreadMxfp4};
use crate::weights::part::{Part, one_by_one};
use crate::weights::shards::{PART, Shards};
use crate::weights::unread::Transposed;

/// Rows of a transposed matrix that one core reads at a time. In the file they are columns.
const TRANSPOSED_ROWS: usize = 64;
/// Places at which compressed-tensors quantises activations and the KV cache. Their scales are not used.
const ACTIVATIONS: [&str; 5] = ["input", "output", "q", "k", "v"];

/// What `config.json` says of the number formats.
#[derive(Debug)]
pub(crate) struct FormatSettings {
    /// Rows and width of the blocks of transformers' FP8.
    pub(crate) fp8_block: Option<[usize; 2]>,
    pub(crate) packed: Option<PackedConfig>,
}

impl FormatSettings {
    fn compressed_tensors(&self) -> Option<&PackedConfig> {
        self.packed.as_ref().filter(|it| it.layout == PackedLayout::CompressedTensors)
    }

    /// Returns whether the tensor `name` is a weight of compressed-tensors with a code in each byte.
    fn has_codes_in(&self, name: &str, dtype: Option<Dtype>) -> bool {
        self.compressed_tensors().is_some() && dtype == Some(Dtype::I8) && name.ends_with(".weight")
    }

    /// Returns the factors of the FP8 weight `name`.
    fn factors(&self, shards: &Shards, name: &str) -> Result<Factors> {
        let Some(config) = self.compressed_tensors() else {
            return Ok(Factors::of_transformers(self.fp8_block));
        };
        let block = config.fp8_block(name.strip_suffix(".weight").unwrap_or(name));
        let block =
            block.map_err(|error| shards.invalid(name, &format!("has no scheme: {error}")))?;
        Ok(Factors::of_compressed_tensors(block))
    }
}

/// Tensors of a model folder, quantised or not.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    pub(crate) shards: Shards,
    /// Quantised weights by name.
    formats: BTreeMap<String, Format>,
    settings: FormatSettings,
}

#[derive(Debug)]
enum Format {
    Bitsandbytes(Bitsandbytes),
    Fp8,
    Integers(Integers),
    Mxfp4(Arc<UnreadMxfp4>),
}

impl Format {
    /// Returns whether operations can use it without a conversion to floats.
    fn is_usable(&self) -> bool {
        match self {
            Self::Bitsandbytes(_) | Self::Mxfp4(_) => true,
            Self::Integers(weight) => weight.format().is_some(),
            Self::Fp8 => false,
        }
    }
}

/// Returns whether the library of a configuration may rescale channels. GPTQ never does, and the configuration of
/// compressed-tensors does not name its algorithm.
pub(crate) fn may_rescale(packed: &PackedConfig) -> bool {
    !matches!(packed.layout, PackedLayout::Gptq { .. })
}

impl Checkpoint {
    pub(crate) fn open(shards: &[Shard], settings: FormatSettings) -> Result<Self> {
        let shards = Shards::open(shards)?;
        let mut formats = BTreeMap::new();
        for (name, _, _) in shards.shapes() {
            let dtype = shards.dtype(name);
            if let Some((weight, format)) = Bitsandbytes::described_by(&shards, name)? {
                formats.insert(weight, Format::Bitsandbytes(format));
            } else if let Some(weight) = integers::weight_of_codes(name)
                .or_else(|| settings.has_codes_in(name, dtype).then(|| name.to_owned()))
            {
                formats.insert(
                    weight,
                    Format::Integers(Integers::open(&shards, name, settings.packed.as_ref())?),
                );
            } else if dtype == Some(Dtype::F8_E4M3) {
                formats.insert(name.to_owned(), Format::Fp8);
            } else if let (Some(weight), Some(Dtype::U8)) = (name.strip_suffix(BLOCKS), dtype) {
                let format = Format::Mxfp4(Arc::new(UnreadMxfp4::open(&shards, weight)?));
                formats.insert(weight.to_owned(), format);
            }
        }
        Ok(Self { shards, formats, settings })
    }

    /// Iterates over the tensors, each with its file. A quantised weight has the name and the shape
    /// that it would have as floats.
    pub(crate) fn tensors(&self) -> impl Iterator<Item = (Part, &Path)> {
        let own = self.shards.shapes().filter(|(name, ..)| !self.is_companion(name));
        own.map(|(name, shape, file)| {
            let of_codes = integers::weight_of_codes(name);
            let weight = of_codes.as_deref().or(name.strip_suffix(BLOCKS)).unwrap_or(name);
            let part = match self.formats.get(weight) {
                Some(Format::Bitsandbytes(it)) => {
                    Part { quantized: true, ..Part::whole(name, it.shape().unwrap_or(shape)) }
                }
                Some(Format::Integers(it)) => {
                    Part { quantized: true, ..Part::whole(weight, &it.dims) }
                }
                Some(Format::Mxfp4(it)) => Part::whole(weight, &it.shape),
                _ => Part::whole(name, shape),
            };
            (part, file)
        })
    }

    /// Returns whether the tensor `name` has scales or metadata of a quantised weight.
    fn is_companion(&self, name: &str) -> bool {
        let format = |weight: Option<&str>| self.formats.get(weight?);
        matches!(format(fp8::owner(name).as_deref()), Some(Format::Fp8))
            || matches!(format(integers::owner(name).as_deref()), Some(Format::Integers(_)))
            || self.settings.compressed_tensors().is_some() && is_of_activations(name)
            || matches!(format(name.strip_suffix(SCALES)), Some(Format::Mxfp4(_)))
            || matches!(
                format(bitsandbytes::owner(&self.shards, name).as_deref()),
                Some(Format::Bitsandbytes(_))
            )
    }

    /// Returns a packed checkpoint's `spec` with the blocks that these files give, which its configuration
    /// only predicts. It stays as it is if a weight is missing.
    pub(crate) fn with_own_blocks(&self, spec: ModelSpec) -> ModelSpec {
        let canonical = |(part, _): (Part, &Path)| {
            Some((
                spec.canonical_name(&part.name)?,
                self.integers(&part.name).and_then(Integers::format),
            ))
        };
        let found = BTreeMap::from_iter(self.tensors().filter_map(canonical));
        let modules = spec.modules().into_iter().filter(ModuleSpec::quantizes);
        match modules.map(|module| block_format(&module, &found)).collect::<Option<Vec<_>>>() {
            Some(formats) => with_blocks(spec, &formats),
            None => spec,
        }
    }

    fn integers(&self, name: &str) -> Option<&Integers> {
        if let Format::Integers(weight) = self.formats.get(name)? { Some(weight) } else { None }
    }

    /// Returns the dtype of `name`; for a quantised weight, its dtype before quantization.
    pub(crate) fn dtype(&self, name: &str) -> Option<Dtype> {
        match self.formats.get(name) {
            None => self.shards.dtype(name),
            Some(Format::Bitsandbytes(format)) => Some(format.dtype()),
            Some(Format::Integers(weight)) => weight.dtype(&self.shards),
            Some(Format::Fp8 | Format::Mxfp4(_)) => Some(Dtype::BF16),
        }
    }

    /// Returns whether the tensor `name` is stored without scales.
    pub(crate) fn is_plain(&self, name: &str) -> bool {
        !self.formats.contains_key(name)
    }

    /// Returns whether bitsandbytes quantised any weight.
    pub(crate) fn has_bitsandbytes(&self) -> bool {
        self.formats.values().any(|format| matches!(format, Format::Bitsandbytes(_)))
    }

    /// Returns whether the weights are integers of a library that may rescale their channels.
    pub(crate) fn may_be_rescaled(&self) -> bool {
        self.settings.packed.as_ref().is_some_and(may_rescale)
            && self.formats.values().any(|format| matches!(format, Format::Integers(_)))
    }

    /// Iterates over the modules of `spec` whose weights have the factors by which AWQ divides their
    /// input, each with the name of that tensor.
    pub(crate) fn divided_modules<'a>(
        &'a self,
        spec: &'a ModelSpec,
    ) -> impl Iterator<Item = (String, &'a str)> {
        self.formats.keys().filter_map(|name| {
            let divisors = self.integers(name)?.divisors.as_deref()?;
            Some((spec.canonical_name(name)?.strip_suffix(".weight")?.to_owned(), divisors))
        })
    }

    /// Reads the factors of [`Self::divided_modules`].
    pub(crate) fn input_divisors(&self, spec: &ModelSpec) -> Result<BTreeMap<String, Tensor>> {
        let read = |(module, name)| Ok((module, self.shards.read(name)?.flatten_all()?));
        self.divided_modules(spec).map(read).collect()
    }

    /// Returns whether any weight has a format that operations can use without converting it.
    pub(crate) fn has_usable_format(&self) -> bool {
        self.formats.values().any(Format::is_usable)
    }

    /// Returns whether operations can use the tensor `name` in its quantised format.
    pub(crate) fn is_usably_quantized(&self, name: &str) -> bool {
        self.formats.get(name).is_some_and(Format::is_usable)
    }

    /// Checks the number format of `part`, and reads none of its elements.
    pub(crate) fn check(&self, part: &Part) -> Result<()> {
        match self.formats.get(&part.name) {
            Some(Format::Bitsandbytes(format)) => format.check(&self.shards, &part.name),
            Some(Format::Integers(weight)) => weight.check(&self.shards),
            Some(_) => self.unread(part).map(drop),
            None => self.shards.unread(&part.name).map(drop),
        }
    }

    /// Reads the matrix that consists of `parts` without dequantising it; `None` unless all have
    /// one format that operations can use.
    pub(crate) fn read_quantized(&self, parts: &[Part]) -> Result<Option<QuantizedMatrix>> {
        let packed = parts.iter().map(|part| self.integers(&part.name)).collect::<Option<Vec<_>>>();
        if let Some(all @ [first, ..]) = packed.as_deref() {
            let blocks = Integers::read_blocks(&self.shards, all)?;
            return Ok(blocks.map(|blocks| QuantizedMatrix::new(blocks, first.dims[1])));
        }
        let mut matrices = Vec::new();
        for Part { name, .. } in parts {
            matrices.push(match self.formats.get(name) {
                None | Some(Format::Fp8 | Format::Integers(_)) => return Ok(None),
                Some(Format::Bitsandbytes(format)) => format.read(&self.shards, name)?,
                Some(Format::Mxfp4(it)) => {
                    QuantizedMatrix::new(Arc::new(it.read(0, it.count())?), it.shape[1])
                }
            });
        }
        if matrices.len() == 1 { Ok(matrices.pop()) } else { bitsandbytes::stack(&matrices) }
    }

    /// Returns the elements of `part` in canonical order. They stay in the file, except for the
    /// formats of bitsandbytes and packed integers.
    pub(crate) fn unread(&self, part: &Part) -> Result<Arc<dyn QuantizedStorage>> {
        let (shards, name) = (&self.shards, part.name.as_str());
        let source: Arc<dyn QuantizedStorage> = match self.formats.get(name) {
            Some(Format::Mxfp4(weight)) => return Ok(weight.clone()),
            Some(Format::Bitsandbytes(format)) => format.read_storage(shards, name)?,
            Some(Format::Integers(weight)) => weight.read(shards)?,
            Some(Format::Fp8) => {
                Arc::new(Fp8::open(shards, name, self.settings.factors(shards, name)?)?)
            }
            // Transposing reads short runs, for which a system call each would be slow.
            None if part.transposed => shards.map_unread(name)?,
            None => Arc::new(shards.unread(name)?),
        };
        Ok(match part.shape[..] {
            [.., inner, out] if part.transposed => Arc::new(Transposed { source, inner, out }),
            _ => source,
        })
    }

    /// Reads a tensor without dimensions. It may be infinite, as the bound of a clamp that clamps nothing.
    ///
    /// # Errors
    /// If the file cannot be read, or the number is NaN.
    pub(crate) fn read_scalar(&self, part: &Part) -> Result<f32> {
        let mut number = [0.0_f32];
        self.unread(part)?.dequantize_into(0, &mut number)?;
        if number[0].is_nan() {
            return Err(self.shards.non_finite(&part.name, 0, number[0]));
        }
        Ok(number[0])
    }

    /// Reads `rows` of the matrix that consists of `parts` as f32, `[rows, width]`.
    ///
    /// # Errors
    /// If a file cannot be read, or an element is NaN or infinite.
    pub(crate) fn read(
        &self,
        parts: &[Part],
        rows: Range<usize>,
        width: usize,
    ) -> Result<Vec<f32>> {
        let (first, mut elements) = (rows.start * width, vec![0.0; rows.len() * width]);
        let mut end = 0;
        for part in parts {
            let begin = end;
            end += part.count();
            let (from, to) = (begin.max(first), end.min(rows.end * width));
            if from >= to {
                continue;
            }
            let (source, out) = (self.unread(part)?, &mut elements[from - first..to - first]);
            let task = width * if part.transposed { TRANSPOSED_ROWS } else { PART.div_ceil(width) };
            let failure = out.par_chunks_mut(task).enumerate().find_map_first(|(index, out)| {
                let start = from - begin + index * task;
                load_part(out, |out| source.dequantize_into(start, out)).err().or_else(|| {
                    let at = first_non_finite(out)?;
                    Some(self.shards.non_finite(&part.name, start + at, out[at]))
                })
            });
            if let Some(error) = failure {
                return Err(error);
            }
        }
        progress::advance();
        Ok(elements)
    }
}

/// Returns whether the tensor `name` has the scale or the zero point of one of [`ACTIVATIONS`].
fn is_of_activations(name: &str) -> bool {
    let leaf = name.rsplit('.').next().unwrap_or(name);
    let place = leaf.strip_suffix("_scale").or(leaf.strip_suffix("_zero_point"));
    place.is_some_and(|place| ACTIVATIONS.contains(&place))
}

/// Returns the format of the weight of `module`, given those of all tensors by their canonical names, in
/// which `None` stands for floats. Returns no format if the weight is missing.
fn block_format(
    module: &ModuleSpec,
    found: &BTreeMap<String, Option<BlockFormat>>,
) -> Option<Option<BlockFormat>> {
    let name = module.weight_name();
    let (ModuleRole::Experts(count), false) = (module.role, found.contains_key(&name)) else {
        return found.get(&name).copied();
    };
    let parts = one_by_one(&name, &module.shape, count);
    let formats =
        parts.iter().map(|part| found.get(&part.name).copied()).collect::<Option<Vec<_>>>()?;
    // One expert of floats makes floats of all.
    Some(formats.iter().all(Option::is_some).then(|| formats.into_iter().flatten().max()).flatten())
}
