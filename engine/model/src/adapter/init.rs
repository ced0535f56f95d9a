//! Initialisation of new adapters, as in PEFT.

use std::collections::BTreeMap;
use std::f64::consts::TAU;

use fleetune_compute::tensor::{DType, Device, Tensor};
use fleetune_spec::peft::copies::is_classifier;
use fleetune_spec::peft::{AdaptedModule, AdapterLayout, AdapterShape, ModuleKind, Spelling};
use fleetune_spec::recipe::LoraInit;
use fleetune_spec::{AdapterConfig, ModelSpec};
use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use rayon::prelude::*;

use super::copies::copies;
use super::placeholder::placeholder;
use super::tower_layers::TowerLayer;
use super::towers::refused;
use super::{Adapter, Layer, LoraLayer, ScaleLayer};
use crate::base::ModuleId;
use crate::{EngineError, Result, SCORE};

/// Random stream of a tower's first module, beyond those of any text model.
const TOWER_STREAMS: u64 = 1 << 32;

impl Adapter {
    /// Creates a new adapter. Each module has its own random stream of `seed`, so its values do not
    /// depend on the number of threads. [`crate::Model::attach`] computes values that
    /// depend on the base weight (magnitudes, PiSSA, OLoRA).
    ///
    /// # Errors
    /// If the configuration selects no module of the model, or an unsupported initialisation.
    pub fn initialize(spec: &ModelSpec, config: AdapterConfig, seed: u64) -> Result<Self> {
        let (config, layout) = plan(spec, config)?;
        let layer = |(stream, module): (usize, &AdaptedModule)| -> Result<(String, Layer)> {
            let mut rng = ChaCha12Rng::seed_from_u64(seed);
            rng.set_stream(stream as u64);
            let layer = match module.shape {
                AdapterShape::Scale { feedforward } => {
                    let shape = scale_shape(module, feedforward);
                    let scale = (Tensor::zeros(&shape, DType::F32, &Device::Cpu)? + 1.0)?;
                    Layer::Scale(ScaleLayer { scale, feedforward })
                }
                AdapterShape::Lora { r, scaling } => {
                    Layer::Lora(lora(&config, module, r, scaling, &mut rng)?)
                }
            };
            Ok((module.name.clone(), layer))
        };
        let layers = layout.modules.par_iter().enumerate().map(layer);
        let layers = layers.collect::<Result<BTreeMap<_, _>>>()?;
        Ok(Self::of(config, layers, None))
    }

    /// Returns the adapter of [`Self::initialize`] without values, as [`super::load_shapes`] does.
    ///
    /// # Errors
    /// As [`Self::initialize`].
    pub fn initialize_shapes(spec: &ModelSpec, config: AdapterConfig) -> Result<Self> {
        let (config, layout) = plan(spec, config)?;
        let layers = layer_shapes(&config, &layout)?;
        Ok(Self::of(config, layers, None))
    }

    /// Returns what [`super::load_shapes`] would give for an adapter with `config` that was trained
    /// on `spec`.
    ///
    /// # Errors
    /// If the configuration does not fit the model.
    pub fn expected_shapes(spec: &ModelSpec, config: AdapterConfig) -> Result<Self> {
        let has_score = is_classifier(&config);
        let config = AdapterConfig { spelling: Spelling::of(spec), ..config };
        let mut bare = Self::of(config.resolved(spec).map_err(refused)?, BTreeMap::new(), None);
        bare.take_score();
        let config = bare.into_parts().config;
        let layers = layer_shapes(&config, &config.layout(spec).map_err(refused)?)?;
        let copies = copies(&config, spec, |module| layers.contains_key(module));
        let score = has_score.then(|| (SCORE.to_owned(), vec![1, spec.hidden_size]));
        let saved = copies.into_iter().map(|(name, shape, _)| (name, shape)).chain(score);
        let saved = saved.map(|(name, shape)| Ok((name, placeholder(&shape)?)));
        Ok(Self::of(config, layers, Some(saved.collect::<Result<_>>()?)))
    }
}

/// Creates new pairs for modules of a tower, each from its own random stream of `seed`.
pub(super) fn tower_layers(
    config: &AdapterConfig,
    modules: &[(ModuleId, AdaptedModule)],
    seed: u64,
) -> Result<Vec<TowerLayer>> {
    let mut layers = Vec::new();
    for (id, module) in modules {
        let AdapterShape::Lora { r, scaling } = module.shape else {
            return Err(EngineError::internal("a tower takes only LoRA"));
        };
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        rng.set_stream(TOWER_STREAMS + id.0 as u64);
        let pair = lora(config, module, r, scaling, &mut rng)?;
        layers.push(TowerLayer { id: *id, name: module.name.clone(), pair });
    }
    Ok(layers)
}

/// Resolves the configuration of a new adapter, and checks its ranks against its initialisation.
fn plan(spec: &ModelSpec, config: AdapterConfig) -> Result<(AdapterConfig, AdapterLayout)> {
    let config = AdapterConfig { spelling: Spelling::of(spec), ..config };
    let config = config.resolved(spec).map_err(refused)?;
    config.names_fit(spec).map_err(refused)?;
    let layout = config.layout(spec).map_err(refused)?;
    for AdaptedModule { name, out_features, in_features, shape, .. } in &layout.modules {
        let AdapterShape::Lora { r, .. } = shape else { continue };
        let most = out_features.min(in_features);
        let expected = match config.init_lora_weights {
            LoraInit::Orthogonal if !r.is_multiple_of(2) => {
                "an even rank where `init_lora_weights` is orthogonal".to_owned()
            }
            // A QR decomposition has no more columns than that.
            LoraInit::Olora if r > most => format!(
                "at most {most} for `{name}` where `init_lora_weights` is olora; lower it, or \
                 name that layer in `rank_pattern` or `exclude_modules`"
            ),
            _ => continue,
        };
        return Err(EngineError::input(format!("adapter: `r` is {r}, expected {expected}")));
    }
    Ok((config, layout))
}

fn scale_shape(module: &AdaptedModule, feedforward: bool) -> [usize; 2] {
    if feedforward { [1, module.in_features] } else { [module.out_features, 1] }
}

fn layer_shapes(config: &AdapterConfig, layout: &AdapterLayout) -> Result<BTreeMap<String, Layer>> {
    let layer = |module: &AdaptedModule| {
        let layer = match module.shape {
            AdapterShape::Scale { feedforward } => {
                let scale = placeholder(&scale_shape(module, feedforward))?;
                Layer::Scale(ScaleLayer { scale, feedforward })
            }
            AdapterShape::Lora { r, scaling } => Layer::Lora(LoraLayer {
                a: placeholder(&[module.experts * r, module.in_features])?,
                b: placeholder(&[module.experts * module.out_features, r])?,
                bias: config.lora_bias.then(|| placeholder(&[module.out_features])).transpose()?,
                magnitude: None,
                scaling,
                embedding: module.kind == ModuleKind::Embedding,
            }),
        };
        Ok((module.name.clone(), layer))
    };
    layout.modules.iter().map(layer).collect()
}

fn lora(
    config: &AdapterConfig,
    module: &AdaptedModule,
    r: usize,
    scaling: f64,
    rng: &mut ChaCha12Rng,
) -> Result<LoraLayer> {
    let (out, inp) = (module.out_features, module.in_features);
    let (a_shape, b_shape) = ((module.experts * r, inp), (module.experts * out, r));
    let embedding = module.kind == ModuleKind::Embedding;
    let zeros = |shape: (usize, usize)| Tensor::zeros(shape, DType::F32, &Device::Cpu);
    let draw = |shape: (usize, usize), number: &mut dyn FnMut() -> f64| {
        let elements = (0..shape.0 * shape.1).map(|_| number() as f32).collect();
        Tensor::from_vec::<f32>(elements, shape, &Device::Cpu)
    };
    // `kaiming_uniform(a=√5)`: uniform within ±1/√fan_in.
    let uniform = |shape: (usize, usize), rng: &mut ChaCha12Rng| {
        let bound = 1.0 / (shape.1 as f64).sqrt();
        draw(shape, &mut || (2.0 * unit_uniform(rng) - 1.0) * bound)
    };
    let (a, b) = match config.init_lora_weights {
        // For embeddings PEFT initialises A with zeros and B with a normal distribution.
        LoraInit::Default | LoraInit::Gaussian if embedding => {
            (zeros((r, inp))?, draw((out, r), &mut || normal(rng))?)
        }
        LoraInit::NonZero if embedding => {
            (draw((r, inp), &mut || normal(rng))?, draw((out, r), &mut || normal(rng))?)
        }
        LoraInit::Default
        | LoraInit::Pissa { .. }
        | LoraInit::Olora
        | LoraInit::Eva
        | LoraInit::Loftq => (uniform(a_shape, rng)?, zeros(b_shape)?),
        // In PEFT the ranks of all experts are the inputs of one B.
        LoraInit::NonZero => {
            (uniform(a_shape, rng)?, uniform((out, module.experts * r), rng)?.reshape(b_shape)?)
        }
        LoraInit::Gaussian => (draw(a_shape, &mut || normal(rng) / r as f64)?, zeros(b_shape)?),
        LoraInit::Orthogonal => orthogonal(r, out, inp, rng)?,
    };
    let bias = config.lora_bias.then(|| match config.init_lora_weights {
        LoraInit::NonZero => {
            let bound = 1.0 / (r as f64).sqrt();
            let elements: Vec<f32> =
                (0..out).map(|_| ((2.0 * unit_uniform(rng) - 1.0) * bound) as f32).collect();
            Tensor::from_vec(elements, out, &Device::Cpu)
        }
        _ => Tensor::zeros(out, DType::F32, &Device::Cpu),
    });
    Ok(LoraLayer { a, b, bias: bias.transpose()?, magnitude: None, scaling, embedding })
}

/// Initialises A and B with random combinations of alternate rows of an orthonormal basis, so that
/// B·A is zero although neither factor is (PEFT's `orthogonal_init`).
fn orthogonal(r: usize, out: usize, inp: usize, rng: &mut ChaCha12Rng) -> Result<(Tensor, Tensor)> {
    let mut basis: Vec<Vec<f64>> = Vec::new();
    while basis.len() < r {
        let mut row: Vec<f64> = (0..r).map(|_| normal(rng)).collect();
        // Orthogonalise twice, because rounding leaves an error after the first time.
        for _ in 0..2 {
            for other in &basis {
                let along: f64 = row.iter().zip(other).map(|(x, y)| x * y).sum();
                row.iter_mut().zip(other).for_each(|(x, y)| *x -= along * y);
            }
        }
        let length = row.iter().map(|x| x * x).sum::<f64>().sqrt();
        if length > 1e-6 {
            basis.push(row.into_iter().map(|x| x / length).collect());
        }
    }
    let mut mixed = |rows: usize, parity: usize| -> Vec<Vec<f64>> {
        let half: Vec<&Vec<f64>> = basis.iter().skip(parity).step_by(2).collect();
        let mix = |rng: &mut ChaCha12Rng| {
            let mut sum = vec![0.0; r];
            for part in &half {
                let weight = normal(rng) / 10.0;
                sum.iter_mut().zip(*part).for_each(|(sum, x)| *sum += weight * x);
            }
            sum
        };
        (0..rows).map(|_| mix(rng)).collect()
    };
    let flat = |rows: Vec<Vec<f64>>| rows.into_iter().flatten().map(|x| x as f32).collect();
    let a: Vec<f32> = flat(mixed(inp, 0));
    let b: Vec<f32> = flat(mixed(out, 1));
    let a = Tensor::from_vec(a, (inp, r), &Device::Cpu)?.t()?.contiguous()?;
    Ok((a, Tensor::from_vec(b, (out, r), &Device::Cpu)?))
}

/// Draws uniformly from [0, 1) with 53 random bits, the precision of f64.
fn unit_uniform(rng: &mut ChaCha12Rng) -> f64 {
    (rng.next_u64() >> 11) as f64 / (1u64 << 53) as f64
}

/// Draws from the standard normal distribution (Box-Muller).
fn normal(rng: &mut ChaCha12Rng) -> f64 {
    (-2.0 * (1.0 - unit_uniform(rng)).ln()).sqrt() * (TAU * unit_uniform(rng)).cos()
}
