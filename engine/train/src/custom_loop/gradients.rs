//! Gradients that wait for an optimizer step: their copy in host memory, and their file.

use std::path::Path;

use fleetune_compute::tensor::{Device, Tensor};
use fleetune_model::{Model, Shards};

use crate::{Result, trained_values};

/// Gradients of all trainables before a batch, with which that batch can be undone.
pub(super) struct Backup(Vec<Option<Tensor>>);

impl Backup {
    /// Copies the gradients. The first batch of a step finds none, so it costs nothing.
    pub(super) fn of(model: &Model) -> Result<Self> {
        let copy = |grad: &Tensor| match grad.device().is_cpu() {
            true => grad.copy(),
            false => grad.to_device(&Device::Cpu),
        };
        let copies = model.trainables().map(|it| it.grad.as_ref().map(copy).transpose());
        Ok(Self(copies.collect::<Result<_>>()?))
    }

    pub(super) fn restore(self, model: &mut Model) -> Result<()> {
        model.clear_gradients();
        for (trainable, grad) in model.trainables_mut().zip(self.0) {
            let device = trainable.value.device();
            trainable.grad = grad.map(|grad| grad.to_device(&device)).transpose()?;
        }
        Ok(())
    }
}

/// Writes the gradients under the names of their trainables.
pub(super) fn write(path: &Path, model: &Model) -> Result<()> {
    let named = model.trainables().filter_map(|it| Some((it.name.as_str(), it.grad.as_ref()?)));
    trained_values::write_tensors(path, &Vec::from_iter(named))
}

/// Reads a gradient for every trainable.
pub(super) fn read(path: &Path, model: &mut Model) -> Result<()> {
    let file = Shards::open_file(path)?;
    for trainable in model.trainables_mut() {
        let grad = file.read(&trainable.name)?;
        trained_values::check_shape(path, &grad, trainable)?;
        trainable.grad = Some(grad.to_device(&trainable.value.device())?);
    }
    Ok(())
}
