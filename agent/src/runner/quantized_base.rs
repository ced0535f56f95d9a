//! Base model with quantised linear layers, computed once and kept in the cache.
//!
//! A process of its own writes it, which sees only the configuration and the weights. A trainer,
//! which also parses a job's data, gets it read-only in place of the weight files. So no job can
//! change the base of another.

use std::fs;
use std::path::Path;

use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::recipe::{FourBit, Quantization};
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, Device, InputRole, JobSpec, TrainerEvent, Work,
};
use fleetune_train::result_cache::KnownHashes;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use super::progress::shows_progress;
use super::{
    AttemptReporter, ExitContext, Launch, Process, RunnerContext, TrainerOutcome, TrainerOutput,
    classify,
};
use crate::isolation::sandbox;
use crate::order::{Order, OrderedWork};

/// Name of the weights in a model folder.
pub(super) const FILE: &str = "model.safetensors";

/// Part of every key. It changes if the file's format or the result of quantising does.
const VERSION: u32 = 2;

/// Minimum size of the weights. Smaller ones are quantised faster than a process starts.
const WEIGHTS_BYTES_MIN: u64 = 32 << 20;

/// Quantised base that a job can use.
#[derive(Debug, PartialEq)]
pub(super) struct QuantizedBase<'a> {
    /// Hash of the settings and of the files that it is made from.
    pub(super) key: BlobHash,
    how: Quantization,
    /// The model's `config.json`.
    pub(super) config: &'a ArtifactFile,
    /// Files that it replaces: the weights and their index.
    pub(super) replaced: Vec<&'a ArtifactFile>,
}

impl<'a> QuantizedBase<'a> {
    /// Returns the base of a job that would quantise large safetensors files on `device`.
    pub(super) fn of(spec: &'a JobSpec, device: Device) -> Option<Self> {
        let how = match &spec.work {
            Work::Train { recipe } => recipe.quantization,
            Work::Eval(eval) => eval.storage(&spec.model, device)?,
            Work::Serve(server) => server.storage(&spec.model, device)?,
            Work::Merge(_) => return None,
        };
        // The other weights are copied as they are stored, so the data type makes no difference.
        let how = match how {
            Quantization::FourBit(four) => {
                Quantization::FourBit(FourBit { bfloat16: false, ..four })
            }
            Quantization::EightBit { .. } => Quantization::EightBit { bfloat16: false },
            _ => return None,
        };
        let model = spec.inputs.iter().filter(|input| input.role == InputRole::Model);
        let model = model.map(|input| &input.file);
        let config = model.clone().find(|file| file.name.as_str() == "config.json")?;
        let mut replaced: Vec<_> =
            model.filter(|file| file.name.as_str().contains(".safetensors")).collect();
        replaced.sort_by_key(|file| &file.name);
        let bytes: u64 = replaced.iter().map(|file| file.bytes.0).sum();
        let key = json!([VERSION, how, config.blob, replaced]).to_string();
        let key = BlobHash(*blake3::hash(key.as_bytes()).as_bytes());
        let is_worthwhile = spec.model.stored.is_none() && bytes >= WEIGHTS_BYTES_MIN;
        is_worthwhile.then_some(Self { key, how, config, replaced })
    }

    /// Quantises the model in `folder/model`, and moves the result to `to`.
    pub(super) async fn compute(
        &self,
        folder: &Path,
        to: &Path,
        context: &RunnerContext,
        reporter: &AttemptReporter,
    ) -> Result<(), String> {
        let io = |error: std::io::Error| format!("{}: {error}", folder.display());
        let (out, path) = (folder.join("out"), folder.join("order.json"));
        let (model, how) = (folder.join("model"), self.how);
        let order = Order {
            agent_pid: std::process::id(),
            protocol: Some(PROTOCOL),
            memory_bytes_limit: ByteSize(u64::MAX),
            folders: Some(vec![out.clone()]),
            inputs: Some(folder.to_owned()),
            may_lack_sandbox: sandbox().is_err(),
            hashes: KnownHashes::default(),
            role: None,
            work: OrderedWork::Quantize { model, how, out: out.join(FILE) },
        };
        fs::create_dir_all(&out).and_then(|()| order.write(&path)).map_err(io)?;
        let launch = Launch {
            program: &context.program,
            order: &path,
            folder,
            gpu_uuid: None,
            rewards: None,
        };
        // It does not use the GPU, so it does not count as a trainer there.
        let mut process = Process::start(&launch).await.map_err(io)?;
        let (mut exit_context, mut units) = (ExitContext::default(), None);
        let mut deadline = Instant::now() + context.silence_max;
        let hung = |_| format!("no progress for {} s", context.silence_max.as_secs());
        while let Some(output) = timeout_at(deadline, process.output()).await.map_err(hung)? {
            if shows_progress(&output, &mut units) {
                deadline = Instant::now() + context.silence_max;
            }
            match output {
                TrainerOutput::Line(line) => exit_context.line(&line),
                TrainerOutput::NeedsBannedKernel(message) => {
                    exit_context.fail_for_banned_kernel(message);
                }
                TrainerOutput::Banned(_) => {}
                TrainerOutput::Event(event) => {
                    if let Some(TrainerEvent::Log { message }) = exit_context.event(*event) {
                        reporter.log(message).await;
                    }
                }
            }
        }
        let status = timeout_at(deadline, process.wait()).await.map_err(hung)?.map_err(io)?;
        match classify(status, exit_context, || process.was_oom_killed()) {
            TrainerOutcome::Failed { message, .. } => Err(message),
            _ if !fs::symlink_metadata(out.join(FILE)).map_err(io)?.is_file() => {
                Err("its result is not a regular file".into())
            }
            _ => fs::rename(out.join(FILE), to).map_err(io),
        }
    }
}
