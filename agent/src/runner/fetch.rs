//! Prepares an attempt: fetches inputs and checkpoint, and writes the trainer's order.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use fleetune_blobs::create_private;
use fleetune_estimate::run_plan::host_of_job;
use fleetune_estimate::streaming::Streaming;
use fleetune_estimate::{HostMemory, estimate_host};
use fleetune_proto::client::download::sources::BaseFile;
use fleetune_proto::client::{BlobSources, Peer};
use fleetune_shared::inputs::encoder_memory;
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, Device, Input, InputRole, JobFolder,
    JobSpec, ModelSpec, Source, Work,
};
use fleetune_train::host_memory;
use fleetune_train::result_cache::KnownHashes;

use super::progress::with_progress;
use super::quantized_base::{self, QuantizedBase};
use super::reporter::should_retry;
use super::workspace::Workspace;
use super::{AttemptReporter, RunnerContext};
use crate::blocking::blocking;
use crate::cache::{CacheError, LARGE_BYTES_MIN};
use crate::isolation::sandbox;
use crate::order::{Order, OrderedWork, TrainerRole};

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
    /// Whether the trainer only computes rows for that of another agent.
    pub(crate) is_training_worker: bool,
    /// Other agents that have some of the inputs.
    pub(crate) sources: Vec<Source>,
}

/// Minimum size of files whose download is logged.
const LOGGED_BYTES_MIN: u64 = 1 << 20;

impl Start {
    /// Returns the trainer's reservation on a GPU, or `None` for a merge, which the CPU computes.
    pub(super) fn vram_bytes_on_gpu(&self) -> Option<ByteSize> {
        if self.spec.kind().merges() { None } else { Some(self.vram_bytes_limit) }
    }

    /// Returns the host memory that the trainer must lock on `device`.
    pub(super) fn host_memory(&self, device: Device) -> HostMemory {
        let levels = Streaming::of_job(&self.spec).filter(|_| device == Device::Cuda);
        match levels {
            Some(levels) => levels.within(self.budget()).host,
            None => host_of_job(&self.spec, device).unwrap_or_default(),
        }
    }

    /// Returns the GPU memory for which the trainer plans.
    fn budget(&self) -> ByteSize {
        self.vram_bytes_budget.unwrap_or(self.vram_bytes_limit)
    }

    /// Returns the part of its trainer in a training on several GPUs.
    pub(super) fn role(&self) -> Option<TrainerRole> {
        let role = if self.is_training_worker { TrainerRole::Worker } else { TrainerRole::Lead };
        self.spec.recipe()?.trains_with_workers().then_some(role)
    }

    /// Returns the kind of the job's result.
    pub(super) fn result_kind(&self) -> ArtifactKind {
        match &self.spec.work {
            Work::Train { recipe } => ArtifactKind::made_by(recipe),
            Work::Merge(_) => ArtifactKind::Model,
            Work::Eval(_) | Work::Serve(_) => ArtifactKind::Report,
        }
    }

    /// Returns the layout of the job's files in its workspace.
    pub(super) fn folder_in(&self, workspace: &Workspace) -> JobFolder {
        JobFolder::new(workspace.root().to_owned(), self.spec.clone(), self.checkpoint.is_some())
    }

    /// Writes the trainer's order, with `tokens` as the cache of tokenised rows. Returns its path.
    pub(super) fn write_order(
        &self,
        workspace: &Workspace,
        device: Device,
        tokens: PathBuf,
    ) -> std::io::Result<PathBuf> {
        let job = self.folder_in(workspace);
        let mut work = OrderedWork::of(&job, workspace.out(), device, Some(self.vram_bytes_limit));
        if let OrderedWork::Train(order) | OrderedWork::Loop(order) = &mut work {
            order.data.cache = Some(tokens.clone());
            order.memory_bytes_budget = Some(self.budget());
            order.pause_at = self.pause_at;
        }
        if let OrderedWork::Eval { cache, .. } = &mut work {
            *cache = Some(tokens.clone());
        }
        let mut folders = vec![workspace.compile_cache()];
        if !self.spec.kind().serves() {
            folders.extend([workspace.out(), tokens]);
        }
        let own = process_limit(&self.spec.work, &self.spec.model, device, self.vram_bytes_limit);
        let levels = Streaming::of_job(&self.spec).filter(|_| device == Device::Cuda);
        let streamed = levels.map_or(0, |it| it.least().host.needed().0);
        let beside = streamed + encoder_memory(&self.spec.inputs).0;
        let order = Order {
            agent_pid: std::process::id(),
            protocol: Some(PROTOCOL),
            memory_bytes_limit: ByteSize(own.0.saturating_add(beside)),
            folders: Some(folders),
            inputs: Some(workspace.root().to_owned()),
            may_lack_sandbox: sandbox().is_err(),
            hashes: model_hashes(&job, device),
            role: self.role(),
            work,
        };
        let path = workspace.path("order.json");
        order.write(&path).map(|()| path)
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
    context: &RunnerContext,
    reporter: &AttemptReporter,
) -> Result<PathBuf, String> {
    let (cache, device) = (&context.cache, context.device);
    let io = |error: std::io::Error| format!("{}: {error}", workspace.root().display());
    workspace.create().map_err(io)?;
    // The trainer can only write to folders that exist when it starts.
    create_private(&cache.tokens()).map_err(io)?;
    if device == Device::Cuda {
        let from = context.compile_cache.clone();
        let to = workspace.compile_cache();
        if let Err(error) = blocking(move || from.copy_to(&to)).await {
            let from = context.compile_cache.path().display();
            reporter
                .log(format!("the driver may compile the kernels again: {from}: {error}"))
                .await;
        }
    }
    let (job, base) = (start.folder_in(workspace), QuantizedBase::of(&start.spec, device));
    let mut fetcher = Fetcher { start, context, reporter, cached_base: None };
    if let Some(base) = &base
        && cache.find_derived(base.key).map_err(|error| error.to_string())?.is_some()
    {
        fetcher.cached_base = Some(base);
    }
    let files =
        Vec::from_iter(linked_inputs(&start.spec, fetcher.cached_base).iter().map(|it| &it.file));
    if let Some(warning) = cache.space_warning(&files) {
        reporter.log(warning.to_string()).await;
    }
    for input in linked_inputs(&start.spec, base.as_ref()) {
        fetcher.link(&input.file, &job.folder_of(input.role), CachePolicy::Keep).await?;
    }
    if let Some(base) = &base {
        Box::pin(fetcher.link_quantized(base, &job.folder_of(InputRole::Model), workspace)).await?;
    }
    if let Some(checkpoint) = &start.checkpoint {
        let folder = job.checkpoint();
        let restore = |_| cache.restore_checkpoint(reporter.id.job, &checkpoint.files, &folder);
        let missing = with_progress(reporter, ("verifying the checkpoint", 0), restore).await;
        for file in missing {
            fetcher.link(file, &folder, CachePolicy::Discard).await?;
        }
    }
    let inputs = start.spec.inputs.len();
    let bytes: u64 = start.spec.inputs.iter().map(|input| input.file.bytes.0).sum();
    if bytes >= LOGGED_BYTES_MIN {
        reporter.log(format!("{inputs} input files in place, {}", ByteSize(bytes))).await;
    }
    start.write_order(workspace, device, cache.tokens()).map_err(io)
}

/// Returns the inputs that [`fetch`] verifies and links: all but the weights that a quantised `base`
/// may replace under the same name.
fn linked_inputs<'a>(spec: &'a JobSpec, base: Option<&QuantizedBase<'_>>) -> Vec<&'a Input> {
    let is_replaced = |input: &Input| {
        input.role == InputRole::Model
            && base.is_some_and(|base| base.replaced.contains(&&input.file))
    };
    spec.inputs.iter().filter(|input| !is_replaced(input)).collect()
}

/// Returns the bytes that the cache lacks of the large files of a job's models, apart from `blob`.
/// Returns `None` if `blob` is no such file. Those that a `cached_base` replaces are not needed.
fn other_missing_weights(
    spec: &JobSpec,
    cached_base: Option<&QuantizedBase<'_>>,
    blob: BlobHash,
    is_cached: impl Fn(BlobHash) -> bool,
) -> Option<u64> {
    let mut weights: HashMap<BlobHash, u64> = linked_inputs(spec, cached_base)
        .into_iter()
        .filter(|input| matches!(input.role, InputRole::Model | InputRole::Reward))
        .map(|input| (input.file.blob, input.file.bytes.0))
        .filter(|(_, bytes)| *bytes >= LARGE_BYTES_MIN)
        .collect();
    weights.remove(&blob)?;
    Some(weights.into_iter().filter(|(blob, _)| !is_cached(*blob)).map(|(_, bytes)| bytes).sum())
}

/// Returns the hashes of the model's files among [`linked_inputs`].
fn model_hashes(job: &JobFolder, device: Device) -> KnownHashes {
    let linked = linked_inputs(job.spec(), QuantizedBase::of(job.spec(), device).as_ref());
    let model = linked.into_iter().filter(|input| input.role == InputRole::Model);
    model.map(|input| (job.path_of(input), input.file.blob)).collect()
}

/// Returns the limit of a child's host memory, given the job's reservation on `device`.
fn process_limit(work: &Work, model: &ModelSpec, device: Device, reserved: ByteSize) -> ByteSize {
    match (work, device) {
        // A merge has no reservation on a GPU, because the CPU computes it.
        (_, Device::Cuda) if work.kind().merges() => {
            host_memory::total().unwrap_or(ByteSize(u64::MAX))
        }
        // Page-locked memory may count as the process's data.
        (Work::Train { recipe }, _) => {
            let host = estimate_host(model, recipe, device);
            ByteSize(reserved.0.saturating_add(host.locked().0))
        }
        _ => reserved,
    }
}

/// Use of the cache for a file. Only files that stay in the cache can come from other agents.
#[derive(Clone, Copy)]
enum CachePolicy {
    Keep,
    Discard,
}

/// Provider of one attempt's files.
struct Fetcher<'a> {
    start: &'a Start,
    context: &'a RunnerContext,
    reporter: &'a AttemptReporter,
    /// The job's quantised base, if the cache seems to have it.
    cached_base: Option<&'a QuantizedBase<'a>>,
}

impl Fetcher<'_> {
    /// Returns the sources of an input. For the weights of a model, the agent takes turns with others.
    fn sources_of(&self, file: &ArtifactFile) -> BlobSources {
        let sources = self.start.blob_sources(file.blob);
        let is_cached = |blob| self.context.cache.bytes_of(blob).is_some();
        match other_missing_weights(&self.start.spec, self.cached_base, file.blob, is_cached) {
            Some(other_bytes) => {
                BaseFile { job: self.reporter.id.job, other_bytes }.in_turns(sources)
            }
            None => sources,
        }
    }

    /// Links a verified file into `folder`, after downloading it if necessary.
    async fn link(
        &self,
        file: &ArtifactFile,
        folder: &Path,
        policy: CachePolicy,
    ) -> Result<(), String> {
        let (cache, reporter, client) = (&self.context.cache, self.reporter, &self.reporter.client);
        let mut sources = match policy {
            CachePolicy::Keep => self.sources_of(file),
            CachePolicy::Discard => BlobSources::default(),
        };
        let from = &mut sources;
        let linking = |done| async move {
            let mut waiting = client.waiting_for(format!("the file {}", file.name));
            loop {
                let linked = match policy {
                    CachePolicy::Keep => cache.link_cached(client, file, folder, from, &done).await,
                    CachePolicy::Discard => {
                        cache.link_uncached(client, file, folder, from, &done).await
                    }
                };
                match linked {
                    Err(CacheError::Client { source, .. })
                        if should_retry(&mut waiting, &source).await => {}
                    linked => break linked.map_err(|error| error.to_string()),
                }
            }
        };
        let name = format!("fetching and verifying {}", file.name);
        let linked = with_progress(reporter, (&name, file.bytes.0), linking).await;
        for failure in &sources.failures {
            reporter.log(format!("{}: {failure}", file.name)).await;
        }
        if file.bytes.0 >= LOGGED_BYTES_MIN && !sources.is_empty() {
            reporter.log(format!("{}: {sources}", file.name)).await;
        }
        linked
    }

    /// Puts the quantised base into the model's folder: from the cache, or computed now. If it
    /// cannot be computed, the folder gets the original weights, and the trainer quantises them or
    /// reports what is wrong with them.
    async fn link_quantized(
        &self,
        base: &QuantizedBase<'_>,
        model: &Path,
        workspace: &Workspace,
    ) -> Result<(), String> {
        let (cache, reporter) = (&self.context.cache, self.reporter);
        let file = &model.join(quantized_base::FILE);
        let waiting = ("waiting for another job that prepares this base", 0);
        let derived = &with_progress(reporter, waiting, |_| cache.derived(base.key)).await;
        if let Some((blob, bytes)) =
            cache.find_derived(base.key).map_err(|error| error.to_string())?
        {
            let link = |done| async move { derived.link(blob, file, &done).await };
            let linked =
                with_progress(reporter, ("verifying the quantised base", bytes), link).await;
            if linked.map_err(|error| error.to_string())? {
                base.replaced.iter().for_each(|file| cache.list(file));
                reporter
                    .log(format!("the quantised base is in the cache, {}", ByteSize(bytes)))
                    .await;
                return Ok(());
            }
        }
        let folder = workspace.path("quantize");
        let io = |error: std::io::Error| format!("{}: {error}", folder.display());
        // A base that was in the cache has been removed since, or is damaged.
        let fetcher = Self { cached_base: None, ..*self };
        for source in base.replaced.iter().chain([&base.config]) {
            fetcher.link(source, &folder.join("model"), CachePolicy::Keep).await?;
        }
        reporter.log("quantising the base model for the cache".into()).await;
        let computed = base.compute(&folder, file, self.context, reporter).await;
        if let Err(why) = &computed {
            reporter.log(format!("the quantised base is not cached: {why}")).await;
            for name in base.replaced.iter().map(|source| source.name.as_str()) {
                crate::cache::link(&folder.join("model").join(name), &model.join(name))
                    .map_err(io)?;
            }
        }
        // The cache can remove the original weights only if no job has a link to them.
        fs::remove_dir_all(&folder).map_err(io)?;
        if computed.is_ok() {
            let bytes = fs::metadata(file).map_err(io)?.len();
            let store = |done| async move { derived.store(file, &done).await };
            let stored =
                with_progress(reporter, ("hashing the quantised base", bytes), store).await;
            // The job has its file, also if a full disk keeps it out of the cache.
            if let Err(why) = stored {
                reporter.log(format!("the quantised base is not cached: {why}")).await;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::Recipe;

    use super::*;

    const GIB: u64 = 1 << 30;

    /// Returns a QLoRA job with these inputs, each of which has its own blob.
    fn job_with(files: &[(InputRole, &str, u64)]) -> JobSpec {
        let config = fleetune_estimate::known_config("llama-3.1-8b").unwrap();
        let keys = "model_name_or_path: m\ndataset_name: d\nload_in_4bit: true";
        let work = Work::Train { recipe: Box::new(Recipe::read(keys).unwrap()) };
        let inputs = files.iter().zip(0..).map(|(&(role, name, bytes), number)| {
            let (name, blob) = (name.to_owned().try_into().unwrap(), BlobHash([number; 32]));
            Input { role, file: ArtifactFile { name, blob, bytes: ByteSize(bytes) } }
        });
        let model = ModelSpec::from_hf_config(&config).unwrap();
        JobSpec::new("job".into(), work, Vec::from_iter(inputs), model)
    }

    #[test]
    fn an_attempt_locks_what_its_recipe_and_its_reservation_require() {
        let locked = |keys: &str, gib: u64, device| {
            let mut spec = job_with(&[]);
            let keys = format!("model_name_or_path: m\ndataset_name: d\nr: 16\n{keys}");
            let recipe = Recipe::read(&keys).unwrap().fit_model(&spec.model).unwrap();
            spec.work = Work::Train { recipe: Box::new(recipe) };
            let start = Start {
                spec,
                checkpoint: None,
                vram_bytes_limit: ByteSize(gib * GIB),
                vram_bytes_budget: None,
                pause_at: None,
                is_training_worker: false,
                sources: Vec::new(),
            };
            let host = start.host_memory(device);
            (host.locked().0 > 0, host.layers.0 > 0)
        };
        assert_eq!(locked("layer_offloading: true", 9, Device::Cuda), (true, true));
        assert_eq!(locked("layer_offloading: true", 80, Device::Cuda), (false, false));
        assert_eq!(locked("layer_offloading: true", 9, Device::Cpu), (false, false));
        assert_eq!(locked("optim: paged_adamw_8bit", 80, Device::Cuda), (true, false));
    }

    #[test]
    fn a_quantised_base_does_not_get_the_hash_of_its_source() {
        let config = fleetune_estimate::known_config("llama-3.1-8b").unwrap();
        let model = ModelSpec::from_hf_config(&config).unwrap();
        let files = [("config.json", BlobHash([1; 32])), ("model.safetensors", BlobHash([2; 32]))];
        for (is_quantized, listed) in [(false, 2), (true, 1)] {
            let keys =
                format!("model_name_or_path: m\ndataset_name: d\nload_in_4bit: {is_quantized}");
            let work = Work::Train { recipe: Box::new(Recipe::read(&keys).unwrap()) };
            let inputs = files.map(|(name, blob)| {
                let name = name.to_owned().try_into().unwrap();
                let file = ArtifactFile { name, blob, bytes: ByteSize(1 << 30) };
                Input { role: InputRole::Model, file }
            });
            let spec = JobSpec::new("job".into(), work, Vec::from(inputs), model.clone());
            let job = JobFolder::new(PathBuf::from("attempt"), spec, false);
            let expected: KnownHashes = files[..listed]
                .iter()
                .map(|&(name, blob)| (job.model().join(name), blob))
                .collect();
            let text = serde_json::to_string(&model_hashes(&job, Device::Cpu)).unwrap();
            assert_eq!(serde_json::from_str::<KnownHashes>(&text).unwrap(), expected);
        }
    }

    #[test]
    fn only_weights_take_turns_and_all_missing_shards_count() {
        let (model, shard) = (InputRole::Model, 5 * GIB);
        let spec = job_with(&[
            (model, "config.json", 900),
            (model, "1.safetensors", shard),
            (model, "2.safetensors", shard),
            (model, "3.safetensors", GIB),
            (InputRole::Data, "rows.jsonl", GIB),
            (InputRole::Adapter, "adapter_model.safetensors", GIB),
        ]);
        let is_cached = |blob| blob == spec.inputs[1].file.blob;
        let of = |input: &Input| other_missing_weights(&spec, None, input.file.blob, is_cached);
        let others = Vec::from_iter(spec.inputs.iter().map(of));
        assert_eq!(others, [None, Some(shard + GIB), Some(GIB), Some(shard), None, None]);
    }

    #[test]
    fn shards_that_a_cached_quantised_base_replaces_do_not_count() {
        let spec = job_with(&[
            (InputRole::Model, "tokenizer.json", LARGE_BYTES_MIN),
            (InputRole::Model, "config.json", 900),
            (InputRole::Model, "model.safetensors", 16 * GIB),
            (InputRole::Reward, "model.safetensors", GIB),
        ]);
        let base = QuantizedBase::of(&spec, Device::Cuda).unwrap();
        let others = [None, Some(&base)]
            .map(|base| other_missing_weights(&spec, base, spec.inputs[0].file.blob, |_| false));
        assert_eq!(others, [Some(17 * GIB), Some(GIB)]);
    }

    #[test]
    fn a_trainer_may_lock_host_memory_beyond_its_reservation() {
        let config = fleetune_estimate::known_config("llama-3.1-8b").unwrap();
        let model = ModelSpec::from_hf_config(&config).unwrap();
        let gib = |offloads: bool, device| {
            let keys = format!(
                "model_name_or_path: m\ndataset_name: d\ndtype: bfloat16\nmax_length: 8192\n\
                 per_device_train_batch_size: 1\nactivation_offloading: {offloads}"
            );
            let work = Work::Train { recipe: Box::new(Recipe::read(&keys).unwrap()) };
            process_limit(&work, &model, device, ByteSize(8 << 30)).0.div_ceil(1 << 30)
        };
        // The inputs of the blocks take 4 GiB, and the embedding almost 1.
        assert_eq!(gib(true, Device::Cuda), 13);
        assert_eq!([gib(false, Device::Cuda), gib(true, Device::Cpu)], [8, 8]);
    }
}
