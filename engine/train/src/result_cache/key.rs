//! Hashes that name cached results.

use std::fmt::Debug;
use std::fs;
use std::path::Path;

use blake3::Hasher;
use fleetune_compute::device::visible_gpus;
use fleetune_compute::isa::describe_isa_limit;
use fleetune_compute::ops::cuda::cublas::describe_products;
use fleetune_compute::ops::{Backend, has_amx};
use fleetune_compute::tensor::{DType, Device};
use fleetune_data::batch::TokenBatch;
use fleetune_data::tokens::ImageRun;
use fleetune_system::process::running_program;
use fleetune_system::processor;

use super::known_hashes::KnownHashes;
use crate::{EngineError, Result};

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
    /// Hashes the program and the devices.
    pub(crate) fn of_machine(ops: &dyn Backend) -> Result<Self> {
        let mut key = Self::default();
        let program = running_program();
        let build = fs::metadata(&program).and_then(|it| Ok((it.len(), it.modified()?)));
        key.add((env!("CARGO_PKG_VERSION"), build.map_err(|e| EngineError::io(&program, e))?));
        // Machines may share a home folder.
        let cpu = processor().map_err(|e| EngineError::machine(format!("the CPU's name: {e}")))?;
        key.add((cpu, describe_isa_limit()?));
        // A run uses the first GPU. Its UUID keeps an undetected fault from reaching other cards.
        if !ops.device().is_cpu() {
            key.add(visible_gpus()?.into_iter().flatten().next().map(|gpu| gpu.uuid));
        }
        Ok(key)
    }

    /// Adds the files of a model, and reads those that `known` lacks. Its fingerprint would not do,
    /// because that covers only three blocks.
    pub(crate) fn add_model(&mut self, model: &Path, known: &KnownHashes) -> Result<()> {
        for file in fleetune_model::files_of(model)? {
            self.add(known.of_file(&file)?);
        }
        Ok(())
    }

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
