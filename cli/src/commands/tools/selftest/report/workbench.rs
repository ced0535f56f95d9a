//! The files of one model, and whether a case on it fits this machine.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_model::weights::noise_files::noise_bytes;
use fleetune_shared::{ByteSize, Device, ModelSpec};
use fleetune_train::bench::{synthetic_size, write_rows};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::cases::{RANK, Subject, Training, extend};
use super::child::Task;
use super::training::resolve;
use crate::Failure;
use crate::recipe::ResolvedRecipe;

/// The demo's tokenizer. Rows are tokenised already, but GRPO and the peers load one.
const TOKENIZER: [(&str, &str); 2] = [
    ("tokenizer.json", include_str!("../../../../../assets/demo/model/tokenizer.json")),
    ("tokenizer_config.json", r#"{"eos_token": "<|im_end|>", "pad_token": "<|endoftext|>"}"#),
];

/// The reason why a case has no figures.
#[derive(Clone, Debug)]
pub(super) enum Gap {
    /// The machine lacks something.
    Skipped(String),
    Failed(String),
}

impl From<Failure> for Gap {
    fn from(failure: Failure) -> Self {
        Self::Failed(message(&failure))
    }
}

pub(super) fn message(failure: &Failure) -> String {
    match failure {
        Failure::Error(report) => report.message.clone(),
        _ => "interrupted".into(),
    }
}

/// Skips a case that needs more of `what` than the machine has.
pub(super) fn require(needed: ByteSize, found: ByteSize, what: &str) -> Result<(), Gap> {
    if needed <= found {
        return Ok(());
    }
    Err(Gap::Skipped(format!("needs {needed} of {what}, found {found}")))
}

/// A temporary folder with a model.
pub(super) struct Workbench {
    folder: TempDir,
    pub(super) spec: ModelSpec,
    /// The outcome of writing the weights, once a case has needed them.
    weights: Option<Result<(), Gap>>,
}

impl Workbench {
    /// Writes all files of the model but its weights.
    pub(super) fn new(subject: &Subject) -> Result<Self, Failure> {
        // `/tmp` is often small, or in memory.
        let folder = match std::env::var_os("TMPDIR") {
            Some(_) => tempfile::tempdir(),
            None => tempfile::tempdir_in("/var/tmp").or_else(|_| tempfile::tempdir()),
        };
        let folder =
            folder.map_err(|error| Failure::new("io", format!("a temporary folder: {error}")))?;
        let model = folder.path().join("model");
        let config = subject.config.to_string();
        let mut files = TOKENIZER.into_iter().chain([("config.json", config.as_str())]);
        fs::create_dir(&model)
            .and_then(|()| files.try_for_each(|(name, text)| fs::write(model.join(name), text)))
            .map_err(|error| Failure::io(&model, &error))?;
        Ok(Self { folder, spec: fleetune_model::spec_of(&model)?, weights: None })
    }

    pub(super) fn model(&self) -> PathBuf {
        self.folder.path().join("model")
    }

    /// Returns a folder for the files of one case.
    pub(super) fn scratch(&self) -> Result<TempDir, Failure> {
        tempfile::tempdir_in(&self.folder).map_err(|error| Failure::io(self.folder.path(), &error))
    }

    /// Requires disk space for so many more copies of the weights, and a quarter more for results.
    pub(super) fn require_disk(&self, copies: u64) -> Result<(), Gap> {
        let folder = self.folder.path();
        let free =
            fleetune_agent::free_bytes(folder).map_err(|error| Failure::io(folder, &error))?;
        let needed = ByteSize(noise_bytes(&self.spec) * copies * 5 / 4);
        require(needed, ByteSize(free), "disk space in TMPDIR or /var/tmp")
    }

    /// Writes the weights unless an earlier case has.
    pub(super) async fn require_weights(&mut self) -> Result<(), Gap> {
        if let Some(written) = &self.weights {
            return written.clone();
        }
        self.require_disk(1)?;
        // Loading holds the largest tensor twice; it is the embedding, in bf16.
        require_host_memory(ByteSize(4 * (self.spec.vocab_size * self.spec.hidden_size) as u64))?;
        let written = Task::Write(self.model()).run(None).await.map(drop).map_err(Gap::Failed);
        self.weights.insert(written).clone()
    }

    /// Returns the keys and the run of the largest form of `training` that fits into `free` memory of
    /// the GPU, and writes its rows into `scratch`.
    pub(super) fn recipe(
        &self,
        training: &Training,
        free: ByteSize,
        scratch: &Path,
    ) -> Result<(Value, ResolvedRecipe), Gap> {
        let path = scratch.join("rows.jsonl");
        fs::write(&path, "").map_err(|error| Failure::io(&path, &error))?;
        let mut gap = Gap::Failed("the case has no rows".into());
        for rows in training.rows {
            let mut keys = json!({
                "name": "selftest", "model_name_or_path": self.model().to_string_lossy(),
                "dataset_name": path.to_string_lossy(), "r": RANK, "lora_alpha": 2 * RANK,
                "target_modules": "all-linear", "max_length": training.tokens,
                "per_device_train_batch_size": rows, "gradient_accumulation_steps": training.batches,
                "gradient_checkpointing": "auto", "max_steps": training.steps, "save_steps": 0,
                "learning_rate": 2e-4, "allow_imprecise_gradient": true,
            });
            extend(&mut keys, &training.keys);
            let run = resolve(keys.clone())?;
            if let Err(lack) = require(run.estimate(Device::Cuda).total(), free, "GPU memory") {
                gap = lack;
                continue;
            }
            require_host_memory(
                fleetune_estimate::estimate_host(&run.spec, &run.recipe, Device::Cuda).needed(),
            )?;
            let (count, length) = synthetic_size(&run.recipe);
            write_rows(&path, &run.recipe.objective, count, length, self.spec.vocab_size)
                .map_err(Failure::from)?;
            return Ok((keys, run));
        }
        Err(gap)
    }
}

fn require_host_memory(needed: ByteSize) -> Result<(), Gap> {
    fleetune_agent::host_memory().map_or(Ok(()), |total| require(needed, total, "host memory"))
}
