//! Weight files of noise, for measuring speed at real shapes.
//!
//! Drawing and quantising 8 billion weights takes a CPU many minutes. Here a small pool is drawn and
//! encoded once, and tensors are pieces of it from random places, so writing is as fast as the disk.
//! Matrices have the standard deviation of transformers' initialisation; norms are 1 and biases 0.

use std::path::Path;

use fleetune_compute::quant::{Absmax, FourBit, FourBitKind, Mxfp4, dynamic8, nf4};
use fleetune_spec::model_spec::{ModuleId, ModuleRole, ModuleSpec};
use fleetune_spec::vision::{StoredWeight, TowerGraph, VisionSpec};
use fleetune_spec::{ModelSpec, StoredWeights};
use half::bf16;
use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use safetensors::tensor::Dtype;
use serde_json::json;

use crate::weights::bitsandbytes::STATE;
use crate::weights::files::{CONFIG, SINGLE};
use crate::weights::mxfp4::{BLOCKS, SCALES};
use crate::weights::source::read_config;
use crate::weights::tensor_file::{TensorEntry, TensorFile};
use crate::{EngineError, Result};

const DEVIATION: f32 = 0.02;
/// Elements of the pool.
const POOL: usize = 1 << 17;
/// Twice a prime, so that pieces do not line up with rows.
const PIECE_BYTES: usize = 2 * 509;
/// The usual largest magnitude among 64 weights.
const ABSMAX: f32 = 2.6 * DEVIATION;
/// The power of two, plus 127, that gives uniform codes of MXFP4 about [`DEVIATION`].
const MXFP4_EXPONENT: u8 = 120;

/// The content of a tensor.
enum Filling {
    /// Noise in bf16.
    Floats,
    /// Noise in NF4.
    Codes,
    /// Bytes of any value.
    Uniform,
    /// These bytes, repeated.
    Pattern(Vec<u8>),
}

type Part = (TensorEntry, Filling);

/// Writes weights for `spec` into `folder`, as bf16, or as its `quantization_config` says for MXFP4 and
/// for NF4 with double quantisation. A vision tower in the folder's `config.json` gets bf16.
///
/// # Errors
/// [`EngineError::io`], and those of reading the tower's configuration.
pub fn write_noise_weights(spec: &ModelSpec, folder: &Path) -> Result<()> {
    let mut parts = parts_of(spec);
    if let Some(tower) = read_config(&folder.join(CONFIG), VisionSpec::from_hf_config)? {
        parts.extend(tower_parts(&tower.graph()));
    }
    write(&folder.join(SINGLE), parts)
}

/// Returns the bytes of the text model's tensors that [`write_noise_weights`] writes.
#[must_use]
pub fn noise_bytes(spec: &ModelSpec) -> u64 {
    parts_of(spec).iter().map(|(entry, _)| entry.bytes() as u64).sum()
}

/// Creates `folder` with a LoRA adapter on all linear layers of `spec`.
///
/// # Errors
/// [`EngineError::io`].
pub fn write_noise_adapter(spec: &ModelSpec, rank: usize, folder: &Path) -> Result<()> {
    let mut parts = Vec::new();
    for ModuleSpec { name, shape, .. } in
        spec.modules().into_iter().filter(|module| module.role == ModuleRole::Linear)
    {
        for (factor, shape) in [("A", [rank, shape[1]]), ("B", [shape[0], rank])] {
            let name = format!("base_model.model.{name}.lora_{factor}.weight");
            parts.push(part(name, Dtype::BF16, &shape, Filling::Floats));
        }
    }
    let targets = spec.linear_names();
    let config =
        json!({"peft_type": "LORA", "r": rank, "lora_alpha": rank, "target_modules": targets});
    std::fs::create_dir(folder)
        .and_then(|()| std::fs::write(folder.join("adapter_config.json"), config.to_string()))
        .map_err(|error| EngineError::io(folder, error))?;
    write(&folder.join("adapter_model.safetensors"), parts)
}

fn part(name: String, dtype: Dtype, shape: &[usize], filling: Filling) -> Part {
    (TensorEntry { name, dtype, shape: shape.to_vec() }, filling)
}

fn constant(value: f32) -> Filling {
    Filling::Pattern(bf16::from_f32(value).to_le_bytes().into())
}

fn tower_parts(graph: &TowerGraph) -> Vec<Part> {
    let mut parts = Vec::new();
    for (id, module) in (0..).map(ModuleId).zip(graph.modules()) {
        let StoredWeight { name, shape, .. } = graph.stored_weight(id);
        let filling = match module.role {
            ModuleRole::Norm { unit_offset: false } => constant(1.0),
            // The bounds of a clamp let everything through.
            ModuleRole::Buffer if name.ends_with("_min") => constant(f32::NEG_INFINITY),
            ModuleRole::Buffer if name.ends_with("_max") => constant(f32::INFINITY),
            _ => Filling::Floats,
        };
        parts.push(part(name.clone(), Dtype::BF16, shape, filling));
        let bias = module.bias_tensor();
        parts.extend(bias.map(|(name, shape)| part(name, Dtype::BF16, &shape, constant(0.0))));
    }
    parts
}

fn parts_of(spec: &ModelSpec) -> Vec<Part> {
    let mut parts = Vec::new();
    for module in spec.stored_modules() {
        let name = module.weight_name();
        match (spec.stored, module.role) {
            (Some(StoredWeights::FourBit { .. }), _) if module.quantizes() => {
                parts.extend(nf4_parts(&name, &module.shape));
            }
            (Some(StoredWeights::Mxfp4), ModuleRole::Experts(experts)) => {
                let groups = [experts, module.shape[0] / experts, module.shape[1] / Mxfp4::BLOCK];
                let codes = [&groups[..], &[Mxfp4::BLOCK / 2]].concat();
                let exponents = Filling::Pattern(vec![MXFP4_EXPONENT]);
                parts.push(part(format!("{name}{BLOCKS}"), Dtype::U8, &codes, Filling::Uniform));
                parts.push(part(format!("{name}{SCALES}"), Dtype::U8, &groups, exponents));
            }
            (_, role) => {
                let filling = match role {
                    ModuleRole::Norm { unit_offset: false } => constant(1.0),
                    _ if module.shape.len() == 1 => constant(0.0),
                    _ => Filling::Floats,
                };
                parts.push(part(name, Dtype::BF16, &module.shape, filling));
            }
        }
        let bias = module.bias_tensor();
        parts.extend(bias.map(|(name, shape)| part(name, Dtype::BF16, &shape, constant(0.0))));
    }
    parts
}

/// Returns the tensors of one weight in the format of [`bitsandbytes`](super::bitsandbytes).
fn nf4_parts(name: &str, shape: &[usize]) -> [Part; 6] {
    let count: usize = shape.iter().product();
    let blocks = count.div_ceil(FourBit::BLOCK);
    let state = json!({
        "quant_type": "nf4", "blocksize": FourBit::BLOCK, "dtype": "bfloat16", "shape": shape,
        "nested_blocksize": Absmax::BLOCK, "nested_dtype": "float32", "nested_offset": ABSMAX,
    });
    let state = state.to_string().into_bytes();
    let floats = |suffix: &str, count: usize, values: &[f32]| {
        let bytes = values.iter().flat_map(|value| value.to_le_bytes()).collect();
        part(format!("{name}.{suffix}"), Dtype::F32, &[count], Filling::Pattern(bytes))
    };
    [
        part(name.into(), Dtype::U8, &[count.div_ceil(2), 1], Filling::Codes),
        part(format!("{name}.absmax"), Dtype::U8, &[blocks], Filling::Uniform),
        floats("nested_absmax", blocks.div_ceil(Absmax::BLOCK), &[ABSMAX / 4.0]),
        floats("nested_quant_map", 256, dynamic8().values()),
        floats("quant_map", 16, nf4().values()),
        part(format!("{name}{STATE}nf4"), Dtype::U8, &[state.len()], Filling::Pattern(state)),
    ]
}

fn write(path: &Path, mut parts: Vec<Part>) -> Result<()> {
    // The widest types come first, so that all tensors are aligned.
    parts.sort_by_key(|(entry, _)| std::cmp::Reverse(entry.dtype.bitsize()));
    let mut rng = ChaCha12Rng::seed_from_u64(0);
    // A sum of four uniform values is close to normal, and has a variance of 1/3.
    let mut draw = || {
        let sum: f32 =
            rng.next_u32().to_le_bytes().map(|byte| f32::from(byte) / 255.0).iter().sum();
        (sum - 2.0) * 3f32.sqrt() * DEVIATION
    };
    let values: Vec<f32> = (0..POOL).map(|_| draw()).collect();
    let floats: Vec<u8> = values.iter().flat_map(|it| bf16::from_f32(*it).to_le_bytes()).collect();
    let codes = FourBit::encode(&values, FourBitKind::Nf4, false);
    let mut uniform = vec![0; POOL];
    rng.fill_bytes(&mut uniform);
    let entries: Vec<_> = parts.iter().map(|(entry, _)| entry.clone()).collect();
    let mut file = TensorFile::create(path, &entries)?;
    for (entry, filling) in &parts {
        let mut left = entry.bytes();
        let repeated = match filling {
            Filling::Pattern(bytes) => bytes.repeat(PIECE_BYTES.div_ceil(bytes.len())),
            Filling::Floats | Filling::Codes | Filling::Uniform => Vec::new(),
        };
        while left > 0 {
            let piece = match filling {
                Filling::Floats => piece_of(&floats, &mut rng),
                Filling::Codes => piece_of(codes.codes(), &mut rng),
                Filling::Uniform => piece_of(&uniform, &mut rng),
                Filling::Pattern(_) => &repeated[..],
            };
            let piece = &piece[..piece.len().min(left)];
            file.write(piece)?;
            left -= piece.len();
        }
    }
    file.finish()
}

/// Returns a piece that starts at a random even place.
fn piece_of<'a>(pool: &'a [u8], rng: &mut ChaCha12Rng) -> &'a [u8] {
    let start = 2 * (rng.next_u32() as usize % ((pool.len() - PIECE_BYTES) / 2));
    &pool[start..start + PIECE_BYTES]
}

#[cfg(test)]
mod tests {
    use fleetune_compute::tensor::slices::view;

    use super::*;
    use crate::weights::source::spec_of;
    use crate::weights::weight_files::WeightFiles;

    #[test]
    fn matrices_of_every_format_read_as_centred_noise() {
        let nf4 = json!({"load_in_4bit": true, "bnb_4bit_use_double_quant": true});
        for (family, format) in [
            ("llama", json!(null)),
            ("qwen3_moe", nf4),
            ("gpt_oss", json!({"quant_method": "mxfp4"})),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let config = json!({
                "model_type": family, "hidden_size": 128, "intermediate_size": 128, "head_dim": 64,
                "moe_intermediate_size": 128, "num_local_experts": 2, "num_experts_per_tok": 1,
                "num_hidden_layers": 1, "num_attention_heads": 2, "num_key_value_heads": 2,
                "vocab_size": 128, "max_position_embeddings": 64, "quantization_config": format,
                "rms_norm_eps": 1e-5,
            });
            std::fs::write(folder.path().join("config.json"), config.to_string()).unwrap();
            let spec = spec_of(folder.path()).unwrap();
            write_noise_weights(&spec, folder.path()).unwrap();
            let files = WeightFiles::open(folder.path()).unwrap();
            for module in spec.modules().into_iter().filter(ModuleSpec::quantizes) {
                let matrix = files.read(&module.weight_name()).unwrap();
                let values = view(&matrix).unwrap();
                let mean = |of: fn(f32) -> f32| {
                    values.iter().map(|x| of(*x)).sum::<f32>() / values.len() as f32
                };
                let centre = mean(|x| x);
                let deviation = mean(|x| x * x).sqrt();
                assert!(centre.abs() < 1e-3, "{family} {}: {centre}", module.name);
                assert!(
                    (0.015..0.03).contains(&deviation),
                    "{family} {}: {deviation}",
                    module.name
                );
            }
        }
    }
}
