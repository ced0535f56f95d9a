//! Creation of a model with random weights from a configuration.

use std::collections::BTreeMap;
use std::f64::consts::TAU;
use std::path::Path;
use std::sync::Arc;

use fleetune_compute::open_backend;
use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::{Device, Tensor};
use fleetune_spec::model_spec::ModuleRole;
use fleetune_spec::recipe::Quantization;
use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::decoder::Model;
use super::load::assemble;
use crate::Result;
use crate::weights::files::{CONFIG, invalid_file, read_json};
use crate::weights::quantize;
use crate::weights::source::{expected_tensors, spec_of};

/// Initial numbers of xIELU in transformers. The factors of both curves are 0.8.
const XIELU: [(&str, f32); 4] = [
    ("act_fn.alpha_p", 0.203_382_32),
    ("act_fn.alpha_n", -1.050_225_6),
    ("act_fn.beta", 0.5),
    ("act_fn.eps", -1e-6),
];

impl Model {
    /// Creates a model with the shape given by `config.json` in the folder `path`. Weights are
    /// drawn from `seed` with the distributions used by transformers: normal with standard
    /// deviation `initializer_range` (0.02 by default); norms are 1 and biases 0.
    ///
    /// # Errors
    /// [`crate::EngineError::input`] if the folder does not exist or the configuration is invalid.
    pub fn random(path: &Path, seed: u64) -> Result<Self> {
        Self::random_as(path, seed, Quantization::Float32)
    }

    /// Creates a model as [`Self::random`] does, with weights in the format `how`, see
    /// [`Self::load_as`].
    ///
    /// # Errors
    /// As [`Self::random`].
    pub fn random_as(path: &Path, seed: u64, how: Quantization) -> Result<Self> {
        random(path, open_backend(fleetune_spec::Device::Cpu, 0, how.activations())?, seed, how)
    }
}

fn random(path: &Path, ops: Arc<dyn Backend>, seed: u64, how: Quantization) -> Result<Model> {
    let spec = spec_of(path)?;
    let deviation = initializer_range(&path.join(CONFIG))?;
    let streams = expected_tensors(&spec).into_iter().zip(0..);
    let shapes: BTreeMap<_, _> =
        streams.map(|((name, shape), index)| (name, (index, shape))).collect();
    assemble(spec, ops, &|module, name| {
        let (index, shape) = &shapes[name];
        let count = shape.iter().product();
        let elements = if name.ends_with("bias") {
            vec![0.0; count]
        } else if let Some((_, value)) = XIELU.iter().find(|(leaf, _)| *leaf == module.leaf) {
            vec![*value]
        } else if shape.len() == 1 {
            let is_offset = module.role == ModuleRole::Norm { unit_offset: true };
            vec![if is_offset { 0.0 } else { 1.0 }; count]
        } else {
            // Each tensor has its own random stream, so its values do not depend on the order of
            // creation.
            let mut rng = ChaCha12Rng::seed_from_u64(seed);
            rng.set_stream(*index);
            (0..count).map(|_| (normal(&mut rng) * deviation) as f32).collect()
        };
        quantize::convert(
            module,
            name,
            Tensor::from_vec(elements, shape.as_slice(), &Device::Cpu)?,
            how,
        )
    })
}

/// Draws from the standard normal distribution (Box-Muller). Implemented here, because a seed must
/// give the same model after an upgrade of `rand`.
pub(super) fn normal(rng: &mut ChaCha12Rng) -> f64 {
    let mut unit = || ((rng.next_u64() >> 11) as f64 + 0.5) / (1u64 << 53) as f64;
    (-2.0 * unit().ln()).sqrt() * (TAU * unit()).cos()
}

/// Reads `initializer_range`. It is not part of `ModelSpec`, because it only matters here.
fn initializer_range(config: &Path) -> Result<f64> {
    let value = read_json(config)?;
    let range = match value.get("initializer_range") {
        None => Some(0.02),
        Some(range) => range.as_f64().filter(|range| *range > 0.0 && *range < 1e3),
    };
    range.ok_or_else(|| {
        let found = &value["initializer_range"];
        invalid_file(config, &format!("`initializer_range` is {found}, expected a positive number"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_a_model() {
        let folder = tempfile::tempdir().unwrap();
        let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":96,"num_hidden_layers":1,
            "num_attention_heads":4,"vocab_size":512,"max_position_embeddings":64,"rms_norm_eps":1e-5,
            "initializer_range":0.1}"#;
        std::fs::write(folder.path().join(CONFIG), config).unwrap();
        assert!(!super::super::has_weights(folder.path()).unwrap());
        let refused = Model::load(folder.path()).unwrap_err().to_string();
        assert!(refused.contains("has no model.safetensors"), "{refused}");

        let embed = |seed| {
            let model = Model::random(folder.path(), seed).unwrap();
            let (_, embed) = model.weights().next().unwrap();
            embed.flatten_all().unwrap().to_vec1::<f32>().unwrap()
        };
        let elements = embed(1);
        assert_eq!(elements, embed(1));
        assert_ne!(elements, embed(2));
        let count = elements.len() as f64;
        let mean = elements.iter().map(|x| f64::from(*x)).sum::<f64>() / count;
        let deviation =
            (elements.iter().map(|x| f64::from(*x).powi(2)).sum::<f64>() / count).sqrt();
        assert!(mean.abs() < 2e-3 && (deviation - 0.1).abs() < 2e-3, "{mean} {deviation}");
    }
}
