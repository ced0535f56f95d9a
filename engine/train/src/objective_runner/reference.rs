//! Reference model of preference objectives: the model before the first optimizer step.
//!
//! With a new adapter on frozen weights, the reference is the base without the adapter. It is
//! evaluated when needed and takes no extra memory. If the base is trained, or if the initial
//! adapter changes the base or its output, the reference log-probabilities of all rows are
//! computed before the first step. They are then stored in memory and in checkpoints.

use std::path::Path;

use fleetune_model::tensor_file::{TensorEntry, TensorFile};
use safetensors::SafeTensors;
use safetensors::tensor::Dtype;

use crate::{EngineError, Result};

/// Tensor with the log-probabilities of one data set.
pub(crate) const TENSOR: &str = "reference_logps";

/// Source of the reference log-probabilities.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reference {
    /// Base model, evaluated for each micro-batch.
    Base,
    /// Log-probabilities of both completions of each sequence, in nats.
    Stored(Vec<[f64; 2]>),
}

impl Reference {
    /// Writes stored log-probabilities as an f64 tensor `[sequences, 2]`.
    pub(crate) fn save(&self, path: &Path) -> Result<()> {
        let Self::Stored(rows) = self else { return Ok(()) };
        let shape = vec![rows.len(), 2];
        let entry = TensorEntry { name: TENSOR.into(), dtype: Dtype::F64, shape };
        let mut file = TensorFile::create(path, &[entry])?;
        for row in rows {
            file.write(&row[0].to_le_bytes())?;
            file.write(&row[1].to_le_bytes())?;
        }
        file.finish()
    }

    /// Reads the file written by [`Self::save`] for `sequences` sequences.
    ///
    /// # Errors
    /// [`EngineError::io`], or [`EngineError::input`] for a file that is damaged or belongs to
    /// other data.
    pub(crate) fn load(path: &Path, sequences: usize) -> Result<Self> {
        let wrong = |why: String| {
            EngineError::input(format!(
                "{}: {why}, expected `{TENSOR}` of {sequences} sequences; resume from another checkpoint",
                path.display()
            ))
        };
        let bytes = std::fs::read(path).map_err(|e| EngineError::io(path, e))?;
        let tensors = SafeTensors::deserialize(&bytes).map_err(|e| wrong(e.to_string()))?;
        let tensor = tensors.tensor(TENSOR).map_err(|e| wrong(e.to_string()))?;
        if tensor.dtype() != Dtype::F64 || tensor.shape() != [sequences, 2] {
            return Err(wrong(format!("found {:?} {:?}", tensor.dtype(), tensor.shape())));
        }
        let (numbers, _) = tensor.data().as_chunks::<8>();
        let (rows, _) = numbers.as_chunks::<2>();
        Ok(Self::Stored(rows.iter().map(|row| row.map(f64::from_le_bytes)).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_values_round_trip_exactly() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("reference.safetensors");
        let stored = Reference::Stored(vec![[-0.1 - 0.2, -1e-300], [-313.896_392_822, 0.0]]);
        stored.save(&path).unwrap();
        assert_eq!(Reference::load(&path, 2).unwrap(), stored);
        let refused = Reference::load(&path, 3).unwrap_err().to_string();
        assert!(refused.contains("found F64 [2, 2], expected `reference_logps` of 3"), "{refused}");
        std::fs::write(&path, b"half").unwrap();
        assert!(Reference::load(&path, 2).is_err());
    }
}
