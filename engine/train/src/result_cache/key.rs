//! Hashes that name cached results.

use std::fmt::Debug;

use blake3::Hasher;
use fleetune_compute::internal::describe_products;
use fleetune_compute::ops::{Backend, has_amx};
use fleetune_compute::tensor::{DType, Device};
use fleetune_data::internal::{ImageRun, TokenBatch};

/// Hash under construction. It takes values as `Debug` prints them, so it covers their new fields.
/// That format may differ between builds, which share no entry.
#[derive(Clone, Default)]
pub(crate) struct CacheKey(Hasher);

/// Hashes of a run's program, devices and initial model.
pub(crate) struct RunKeys {
    /// For results that depend on the passes of training.
    pub(crate) passes: [u8; 32],
    /// For answers. Trials that differ only in a plain adapter's rank or seed have the same.
    pub(crate) answers: [u8; 32],
}

impl CacheKey {
    pub(crate) fn add(&mut self, value: impl Debug) {
        self.0.update(format!("{value:?}\n").as_bytes());
    }

    /// Adds the tokens, labels, shared prefixes and images of a pass.
    pub(crate) fn add_batch(&mut self, batch: &TokenBatch) {
        self.add(batch);
        self.add_images(batch.image_runs());
    }

    /// Adds the whole hashes of images, which print only their start.
    pub(crate) fn add_images(&mut self, runs: &[ImageRun]) {
        for run in runs {
            self.add(run.image.key());
        }
    }

    /// Adds the kernels in use, which a failed check of a GPU can change at any time.
    pub(super) fn add_kernels(&mut self, ops: &dyn Backend) {
        match ops.device() {
            Device::Cpu => self.add(ops.activations() == DType::BF16 && has_amx()),
            Device::Gpu(gpu) => {
                let bans = Vec::from_iter(gpu.bans().into_keys());
                self.add((gpu.properties(), bans, describe_products(ops)));
            }
        }
    }

    pub(crate) fn hash(&self) -> [u8; 32] {
        self.0.finalize().into()
    }
}
