//! Reference model of preference objectives: the model before the first optimizer step.
//!
//! It is never a second model. Its log-probabilities are computed for the pass in which training or
//! an evaluation first meets a row, and kept in memory and in checkpoints. Their bits therefore do
//! not depend on where a run pauses.

use std::io::ErrorKind;
use std::path::Path;

use fleetune_compute::ops::int8::Products;
use fleetune_data::Dataset;
use fleetune_model::tensor_file::{TensorEntry, TensorFile};
use fleetune_shared::recipe::{KtoLoss, Method, Objective};
use fleetune_shared::{Recipe, TrainOrder};
use safetensors::SafeTensors;
use safetensors::tensor::Dtype;

use crate::{EngineError, Result};

/// Tensor with the log-probabilities of one data set: f64, `[sequences, 2]`, NaN where unknown.
const TENSOR: &str = "reference_logps";
/// Tensor with the hash of their inputs: u8, `[32]`. Versions before 0.6.0 neither write nor read it.
const INPUTS: &str = "inputs";

/// Log-probabilities of both completions of a sequence, in nats.
pub(crate) type Logps = [f64; 2];

/// Weights that give the reference log-probabilities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Source {
    /// The initial weights, which a process has only until it trains or reads a checkpoint.
    Initial,
    /// The base without its new adapter, at any time.
    Base,
    /// The base again for each pass, as in runs that began before version 0.6.0. Nothing is kept.
    #[default]
    BaseEachTime,
}

/// Reference log-probabilities of a data set, as far as they are known. The default keeps none.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Reference {
    source: Source,
    /// Arithmetic of the policy that the values are compared with, which they have too.
    pub(super) products: Products,
    /// Hash of the rows, and of the settings that affect the values and may change at a resume.
    pub(super) inputs: [u8; 32],
    rows: Vec<Option<Logps>>,
    /// Number of `rows` without values.
    unknown: usize,
}

impl Reference {
    /// Creates the reference of a run on `data`, without any values. `products` are those of its policy.
    pub(crate) fn new(
        order: &TrainOrder,
        recipe: &Recipe,
        data: &Dataset,
        products: Products,
    ) -> Self {
        let (asked, setting) = match &recipe.objective {
            Objective::Dpo(dpo) => {
                (dpo.precompute_reference, dpo.ld_alpha.unwrap_or(1.0).to_bits())
            }
            Objective::Kto(kto) => {
                // Rows exchange their completions in groups of this size.
                let group = if kto.loss == KtoLoss::Kto { recipe.batching.micro_batch } else { 0 };
                (kto.precompute_reference, group as u64)
            }
            _ => return Self::default(),
        };
        let starts_as_base = match &recipe.method {
            Method::Lora(lora) => lora.starts_as_identity() && order.init_adapter.is_none(),
            Method::Ia3(_) => order.init_adapter.is_none(),
            Method::Full | Method::Freeze(_) => false,
        };
        let source = if starts_as_base && !asked { Source::Base } else { Source::Initial };
        let mut inputs = blake3::Hasher::new_keyed(&data.hash().0);
        inputs.update(&setting.to_le_bytes());
        // Floats add nothing, so that the checkpoints of versions before 0.8.0 keep their hash.
        if products == Products::Int8 {
            inputs.update(b"int8");
        }
        Self { products, ..Self::empty(source, *inputs.finalize().as_bytes(), data.len()) }
    }

    fn empty(source: Source, inputs: [u8; 32], sequences: usize) -> Self {
        let rows = vec![None; sequences];
        Self { source, products: Products::Float, inputs, rows, unknown: sequences }
    }

    /// Returns the number of sequences whose values only the initial weights can still give.
    pub(super) fn pending(&self) -> usize {
        if self.source == Source::Initial { self.unknown } else { 0 }
    }

    /// Returns whether any of `sequences` has values that are to be kept, but unknown.
    pub(super) fn lacks(&self, sequences: &[usize]) -> bool {
        sequences.iter().any(|at| matches!(self.rows.get(*at), Some(None)))
    }

    /// Returns the values of `sequences`, if all are known.
    pub(super) fn get(&self, sequences: &[usize]) -> Option<Vec<Logps>> {
        sequences.iter().map(|at| *self.rows.get(*at)?).collect()
    }

    /// Keeps the `values` of those `sequences` that have none.
    pub(super) fn keep(&mut self, sequences: &[usize], values: &[Logps]) {
        for (at, logps) in sequences.iter().zip(values) {
            if let Some(row) = self.rows.get_mut(*at).filter(|row| row.is_none()) {
                *row = Some(*logps);
                self.unknown -= 1;
            }
        }
    }

    /// Writes the values, unless none are kept.
    pub(super) fn save(&self, path: &Path) -> Result<()> {
        if self.source == Source::BaseEachTime {
            return Ok(());
        }
        let entries = [
            TensorEntry { name: TENSOR.into(), dtype: Dtype::F64, shape: vec![self.rows.len(), 2] },
            TensorEntry { name: INPUTS.into(), dtype: Dtype::U8, shape: vec![self.inputs.len()] },
        ];
        let mut file = TensorFile::create(path, &entries)?;
        for value in self.rows.iter().flat_map(|row| row.unwrap_or([f64::NAN; 2])) {
            file.write(&value.to_le_bytes())?;
        }
        file.write(&self.inputs)?;
        file.finish()
    }

    /// Takes the values that [`Self::save`] wrote into a verified checkpoint, if it has any for the
    /// same inputs.
    ///
    /// # Errors
    /// [`EngineError::io`], or [`EngineError::input`] for a file that is damaged or has another shape.
    pub(super) fn load(&mut self, path: &Path) -> Result<()> {
        let sequences = self.rows.len();
        let wrong = |why: String| {
            EngineError::input(format!(
                "{}: {why}, expected `{TENSOR}` of {sequences} sequences; resume from another checkpoint",
                path.display()
            ))
        };
        let bytes = match std::fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // A later epoch has other passes, so kept values would change that run's rounding.
                if self.source == Source::Base {
                    *self = Self { products: self.products, ..Self::default() };
                }
                return Ok(());
            }
            read => read.map_err(|e| EngineError::io(path, e))?,
        };
        let tensors = SafeTensors::deserialize(&bytes).map_err(|e| wrong(e.to_string()))?;
        let has_same_inputs = match tensors.tensor(INPUTS) {
            Ok(then) => then.data() == self.inputs.as_slice(),
            // Versions that write no hash have only floats.
            Err(_) => self.products == Products::Float,
        };
        if !has_same_inputs {
            return Ok(());
        }
        let tensor = tensors.tensor(TENSOR).map_err(|e| wrong(e.to_string()))?;
        if tensor.dtype() != Dtype::F64 || tensor.shape() != [sequences, 2] {
            return Err(wrong(format!("found {:?} {:?}", tensor.dtype(), tensor.shape())));
        }
        let (numbers, _) = tensor.data().as_chunks::<8>();
        for (at, row) in numbers.as_chunks::<2>().0.iter().enumerate() {
            let logps = row.map(f64::from_le_bytes);
            if !logps[0].is_nan() {
                self.keep(&[at], &[logps]);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(path: &Path, source: Source, inputs: u8, sequences: usize) -> Result<Reference> {
        let mut reference = Reference::empty(source, [inputs; 32], sequences);
        reference.load(path)?;
        Ok(reference)
    }

    #[test]
    fn stored_values_round_trip_exactly() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("reference.safetensors");
        let mut stored = Reference::empty(Source::Initial, [1; 32], 3);
        stored.keep(&[2, 0], &[[-0.1 - 0.2, -1e-300], [-313.896_392_822, 0.0]]);
        stored.save(&path).unwrap();
        assert_eq!(stored.pending(), 1);
        assert_eq!(loaded(&path, Source::Initial, 1, 3).unwrap(), stored);
        assert_eq!(loaded(&path, Source::Initial, 2, 3).unwrap().pending(), 3, "other inputs");
        std::fs::write(&path, b"half").unwrap();
        assert!(loaded(&path, Source::Initial, 1, 3).is_err());
    }

    #[test]
    fn runs_of_releases_keep_their_reference() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("reference.safetensors");
        let mut of_base = loaded(&path, Source::Base, 1, 1).unwrap();
        of_base.keep(&[0], &[[-1.0, -2.0]]);
        of_base.save(&path).unwrap();
        assert!(of_base.get(&[0]).is_none() && !of_base.lacks(&[0]) && !path.exists());

        let entry = TensorEntry { name: TENSOR.into(), dtype: Dtype::F64, shape: vec![1, 2] };
        let mut file = TensorFile::create(&path, &[entry]).unwrap();
        file.write(&[-1.0, -2.0].map(f64::to_le_bytes).concat()).unwrap();
        file.finish().unwrap();
        let stored = loaded(&path, Source::Initial, 1, 1).unwrap();
        assert_eq!((stored.get(&[0]), stored.pending()), (Some(vec![[-1.0, -2.0]]), 0));
        let refused = loaded(&path, Source::Initial, 1, 3).unwrap_err().to_string();
        assert!(refused.contains("found F64 [1, 2], expected `reference_logps` of 3"), "{refused}");
    }
}
