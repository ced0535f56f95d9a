//! The server without its network: one base, its adapters and the way of a request through them.

use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use axum::body::Bytes;
use axum::response::{IntoResponse, Response};
use fleetune_compute::ops::Backend;
use fleetune_model::decode::{Decoder, Owner, Sampling, Stats};
use fleetune_model::generate::TextCodec;
use fleetune_model::{EngineError, Model, WholeRewardModel, head_warning};
use fleetune_spec::limits::REQUEST_TEXT_BYTES_MAX;
use fleetune_spec::recipe::Quantization;
use fleetune_spec::{ByteSize, DecodeLimits, Device, Endpoint};

use crate::adapters::{AdapterCache, AdapterFiles, Loader, Resident, if_present};
use crate::admission::cost::{self, BodySize};
use crate::admission::{Admission, Budget, Effort, Ticket, Workers, take_more, too_large};
use crate::answer::{Answer, Frame, ask_tokenizer, respond, respond_with, unix_seconds};
use crate::decoding::{Decoding, Submission};
use crate::error::{ApiError, quoted};
use crate::faults::Faults;
use crate::images::{LoggedLosses, tower_bytes};
use crate::logged_names::LoggedNames;
use crate::metrics::{AdapterLabel, Metrics};
use crate::prompt::{GrammarSource, Plan, Planned, Target, plan};
use crate::request::{ApiRequest, BODY_BYTES_MAX, TokenQuery, default_sampling};
use crate::text::{Codec, Metered};
use crate::work_thread::{STACK_BYTES, WorkThread};

/// Default of [`ServerOptions::queue`].
pub const QUEUE_DEFAULT: usize = 256;

/// Length of a `model`, which every chunk of a stream repeats.
const NAME_BYTES_MAX: usize = 4096;

/// What a server loads, and its limits.
#[derive(Clone)]
pub struct ServerOptions {
    /// Folder or GGUF file of the base.
    pub model: PathBuf,
    /// Name of the base in requests and metrics.
    pub name: String,
    pub ops: Arc<dyn Backend>,
    /// Storage of the base; `None` keeps that of its files.
    pub quantization: Option<Quantization>,
    pub limits: DecodeLimits,
    /// Memory of all resident adapters, and of the vision tower from the first image on.
    pub adapter_bytes: u64,
    /// Answers of one client that may wait, beyond the `limits.sequences` that run. Each choice is one
    /// answer.
    pub queue: usize,
}

/// A loaded base with its decoder. Clones share everything.
#[derive(Clone)]
pub struct Server(Arc<Parts>);

struct Parts {
    name: String,
    started_unix_seconds: u64,
    model: Arc<Model>,
    device: Device,
    quantization: Option<Quantization>,
    reward_model: Option<WholeRewardModel>,
    limits: DecodeLimits,
    codec: Arc<Codec>,
    sampling: Sampling,
    adapters: Arc<AdapterCache>,
    decoding: Decoding,
    metrics: Arc<Metrics>,
    admission: Admission,
    /// Names clients.
    hasher: RandomState,
    ignored_fields: LoggedNames,
    unknown_call_ids: LoggedNames,
    image_losses: LoggedLosses,
}

/// Valid request with its places in the queue. It waits for its adapter as text, which is small.
pub(crate) struct Admitted {
    query: Option<TokenQuery>,
    endpoint: Endpoint,
    body: Bytes,
    model: Option<String>,
    owner: Owner,
    arrived: Instant,
    ticket: Ticket,
    planning: Effort,
}

/// Request that lacks only its grammar before the decoder can take it.
struct Prepared {
    submission: Submission,
    grammar: Option<GrammarSource>,
    frame: Frame,
    ticket: Ticket,
}

impl Admitted {
    pub(crate) fn model(&self) -> Option<&str> {
        self.model.as_deref()
    }
}

impl Server {
    /// Loads the base and starts the decoder's thread. Blocks while it loads.
    ///
    /// # Errors
    /// Files that are missing or damaged, invalid limits, or a device that fails or is full.
    pub fn start(options: ServerOptions) -> Result<Self, EngineError> {
        let ServerOptions { model: path, name, ops, quantization, limits, adapter_bytes, queue } =
            options;
        let sampling = sampling_of(&path)?;
        let reward_model = WholeRewardModel::read(&path)?;
        reward_model.iter().try_for_each(|it| it.check_weights(&path))?;
        let device = ops.device();
        let is_cpu = device.is_cpu();
        let faults = Faults::of(ops.device());
        let model = Arc::new(Model::load_for_serving(&path, quantization, ops)?);
        faults.try_base(&model, limits)?;
        if let Some(warning) = head_warning(&path, model.spec())? {
            tracing::warn!("{warning}");
        }
        let codec = Arc::new(Codec::new(TextCodec::load(&path, model.spec())?));
        let mut decoder = Decoder::new(&model, limits)?;
        // A cache that grows on demand would forget prefixes while it has room.
        decoder.allocate_cache(&model)?;
        let metrics = Arc::new(Metrics::new(&name));
        let loader = WorkThread::start(
            "adapters",
            STACK_BYTES,
            Loader::new(model.clone(), device, path, codec.clone()),
        )?;
        // The budget is what the stacks of these threads leave.
        let workers = Workers::start()?;
        let budget = Budget::of_process(adapter_bytes, is_cpu)?;
        if budget.adapters < adapter_bytes {
            tracing::warn!("the limit of memory leaves {} for adapters", ByteSize(budget.adapters));
        }
        let tokenizers = budget.tokenizers(codec.text.tokenizer().vocab_size());
        let adapters = AdapterCache::new(loader, budget.adapters, tokenizers, metrics.clone());
        Ok(Self(Arc::new(Parts {
            name,
            started_unix_seconds: unix_seconds(),
            decoding: Decoding::start(model.clone(), decoder, metrics.clone(), faults)?,
            adapters: Arc::new(adapters),
            reward_model,
            model,
            device: if is_cpu { Device::Cpu } else { Device::Cuda },
            quantization,
            limits,
            codec,
            sampling,
            metrics,
            admission: Admission::new(budget, workers, limits.sequences, queue),
            hasher: RandomState::new(),
            ignored_fields: LoggedNames::default(),
            unknown_call_ids: LoggedNames::default(),
            image_losses: LoggedLosses::default(),
        })))
    }

    /// Returns the HTTP response to a request's body: JSON, server-sent events, or an error in
    /// OpenAI's shape. It repeats the body's `model`, and does not look it up.
    ///
    /// Prefixes in the KV cache are shared only among requests with the same `cache_salt`. With a salt
    /// for each user, none can tell what another has asked. Each salt also has its own share of the server.
    ///
    /// Dropping the future or the response's body cancels the answer and frees its blocks.
    pub async fn answer(
        &self,
        endpoint: Endpoint,
        cache_salt: u64,
        body: Bytes,
        adapter: Option<AdapterFiles>,
    ) -> Response {
        let response =
            async { self.run(self.admit(endpoint, body, cache_salt, 0).await?, adapter).await };
        Box::pin(response).await.unwrap_or_else(|error| self.refuse(error))
    }

    /// Returns the decoder's state after its latest pass.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.0.decoding.stats()
    }

    /// Returns the number of answers that wait, run or are being written.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.0.admission.places.used()
    }

    /// Returns the metrics in the OpenMetrics text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        self.0.metrics.encode(&self.stats(), self.in_flight(), self.0.admission.memory.used())
    }

    /// Ends the decoder after its current pass. Unfinished and later answers get an error.
    pub fn stop(&self) {
        self.0.decoding.stop();
    }

    /// Lets a pass that needs a banned kernel end the server, so that another GPU can take over. By
    /// default only the answers of that pass fail.
    pub fn end_at_banned_kernel(&self) {
        self.0.decoding.faults().ends_at_ban.store(true, Relaxed);
    }

    /// Returns the fault of the GPU that ends the server, if there is one.
    #[must_use]
    pub fn fault(&self) -> Option<EngineError> {
        self.0.decoding.faults().fatal()
    }

    /// Waits until the decoder has ended, after [`Self::stop`], a [`Self::fault`] or a defect.
    pub async fn ended(&self) {
        self.0.decoding.ended().await;
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.decoding.has_ended()
    }

    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    pub(crate) fn started_unix_seconds(&self) -> u64 {
        self.0.started_unix_seconds
    }

    pub(crate) fn context_tokens(&self) -> usize {
        self.0.limits.context_tokens
    }

    pub(crate) fn adapters(&self) -> &Arc<AdapterCache> {
        &self.0.adapters
    }

    /// Counts an error and returns its response.
    pub(crate) fn refuse(&self, error: ApiError) -> Response {
        // Loading an adapter can meet a fault while the decoder is idle.
        if self.fault().is_some() {
            self.stop();
        }
        self.0.metrics.count_error(error.code());
        error.into_response()
    }

    pub(crate) fn admission(&self) -> &Admission {
        &self.0.admission
    }

    /// Checks a request, and takes its places. Its connection buffers up to `buffer_bytes`.
    pub(crate) async fn admit(
        &self,
        endpoint: Endpoint,
        body: Bytes,
        caller: u64,
        buffer_bytes: usize,
    ) -> Result<Admitted, ApiError> {
        let arrived = Instant::now();
        if body.len() > BODY_BYTES_MAX {
            return Err(ApiError::too_large(BODY_BYTES_MAX));
        }
        let arrival = self.admission().arrive(caller, cost::REQUEST_BYTES + body.len())?;
        let (parts, size) = (self.0.clone(), BodySize::of(&body));
        let check = move || {
            let request = ApiRequest::parse(endpoint, &body, &parts.sampling, 0)?;
            if body.len() > REQUEST_TEXT_BYTES_MAX + request.image_bytes() {
                let most = ByteSize(REQUEST_TEXT_BYTES_MAX as u64);
                return Err(too_large(&format!(
                    "the body has more than {most} that are no images; send less"
                )));
            }
            parts.log_tolerated(&request);
            if let Some(name) = request.model.as_ref().filter(|it| it.len() > NAME_BYTES_MAX) {
                return Err(ApiError::model_not_found(name, "the name is too long"));
            }
            let owner =
                Owner { caller, client: parts.hasher.hash_one((&request.model, &request.user)) };
            drop(arrival);
            let ticket = parts.admission.ticket(
                owner,
                request.choices(),
                size.kept(&request) + buffer_bytes,
            )?;
            let contexts =
                [parts.limits.context_tokens, parts.model.spec().max_position_embeddings];
            let planning = Effort {
                text_bytes: size.planning(&request, contexts),
                grammar_bytes: cost::grammar(&request),
                has_images: !request.image_urls().is_empty(),
            };
            Ok(Admitted {
                endpoint,
                body,
                model: request.model,
                query: request.query,
                owner,
                arrived,
                ticket,
                planning,
            })
        };
        self.admission().prepare(caller, Effort::of_text(size.parsing()), check).await
    }

    /// Loads the adapter, submits the choices and returns the response.
    pub(crate) async fn run(
        &self,
        admitted: Admitted,
        files: Option<AdapterFiles>,
    ) -> Result<Response, ApiError> {
        let parts = self.0.clone();
        let (adapter, label) = match files {
            Some(files) => {
                let model = admitted.model().unwrap_or(&parts.name);
                let name = model.strip_prefix(&format!("{}:", parts.name)).unwrap_or(model);
                (Some(parts.adapters.get(files, model).await?), parts.metrics.label(name))
            }
            None => (None, AdapterLabel::default()),
        };
        let (caller, planning) = (admitted.owner.caller, admitted.planning);
        if let Some(query) = admitted.query {
            let ask = move || parts.ask_tokenizer(query, admitted, adapter.as_deref());
            return self.admission().prepare(caller, planning, ask).await;
        }
        let prepare = move || parts.prepare(admitted, adapter, label);
        let Prepared { mut submission, grammar, frame, ticket } =
            self.admission().prepare(caller, planning, prepare).await?;
        if let Some(source) = grammar {
            let (field, codec) = (source.field, frame.codec.clone());
            let effort = Effort { grammar_bytes: source.compiling_bytes, ..planning };
            let compile = move || source.compile(&codec);
            let grammar = self.admission().compile(caller, effort, field, compile).await?;
            let constraints = Metered::all(grammar, submission.requests.len(), &ticket.memory)?;
            for (request, constraint) in submission.requests.iter_mut().zip(constraints) {
                request.holder_mut().constraint = Some(constraint);
            }
        }
        let events = self.0.decoding.submit(submission)?;
        respond(Answer::new(frame, events), ticket).await
    }
}

impl Parts {
    fn ask_tokenizer(
        &self,
        query: TokenQuery,
        admitted: Admitted,
        adapter: Option<&Resident>,
    ) -> Result<Response, ApiError> {
        let mut request = ApiRequest::parse(admitted.endpoint, &admitted.body, &self.sampling, 0)?;
        let codec = adapter.map_or(&self.codec, |adapter| &adapter.codec);
        request.default_tools_to(codec.text.format().tool_schemas())?;
        let (json, bytes) = ask_tokenizer(query, request.input, codec, self.limits.context_tokens)?;
        let memory = take_more(&admitted.ticket.memory, "the answer", bytes, "send less")?;
        respond_with(json, (admitted.ticket, memory))
    }

    /// Plans a request, and takes the memory of its answer.
    fn prepare(
        &self,
        admitted: Admitted,
        adapter: Option<Arc<Resident>>,
        label: AdapterLabel,
    ) -> Result<Prepared, ApiError> {
        let Admitted { endpoint, body, model, owner, arrived, ticket, .. } = admitted;
        let request = ApiRequest::parse(endpoint, &body, &self.sampling, fresh_seed())?;
        let model = model.unwrap_or_else(|| self.name.clone());
        let codec = adapter.as_ref().map_or(&self.codec, |adapter| &adapter.codec).clone();
        let (format, n) = (request.format.clone(), request.n);
        let target = Target {
            model: &self.model,
            reward_model: self.reward_model.as_ref(),
            limits: &self.limits,
            codec: &codec,
            adapter: adapter.as_ref().map(|resident| &resident.adapter),
            cache_salt: owner.caller,
            memory: &ticket.memory,
            image_losses: &self.image_losses,
        };
        check_head(&target, &model, format.scoring.is_some())?;
        let Planned { plan, sequences: mut requests, grammar } = plan(request, &target)?;
        let echo = if format.echo { n * echo_bytes(&plan, &codec)? } else { 0 };
        let (memory, tokens_max) =
            self.admission.reserve(owner, &mut requests, cost::excess_text(echo, 0))?;
        let (memory, metrics) = (Arc::new(memory), self.metrics.clone());
        for prompt in &plan.prompts {
            if let Some(bytes) = tower_bytes(
                &prompt.tokens,
                self.model.spec(),
                &codec,
                self.quantization,
                self.device,
            )? {
                self.adapters.hold_tower(bytes, adapter.as_deref(), &memory)?;
            }
        }
        let may_end_early = !format.stop.is_empty() || !plan.functions.is_empty();
        let is_eager = format.stream.is_some() || may_end_early;
        let submission =
            Submission { requests, adapter, arrived, owner, memory: memory.clone(), is_eager };
        let frame = Frame { model, codec, format, plan, n, metrics, label, memory, tokens_max };
        Ok(Prepared { submission, grammar, frame, ticket })
    }

    /// Logs what a request has wrong, but is not refused for.
    fn log_tolerated(&self, request: &ApiRequest) {
        for name in self.ignored_fields.add(request.ignored.iter().map(String::as_str)) {
            tracing::info!("the field {name} of requests has no effect");
        }
        for id in self.unknown_call_ids.add(request.unknown_call_ids()) {
            tracing::warn!(
                "a tool result has the id {id} of no call before it, so the model may read it as \
                 the result of another call; give each result the id of its call"
            );
        }
    }
}

/// Checks that a model scores or writes, as its request wants.
fn check_head(target: &Target<'_>, name: &str, wants_scores: bool) -> Result<(), ApiError> {
    let scores = target.adapter.map_or(target.model.has_score_head(), |it| it.has_score_head());
    let why = match (scores, wants_scores) {
        (true, false) => "it is a reward model, which scores texts and writes none; use /pooling",
        (false, true) => "it has no `score` layer; train a reward model with `task: reward`",
        _ => return Ok(()),
    };
    Err(ApiError::invalid_adapter(why).about(&quoted(name)))
}

/// Returns the length of the texts of all prompts.
fn echo_bytes(plan: &Plan, codec: &Codec) -> Result<usize, ApiError> {
    let lengths = plan.prompts.iter().map(|prompt| match &prompt.text {
        Some(text) => Ok(text.len()),
        None => prompt.tokens.ids().iter().map(|id| codec.bytes(*id).map(|it| it.len())).sum(),
    });
    lengths.sum()
}

/// Reads the defaults of sampling from a model's `generation_config.json`, if it has one.
fn sampling_of(model: &Path) -> Result<Sampling, EngineError> {
    let path = model.join("generation_config.json");
    let config = if_present(std::fs::read(&path)).map_err(|error| EngineError::io(&path, error))?;
    default_sampling(config.as_deref())
        .map_err(|error| EngineError::input(format!("{}: {error}", path.display())))
}

fn fresh_seed() -> u64 {
    // Each half of a UUID has a few fixed bits, in different places.
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    high ^ low
}
