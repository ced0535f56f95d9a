//! Prepares an attempt: fetches inputs and checkpoint, and writes the trainer's order.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fleetune_blobs::create_private;
use fleetune_proto::client::{BlobSources, Peer};
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, DataFiles, Device, EvalOrder,
    InputRole, JobSpec, MergeOnto, MergeOrder, Source, TrainOrder, Work,
};
use tokio::time::timeout;

use super::AttemptReporter;
use super::workspace::Workspace;
use crate::cache::{Cache, CacheError};
use crate::order::{Order, OrderedWork};

/// Request of the coordinator to start an attempt.
#[derive(Clone, Debug)]
pub(crate) struct Start {
    pub(crate) spec: JobSpec,
    pub(crate) checkpoint: Option<Artifact>,
    pub(crate) vram_bytes_limit: ByteSize,
    /// Limit for the memory estimate of the trainer, if it differs from `vram_bytes_limit`.
    pub(crate) vram_bytes_budget: Option<ByteSize>,
    /// Part of the run after which the trainer pauses.
    pub(crate) pause_at: Option<f64>,
    /// Other agents that have some of the inputs.
    pub(crate) sources: Vec<Source>,
}

/// Minimum size of files whose download is logged.
const LOGGED_BYTES_MIN: u64 = 1 << 20;

/// Interval between two progress messages for a file.
const PROGRESS_EVERY: Duration = Duration::from_secs(30);

impl Start {
    /// Returns the kind of the job's result.
    pub(super) fn result_kind(&self) -> ArtifactKind {
        match &self.spec.work {
            Work::Train { recipe } if recipe.method.makes_adapter() => ArtifactKind::Adapter,
            Work::Train { .. } | Work::Merge(_) => ArtifactKind::Model,
            Work::Eval(_) => ArtifactKind::Report,
        }
    }

    /// Returns the other agents that have a blob.
    fn blob_sources(&self, blob: BlobHash) -> BlobSources {
        let having = self.sources.iter().filter(|source| source.blobs.contains(&blob));
        let peer = |source: &Source| Peer {
            name: source.agent.to_string(),
            address: source.address.clone(),
        };
        BlobSources::of(having.map(peer).collect())
    }
}

/// Fetches all inputs of the job and writes its order. Returns the path of the order.
pub(super) async fn fetch(
    start: &Start,
    workspace: &Workspace,
    cache: &Cache,
    reporter: &AttemptReporter,
    device: Device,
) -> Result<PathBuf, String> {
    let io = |error: std::io::Error| format!("{}: {error}", workspace.root().display());
    workspace.create().map_err(io)?;
    // The trainer can only write to folders that exist when it starts.
    create_private(&cache.tokens()).map_err(io)?;
    for input in &start.spec.inputs {
        let folder = workspace.path(folder_of(input.role));
        let sources = start.blob_sources(input.file.blob);
        link_files(&input.file, &folder, cache, reporter, CachePolicy::Keep(sources)).await?;
    }
    for file in start.checkpoint.iter().flat_map(|checkpoint| &checkpoint.files) {
        link_files(file, &workspace.path("checkpoint"), cache, reporter, CachePolicy::Discard)
            .await?;
    }
    let inputs = start.spec.inputs.len();
    let bytes: u64 = start.spec.inputs.iter().map(|input| input.file.bytes.0).sum();
    if bytes >= LOGGED_BYTES_MIN {
        reporter.log(format!("{inputs} input files in place, {}", ByteSize(bytes))).await;
    }

    let order = Order {
        agent_pid: std::process::id(),
        memory_bytes_limit: start.vram_bytes_limit,
        folders: Some(vec![workspace.root().to_owned(), cache.tokens()]),
        work: work(start, workspace, cache, device),
    };
    let path = workspace.path("order.json");
    let text = serde_json::to_vec_pretty(&order).map_err(|error| format!("order: {error}"))?;
    std::fs::write(&path, text).map_err(io)?;
    Ok(path)
}

/// Use of the cache for a file. Only files that stay in the cache can come from other agents.
enum CachePolicy {
    Keep(BlobSources),
    Discard,
}

async fn link_files(
    file: &ArtifactFile,
    folder: &Path,
    cache: &Cache,
    reporter: &AttemptReporter,
    keep: CachePolicy,
) -> Result<(), String> {
    let (kept, mut sources) = match keep {
        CachePolicy::Keep(sources) => (true, sources),
        CachePolicy::Discard => (false, BlobSources::default()),
    };
    let done = Arc::default();
    let linking = async {
        loop {
            let linked = if kept {
                cache.link_cached(file, folder, &mut sources, &done).await
            } else {
                cache.link_uncached(file, folder, &mut sources, &done).await
            };
            match linked {
                Err(CacheError::Client { source, .. }) if reporter.should_retry(&source).await => {}
                linked => break linked.map_err(|error| error.to_string()),
            }
        }
    };
    let linked = with_progress(linking, file, &done, reporter).await;
    for failure in &sources.failures {
        reporter.log(format!("{}: {failure}", file.name)).await;
    }
    if file.bytes.0 >= LOGGED_BYTES_MIN && !sources.is_empty() {
        reporter.log(format!("{}: {sources}", file.name)).await;
    }
    linked
}

/// Logs the progress of a long download or verification in the job's log.
async fn with_progress<T>(
    work: impl Future<Output = T>,
    file: &ArtifactFile,
    done: &AtomicU64,
    reporter: &AttemptReporter,
) -> T {
    let mut work = pin!(work);
    loop {
        if let Ok(ended) = timeout(PROGRESS_EVERY, &mut work).await {
            return ended;
        }
        let done = ByteSize(done.load(Ordering::Relaxed));
        reporter.log(format!("{}: {done} of {} verified", file.name, file.bytes)).await;
    }
}

fn folder_of(role: InputRole) -> &'static str {
    match role {
        InputRole::Model => "model",
        InputRole::Data => "data",
        InputRole::Adapter => "adapter",
    }
}

fn work(start: &Start, workspace: &Workspace, cache: &Cache, device: Device) -> OrderedWork {
    let names = |role| {
        let inputs = start.spec.inputs.iter().filter(move |input| input.role == role);
        inputs.map(|input| input.file.name.as_str())
    };
    let mut model = workspace.path(folder_of(InputRole::Model));
    let mut files = names(InputRole::Model);
    // A GGUF file contains a whole model.
    if let (Some(name), None) = (files.next(), files.next())
        && name.ends_with(".gguf")
    {
        model.push(name);
    }
    let adapter = workspace.path(folder_of(InputRole::Adapter));
    let mut data = DataFiles { cache: Some(cache.tokens()), ..DataFiles::default() };
    for name in names(InputRole::Data) {
        data.insert(name, workspace.path(folder_of(InputRole::Data)).join(name));
    }
    match &start.spec.work {
        Work::Eval(eval) => OrderedWork::Eval(EvalOrder {
            model,
            adapter: names(InputRole::Adapter).next().map(|_| adapter),
            data: data.iter().next().cloned().unwrap_or_default(),
            max_new_tokens: eval.max_new_tokens as usize,
            out: workspace.out(),
        }),
        Work::Train { recipe } => OrderedWork::Train(Box::new(TrainOrder {
            recipe: (**recipe).clone(),
            model,
            data,
            init_adapter: names(InputRole::Adapter).next().map(|_| adapter),
            out: workspace.out(),
            resume_from: start.checkpoint.as_ref().map(|_| workspace.path("checkpoint")),
            device,
            memory_bytes_limit: Some(start.vram_bytes_limit),
            memory_bytes_budget: start.vram_bytes_budget,
            pause_at: start.pause_at,
        })),
        Work::Merge(_) => OrderedWork::Merge(MergeOrder {
            model,
            adapter,
            out: workspace.out(),
            onto: MergeOnto::AsStored,
            // The adapter was trained on the same base model.
            other_base: false,
        }),
    }
}
