//! Writes a base model with its linear layers quantised, so that later runs need not quantise them.
//!
//! The file has the format that [`bitsandbytes`](super::bitsandbytes) reads, and replaces all
//! weight files in a copy of the model's folder. Loading it gives the same bits as loading the
//! original with the same quantisation. Names and shapes are canonical, and tensors that the text
//! model does not use, such as a vision tower's, are copied as they are.

use std::path::Path;

use fleetune_compute::quant::{Absmax, FourBit, Int8, Weight, dynamic8};
use fleetune_compute::tensor::slices::view;
use fleetune_spec::model_spec::ModuleSpec;
use fleetune_spec::phase::Phase;
use fleetune_spec::recipe::{self, FourBitType, Quantization};
use safetensors::tensor::Dtype;
use serde_json::json;

use crate::weights::bitsandbytes::STATE;
use crate::weights::files::invalid_file;
use crate::weights::fingerprint::ModelFingerprint;
use crate::weights::origin::{self, Origin, weight_file_sizes};
use crate::weights::quantize::read_weight;
use crate::weights::slabs::slabs;
use crate::weights::tensor_file::{TensorEntry, TensorFile};
use crate::weights::weight_files::WeightFiles;
use crate::{EngineError, Result};

/// Size of the JSON state of a 4-bit weight. The header is written before the state is known, so
/// the state is padded with spaces.
const STATE_BYTES: usize = 256;

/// Writes the weights of the safetensors folder `model` to the file `out`, quantised as `how` says.
/// Needs memory for one tensor.
///
/// # Errors
/// As [`Model::load`](crate::Model::load); also if the model is a GGUF file or quantised already.
pub fn write_quantized_base(model: &Path, how: Quantization, out: &Path) -> Result<()> {
    let files = WeightFiles::open(model)?;
    let modules = files.spec().modules().into_iter().filter(ModuleSpec::quantizes);
    let quantized: Vec<_> = modules.map(|module| module.weight_name()).collect();
    let is_linear = |(name, _): &(String, Vec<usize>)| quantized.contains(name);
    let (linears, others): (Vec<_>, Vec<_>) = files.tensors().into_iter().partition(is_linear);
    if !files.can_be_quantized() {
        return Err(invalid_file(model, "expected weights that are not quantised"));
    }
    let dtype = |name: &str| files.float_dtype(name).unwrap_or(Dtype::F32);
    // Floats come first, so that they are aligned for memory mapping.
    let dense = others.iter().map(|(name, shape)| entry(name, "", dtype(name), shape));
    let quantised = linears.iter().flat_map(|(name, shape)| entries_of(name, shape, how));
    let unused = files.unused().map(|(part, dtype)| entry(&part.name, "", dtype, &part.shape));
    let entries: Vec<_> = dense.chain(quantised).chain(unused).collect();
    let fingerprint = ModelFingerprint::of(model)?;
    let origin = json!(Origin { fingerprint, file_sizes: weight_file_sizes(model)? });
    let mut file = TensorFile::create_with(out, &entries, Some((origin::KEY, origin.to_string())))?;
    let phase = Phase::begin("quantising the base model", linears.len());
    for (name, shape) in &others {
        for rows in slabs([shape[0], shape[1..].iter().product()]) {
            file.write_floats(&view(&files.read_rows(name, rows)?)?, dtype(name))?;
        }
    }
    for (name, shape) in &linears {
        let unexpected = || EngineError::internal(format!("{how:?} does not quantise `{name}`"));
        let Weight::Quantized(matrix) = read_weight(&files, name, how)? else {
            return Err(unexpected());
        };
        match (how, matrix.storage().as_four_bit(), matrix.storage().as_int8()) {
            (Quantization::FourBit(four), Some(weight), _) => {
                write_four_bit(&mut file, weight, four, shape)?;
            }
            (.., Some(weight)) => write_int8(&mut file, weight)?,
            _ => return Err(unexpected()),
        }
        phase.advance();
    }
    files.copy_unused(&mut file, &|_| Ok(None))?;
    file.finish()
}

fn entry(name: &str, suffix: &str, dtype: Dtype, shape: &[usize]) -> TensorEntry {
    TensorEntry { name: format!("{name}{suffix}"), dtype, shape: shape.to_vec() }
}

/// Returns the tensors that store one quantised weight, in the order in which they are written.
fn entries_of(name: &str, shape: &[usize], how: Quantization) -> Vec<TensorEntry> {
    let Quantization::FourBit(four) = how else {
        let module = name.trim_end_matches(".weight");
        return vec![
            entry(name, "", Dtype::I8, shape),
            entry(module, ".SCB", Dtype::F32, &shape[..1]),
        ];
    };
    let count: usize = shape.iter().product();
    let blocks = count.div_ceil(FourBit::BLOCK);
    let mut entries = vec![
        entry(name, "", Dtype::U8, &[count.div_ceil(2), 1]),
        entry(name, ".quant_map", Dtype::F32, &[16]),
        entry(name, ".absmax", if four.double { Dtype::U8 } else { Dtype::F32 }, &[blocks]),
    ];
    if four.double {
        entries.push(entry(name, ".nested_absmax", Dtype::F32, &[blocks.div_ceil(Absmax::BLOCK)]));
        entries.push(entry(name, ".nested_quant_map", Dtype::F32, &[256]));
    }
    entries.push(entry(name, &format!("{STATE}{}", type_name(four)), Dtype::U8, &[STATE_BYTES]));
    entries
}

fn type_name(four: recipe::FourBit) -> &'static str {
    match four.kind {
        FourBitType::Nf4 => "nf4",
        FourBitType::Fp4 => "fp4",
    }
}

fn write_four_bit(
    file: &mut TensorFile,
    weight: &FourBit,
    four: recipe::FourBit,
    shape: &[usize],
) -> Result<()> {
    let mut state = json!({
        "quant_type": type_name(four), "blocksize": weight.block(), "dtype": "float32", "shape": shape,
    });
    file.write(weight.codes())?;
    file.write_f32(weight.kind().codebook().values())?;
    match weight.absmax() {
        Absmax::Plain(all) => file.write_f32(all)?,
        Absmax::Double { rest, offset } => {
            file.write(rest.codes())?;
            file.write_f32(rest.absmax())?;
            file.write_f32(dynamic8().values())?;
            state["nested_blocksize"] = Absmax::BLOCK.into();
            state["nested_offset"] = f64::from(*offset).into();
        }
    }
    file.write(format!("{:STATE_BYTES$}", state.to_string()).as_bytes())
}

fn write_int8(file: &mut TensorFile, weight: &Int8) -> Result<()> {
    file.write_elements(weight.codes(), i8::to_le_bytes)?;
    file.write_f32(weight.absmax())
}
