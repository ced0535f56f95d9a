//! Hashes of all that determines the bits of a forward pass before the first step.

use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use blake3::Hasher;
use fleetune_compute::internal::{describe_isa_limit, describe_products, visible_gpus};
use fleetune_compute::ops::{Backend, has_amx};
use fleetune_compute::tensor::{DType, Device};
use fleetune_data::internal::{ImageRun, TokenBatch};
use fleetune_model::{Model, Role};
use fleetune_shared::internal::vision::HasVision;
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::{LoraInit, Method};
use fleetune_shared::{AdapterConfig, TrainOrder};

use super::known_hashes::KnownHashes;
use crate::checkpoint::hash_of_adapter;
use crate::setup::Setup;
use crate::{EngineError, Result};

/// Hash under construction. It takes values as `Debug` prints them, so it covers their new fields.
/// That format may differ between builds, which share no entry.
#[derive(Clone, Default)]
pub(crate) struct CacheKey(Hasher);

/// Hashes of a run's program, devices and initial model.
pub(super) struct RunKeys {
    /// For results that depend on the passes of training.
    pub(super) passes: [u8; 32],
    /// For answers. Trials that differ only in a plain adapter's rank or seed have the same.
    pub(super) answers: [u8; 32],
}

impl RunKeys {
    /// Hashes a run. Reads the model's files that `known` lacks.
    pub(super) fn of(
        order: &TrainOrder,
        setup: &Setup,
        model: &Model,
        known: &KnownHashes,
    ) -> Result<Self> {
        let _phase = Phase::begin("identifying the base model", 0);
        let (mut key, recipe) = (CacheKey::default(), &setup.recipe);
        let (program, cpu) = (Path::new("/proc/self/exe"), Path::new("/proc/cpuinfo"));
        let build = fs::metadata(program).and_then(|it| Ok((it.len(), it.modified()?)));
        key.add((env!("CARGO_PKG_VERSION"), build.map_err(|e| EngineError::io(program, e))?));
        key.add((processor(cpu).map_err(|e| EngineError::io(cpu, e))?, describe_isa_limit()?));
        // A run uses the first GPU. Its UUID keeps an undetected fault from reaching other cards.
        if !setup.ops.device().is_cpu() {
            key.add(visible_gpus()?.into_iter().flatten().next().map(|gpu| gpu.uuid));
        }

        // The model's fingerprint would not do: it covers only three blocks.
        for file in fleetune_model::files_of(&order.model)? {
            key.add(known.of_file(&file)?);
        }
        key.add(order.init_adapter.as_deref().map(hash_of_adapter).transpose()?);
        key.add((recipe.quantization, recipe.vision(), order.device, setup.ops.device_name()));
        let of_files = key.hash();

        let unnamed = |config| AdapterConfig { base_model_name_or_path: None, ..config };
        key.add(setup.adapter.clone().map(unnamed));
        key.add((&recipe.method, recipe.seed));
        key.add(Vec::from_iter(model.trainables().map(|it| &it.name)));
        let answers =
            if method_changes_nothing(order, setup, model) { of_files } else { key.hash() };

        let offloads = setup.sized.offloads_embedding(model.spec(), order.device);
        key.add((offloads, setup.plan.host_embedding.0));

        // Each entry names its pass. These only keep runs from overwriting each other's entries.
        key.add((recipe.batching, recipe.data.sampling, recipe.evaluation.micro_batch));
        Ok(Self { passes: key.hash(), answers })
    }
}

/// Returns whether the initial model computes what its files do, whatever the rank and the seed. A new LoRA
/// pair adds zeros, whereas DoRA's magnitudes and trained copies of tensors round differently.
fn method_changes_nothing(order: &TrainOrder, setup: &Setup, model: &Model) -> bool {
    let Method::Lora(lora) = &setup.recipe.method else { return false };
    let has_only_pairs = model
        .trainables()
        .all(|it| matches!(it.role, Role::LoraA | Role::LoraB | Role::LoraEmbedding));
    let begins_at_zero = matches!(lora.init, LoraInit::Default | LoraInit::Gaussian);
    has_only_pairs && (begins_at_zero || order.init_adapter.is_some())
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

    pub(super) fn hash(&self) -> [u8; 32] {
        self.0.finalize().into()
    }
}

/// Returns the model and the instruction sets of the first processor. Machines may share a home folder.
fn processor(cpuinfo: &Path) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for line in BufReader::new(File::open(cpuinfo)?).lines() {
        let line = line?;
        if line.is_empty() {
            break;
        }
        if ["model", "flags", "CPU part", "Features"].iter().any(|name| line.starts_with(*name)) {
            found.push(line);
        }
    }
    Ok(found)
}
