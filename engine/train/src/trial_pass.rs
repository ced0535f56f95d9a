//! The pass before the first step, whose gradients are discarded. On a GPU it also tests the kernels at the
//! sizes of the run: spot checks get no factors of zeros, and a second pass must give the same bits.

use std::sync::Arc;

use fleetune_compute::gpu::fault::handle_fault;
use fleetune_compute::gpu::spot_check::{distrust, spot_checks_passed};
use fleetune_compute::gpu::{Fault, Gpu};
use fleetune_compute::memory;
use fleetune_compute::ops::{Backend, Cuda};
use fleetune_compute::tensor::{DType, Device};
use fleetune_model::{Model, Role, Trainable};
use fleetune_shared::{TrainOrder, TrainerEvent};

use crate::{Observer, Result};

/// Largest magnitude of the values that stand in for zeros. A spot check allows an error of about 4 % of
/// the base's product, and LoRA's term must exceed that to be checked.
const STAND_IN_REACH: f32 = 0.064;

/// Steps from which trial passes, which cost up to two steps, add at most 2 % to a run.
const CPU_STEPS_MIN: u64 = 100;

/// Returns whether a new run up to `last_step` gains from trial passes. On the CPU they only show a
/// lack of memory sooner, which saves little if the run soon ends or pauses.
pub(crate) fn is_worthwhile(order: &TrainOrder, last_step: u64) -> bool {
    order.device != fleetune_shared::Device::Cpu || last_step >= CPU_STEPS_MIN
}

/// Returns the GPU that trains the model, unless its checks are off.
fn checked_gpu(model: &Model) -> Option<Arc<Gpu>> {
    let Device::Gpu(gpu) = model.trainables().next()?.value.device() else { return None };
    spot_checks_passed(&gpu).map(|_| gpu)
}

/// Returns whether trial passes check a GPU. Every process then needs one, also for a resumed run.
pub(crate) fn checks_gpu(model: &Model) -> bool {
    checked_gpu(model).is_some()
}

/// Logs what was `tried` with the peak of memory, and the checks so far, if there are any.
pub(crate) fn report(model: &Model, mut tried: String, observer: &mut dyn Observer) {
    if memory::peak().0 > 0 {
        tried += &format!(", {} at its peak", memory::peak());
    }
    for message in std::iter::once(tried).chain(verdict(model)) {
        observer.event(TrainerEvent::Log { message });
    }
}

fn verdict(model: &Model) -> Option<String> {
    let gpu = checked_gpu(model)?;
    Some(format!(
        "checked {} with this job's tensor sizes, and the GPU computes correctly: the CPU agrees on {} \
         sampled results, and a repeated pass gave equal bits",
        gpu.name(),
        spot_checks_passed(&gpu)?
    ))
}

/// The results of a pass in few numbers. A sum of squares in f64 shows the last bit of typical elements in f32.
pub(crate) struct Fingerprint {
    ops: Option<Cuda>,
    bits: Vec<u64>,
}

impl Fingerprint {
    pub(crate) fn add(&mut self, number: f64) {
        self.bits.push(number.to_bits());
    }

    /// Adds a gradient, and frees it.
    pub(crate) fn take_gradient(&mut self, trainable: &mut Trainable) -> Result<()> {
        if let (Some(ops), Some(grad)) = (&self.ops, trainable.grad.take()) {
            self.add(ops.sum_of_squares(&[&grad])?);
        }
        Ok(())
    }
}

/// Runs `pass` on a model without gradients, and leaves none. On a GPU it runs until two passes in a row
/// agree; if they do not, plain kernels replace the fast ones.
///
/// # Errors
/// Those of `pass`, and a banned GPU if even the plain kernels disagree.
pub(crate) fn run(
    model: &mut Model,
    mut pass: impl FnMut(&mut Model, &mut Fingerprint) -> Result<()>,
) -> Result<()> {
    let gpu = checked_gpu(model);
    let mut fingerprint = |model: &mut Model| -> Result<Vec<u64>> {
        let ops = gpu.clone().map(|gpu| Cuda::new(gpu, DType::F32));
        let mut fingerprint = Fingerprint { ops, bits: Vec::new() };
        pass(model, &mut fingerprint)?;
        model.trainables_mut().try_for_each(|trainable| fingerprint.take_gradient(trainable))?;
        Ok(fingerprint.bits)
    };
    let Some(gpu) = &gpu else { return fingerprint(model).map(drop) };
    rehearse(model, |model| {
        loop {
            let bans = gpu.bans().len();
            if fingerprint(model)? == fingerprint(model)? {
                return Ok(());
            }
            // A spot check that changes a kernel midway also changes the bits.
            if gpu.bans().len() == bans {
                distrust(gpu)?;
            }
        }
    })
}

/// Runs `work` until no fast kernel spoils it. Each such failure has put a plain twin in a kernel's place.
fn until_unspoilt<T>(
    mut was_spoilt: impl FnMut() -> bool,
    mut work: impl FnMut() -> Result<T>,
) -> Result<T> {
    loop {
        match work() {
            Err(_) if was_spoilt() => {}
            outcome => return outcome,
        }
    }
}

/// Runs `work`, whose gradients are discarded. If a GPU is checked, the factors of LoRA that start as zeros
/// have small values meanwhile, because products with zeros are right on any kernel. It then also starts
/// again, without gradients, if a fast kernel spoils a large sum.
pub(crate) fn rehearse<T>(
    model: &mut Model,
    mut work: impl FnMut(&mut Model) -> Result<T>,
) -> Result<T> {
    let Some(gpu) = checked_gpu(model) else { return work(model) };
    let ops = Cuda::new(Arc::clone(&gpu), DType::F32);
    let mut are_zero = Vec::new();
    for Trainable { value, role, .. } in model.trainables() {
        let is_factor = matches!(role, Role::LoraB | Role::LoraEmbedding);
        are_zero.push(is_factor && ops.sum_of_squares(&[value])? == 0.0);
    }
    let fill = |model: &mut Model, element: fn(usize) -> f32| {
        let mut elements = Vec::new();
        // Mutable access also drops what the model has derived from the values.
        for (Trainable { value, .. }, _) in model.trainables_mut().zip(&are_zero).filter(|it| *it.1)
        {
            elements.extend((elements.len()..value.elem_count()).map(element));
            value.overwrite(&elements[..value.elem_count()])?;
        }
        Result::<()>::Ok(())
    };
    fill(model, |at| STAND_IN_REACH * ((at * at % 1009) as f32 / 504.0 - 1.0))?;
    let was_spoilt = || handle_fault(&gpu, Fault::Spoilt);
    let result = until_unspoilt(was_spoilt, || {
        model.clear_gradients();
        work(model)
    })?;
    fill(model, |_| 0.0)?;
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EngineError;

    #[test]
    fn only_spoilt_work_starts_again() {
        let mut errors = ["spoilt", "spoilt", "a fault", "not reached"].into_iter();
        let mut are_spoilt = [true, true, false].into_iter();
        let was_spoilt = || are_spoilt.next().unwrap();
        let work = || Err::<(), _>(EngineError::machine(errors.next().unwrap()));
        assert_eq!(until_unspoilt(was_spoilt, work).unwrap_err().to_string(), "a fault");
    }
}
