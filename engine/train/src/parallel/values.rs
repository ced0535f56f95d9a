//! Weights and gradients as the bytes of a link: all trained tensors, one after the other.

use fleetune_compute::tensor::{DType, Tensor, slices};
use fleetune_model::{Model, Role, Trainable};
use fleetune_shared::Recipe;
use half::bf16;

use crate::Result;

/// Bytes of a packet of values. A worker passes each on before the next arrives.
pub(super) const CHUNK_BYTES: usize = 256 << 10;

/// Type of the numbers on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Number {
    F32,
    Bf16,
}

impl Number {
    /// Returns the type of a run's gradients.
    pub(crate) fn of(recipe: &Recipe) -> Self {
        if recipe.quantization.computes_in_bf16() { Self::Bf16 } else { Self::F32 }
    }

    /// Returns the type of a weight. Products in bf16 round LoRA's matrices anyway. Other tensors keep f32:
    /// in bf16, a scale of 1.002 would arrive as 1.
    fn of_weight(self, trainable: &Trainable) -> Self {
        let is_matrix = trainable.value.dims().len() == 2;
        if is_matrix && matches!(trainable.role, Role::LoraA | Role::LoraB) {
            self
        } else {
            Self::F32
        }
    }

    pub(super) fn bytes(self) -> usize {
        match self {
            Self::F32 => 4,
            Self::Bf16 => 2,
        }
    }

    pub(super) fn write(self, values: &[f32], out: &mut Vec<u8>) {
        match self {
            Self::F32 => out.extend(values.iter().flat_map(|it| it.to_le_bytes())),
            Self::Bf16 => {
                out.extend(values.iter().flat_map(|it| bf16::from_f32(*it).to_le_bytes()));
            }
        }
    }

    pub(super) fn read(self, bytes: &[u8]) -> Vec<f32> {
        match self {
            Self::F32 => bytes.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it)).collect(),
            Self::Bf16 => {
                bytes.as_chunks().0.iter().map(|it| bf16::from_le_bytes(*it).to_f32()).collect()
            }
        }
    }

    /// Returns the size of [`Self::weights`].
    pub(super) fn weight_bytes(self, model: &Model) -> usize {
        model.trainables().map(|it| elements(it) * self.of_weight(it).bytes()).sum()
    }

    /// Returns the size of a sum of gradients.
    pub(super) fn sum_bytes(self, model: &Model) -> usize {
        model.trainables().map(elements).sum::<usize>() * self.bytes()
    }

    pub(super) fn weights(self, model: &Model) -> Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(self.weight_bytes(model));
        for trainable in model.trainables() {
            let value = trainable.value.to_dtype(DType::F32)?;
            self.of_weight(trainable).write(&slices::view(&value)?, &mut bytes);
        }
        Ok(bytes)
    }

    /// Inverts [`Self::weights`], whose size `bytes` must have.
    pub(super) fn set_weights(self, model: &mut Model, mut bytes: &[u8]) -> Result<()> {
        for trainable in model.trainables_mut() {
            let number = self.of_weight(trainable);
            let (own, later) = bytes.split_at(elements(trainable) * number.bytes());
            let dtype = trainable.value.dtype();
            trainable.value = shaped_like(trainable, number.read(own))?.to_dtype(dtype)?;
            bytes = later;
        }
        Ok(())
    }

    /// Adds a `sum` of the size [`Self::sum_bytes`] to the gradients of the tensors for which it has one.
    pub(super) fn add_sum(self, model: &mut Model, mut sum: &[u8], has: &[bool]) -> Result<()> {
        for (trainable, has_gradient) in model.trainables_mut().zip(has) {
            let (own, later) = sum.split_at(elements(trainable) * self.bytes());
            sum = later;
            if *has_gradient {
                let mut values = self.read(own);
                if let Some(earlier) = trainable.grad.take() {
                    add(&mut values, &slices::view(&earlier)?);
                }
                trainable.grad = Some(shaped_like(trainable, values)?);
            }
        }
        Ok(())
    }
}

/// Takes the gradients from `model`. Returns them in one row, and for each tensor whether it had one.
pub(super) fn take_gradients(model: &mut Model) -> Result<(Vec<f32>, Vec<bool>)> {
    let mut values = Vec::with_capacity(model.trainables().map(elements).sum());
    let mut has_gradient = Vec::new();
    for trainable in model.trainables_mut() {
        has_gradient.push(trainable.grad.is_some());
        match trainable.grad.take() {
            Some(gradient) => values.extend_from_slice(&slices::view(&gradient)?),
            None => values.resize(values.len() + elements(trainable), 0.0),
        }
    }
    Ok((values, has_gradient))
}

pub(super) fn add(sum: &mut [f32], values: &[f32]) {
    sum.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
}

fn elements(trainable: &Trainable) -> usize {
    trainable.value.dims().iter().product()
}

fn shaped_like(trainable: &Trainable, values: Vec<f32>) -> Result<Tensor> {
    slices::tensor(values, trainable.value.dims())?.to_device(&trainable.value.device())
}
