//! Trial of this machine: a tiny job without a fleet. Its workspace, its order and its confined
//! trainer are those of an attempt.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use fleetune_blobs::create_private;
use fleetune_blobs::private_folder::private_tempdir;
use fleetune_estimate::estimate_work;
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, DataFiles, Device, Input, InputRole, JobSpec, ModelSpec,
    Recipe, Work, format_duration,
};
use tracing::warn;

use super::{Launch, Process, Start, TrainerOutcome, WorkResult, Workspace, finish};
use crate::trial_gpus::TrialGpu;

/// The first step is followed by a checkpoint, and the second by the result.
const RECIPE: &str = "model_name_or_path: model
dataset_name: rows.jsonl
max_steps: 2
save_steps: 1
per_device_train_batch_size: 1
max_length: 64";
const ROWS: &[u8] = br#"{"text": "A trial of this machine."}"#;
/// File that the result must have.
const WEIGHTS: &str = "adapter_model.safetensors";
/// Memory that is reserved beyond the estimate.
const MARGIN_BYTES: u64 = 256 << 20;

/// Two steps of LoRA on a tiny model.
#[derive(Debug)]
pub struct Trial<'a> {
    /// Program that is started as the trainer.
    pub program: &'a Path,
    /// Names and contents of the model's files.
    pub model: &'a [(&'a str, &'a [u8])],
    /// Time after which the trainer is killed.
    pub time_limit: Duration,
}

/// Reason why a trial has no result.
#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    /// Its inputs could not be put in place, so no trainer has run.
    #[error("{0}")]
    Folder(String),
    /// The trainer has failed, with this message.
    #[error("{0}")]
    Trainer(String),
}

/// Folder that is removed with this value, also if a killed trainer is still ending.
struct Scratch(Workspace);

impl Scratch {
    /// Creates it in `folder`, or else in the nearest folder above that exists.
    fn near(folder: &Path) -> io::Result<Self> {
        // Trainers have another working directory.
        let folder = std::path::absolute(folder)?;
        let parent = folder.ancestors().find(|it| it.exists()).unwrap_or(&folder);
        let scratch = private_tempdir(parent, ".fleetune-trial-")?;
        Ok(Self(Workspace::at(scratch.keep())))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = self.0.remove() {
            warn!("{}: {error}", self.0.root().display());
        }
    }
}

impl Trial<'_> {
    /// Trains on `gpu`, or else on the CPU, on the file system of the data folder `folder`, which
    /// need not exist. Nothing is left behind, also if the future is dropped.
    ///
    /// # Errors
    /// The folder cannot be written, or the trainer publishes no result in time.
    pub async fn run(&self, folder: &Path, gpu: Option<&TrialGpu>) -> Result<(), TrialError> {
        let device = if gpu.is_some() { Device::Cuda } else { Device::Cpu };
        let scratch = Scratch::near(folder).map_err(|it| TrialError::Folder(it.to_string()))?;
        let workspace = Workspace::at(scratch.0.path("attempt"));
        let prepared = self.prepare(&workspace, device, scratch.0.path("tokens"));
        let (start, order) = prepared.map_err(|it| TrialError::Folder(it.to_string()))?;
        let launch = Launch {
            program: self.program,
            order: &order,
            folder: workspace.root(),
            gpu_uuid: gpu.and_then(|gpu| gpu.uuid.as_deref()),
            rewards: None,
        };
        let trained = tokio::time::timeout(self.time_limit, train(&start, &workspace, &launch));
        let limit = format_duration(self.time_limit.as_millis() as u64);
        let trained = trained.await.unwrap_or_else(|_| Err(format!("no result within {limit}")));
        trained.map_err(TrialError::Trainer)
    }

    /// Puts the inputs and the order in place. Returns the job and the path of its order.
    fn prepare(
        &self,
        workspace: &Workspace,
        device: Device,
        tokens: PathBuf,
    ) -> Result<(Start, PathBuf), Box<dyn Error>> {
        let rows = DataFiles::name_of(Some(0), 0, "rows.jsonl");
        let model = self.model.iter().map(|(name, bytes)| (InputRole::Model, *name, *bytes));
        let files: Vec<_> = model.chain([(InputRole::Data, rows.as_str(), ROWS)]).collect();
        let start = start(&files, device)?;
        workspace.create()?;
        create_private(&tokens)?;
        let job = start.folder_in(workspace);
        for (input, (.., bytes)) in start.spec.inputs.iter().zip(files) {
            let path = job.path_of(input);
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(path, bytes)?;
        }
        let order = start.write_order(workspace, device, tokens)?;
        Ok((start, order))
    }
}

/// Returns the request that a coordinator would send for a job with these files.
fn start(files: &[(InputRole, &str, &[u8])], device: Device) -> Result<Start, Box<dyn Error>> {
    let config = files.iter().find(|(_, name, _)| *name == "config.json");
    let (.., config) = config.ok_or("the model has no config.json")?;
    let model = ModelSpec::from_hf_config(str::from_utf8(config)?)?;
    let mut inputs = Vec::new();
    for &(role, name, bytes) in files {
        let file = ArtifactFile {
            name: name.to_owned().try_into()?,
            blob: BlobHash(*blake3::hash(bytes).as_bytes()),
            bytes: ByteSize(bytes.len() as u64),
        };
        inputs.push(Input { role, file });
    }
    let work = Work::Train { recipe: Box::new(Recipe::read(RECIPE)?) };
    let estimates = estimate_work(&work, &model);
    let estimate = estimates.get(&device).ok_or("the job has no estimate for its device")?;
    Ok(Start {
        vram_bytes_limit: ByteSize(estimate.total().0 + MARGIN_BYTES),
        vram_bytes_budget: None,
        spec: JobSpec { estimates, ..JobSpec::new("trial".into(), work, inputs, model) },
        checkpoint: None,
        pause_at: None,
        is_training_worker: false,
        sources: Vec::new(),
    })
}

/// Runs the trainer, and looks for the weights among the files that an agent would upload.
async fn train(start: &Start, workspace: &Workspace, launch: &Launch<'_>) -> Result<(), String> {
    let process = Process::start(launch).await;
    let process = process.map_err(|it| format!("starting {}: {it}", launch.program.display()))?;
    let outcome = finish(process, std::future::pending(), drop).await;
    let summary = match outcome.map_err(|error| format!("waiting for the trainer: {error}"))? {
        TrainerOutcome::Finished(summary) => *summary,
        TrainerOutcome::Failed { message, .. } => return Err(message),
        TrainerOutcome::Stopped | TrainerOutcome::Paused { .. } => {
            return Err("the trainer stopped before its last step".into());
        }
    };
    let result = WorkResult { kind: start.result_kind(), summary, checkpoint: None };
    let found = workspace.result_files(&result);
    let (_, files) = found.map_err(|error| format!("{}: {error}", workspace.out().display()))?;
    if !files.iter().any(|name| name.as_str() == WEIGHTS) {
        return Err(format!("the trainer's result lacks {WEIGHTS}"));
    }
    Ok(())
}
