//! `fleetune serve`.

mod adapter;
mod results;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use fleetune_estimate::ServerSizing;
use fleetune_loopback::admits_own_account;
use fleetune_model::generate::decoding_backend;
use fleetune_serve::{ApiKey, Catalog, QUEUE_DEFAULT, Server, ServerOptions, Site};
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{ByteSize, DecodeLimits, Device, FailureKind, ModelSpec};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use self::adapter::ServedAdapter;
use self::results::FleetResults;
use super::storage::{BaseStorage, LocalRun};
use crate::Failure;
use crate::commands::operate::coordinator::listen_address;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::model::MODEL_HELP;
use crate::commands::options::storage::{STORAGE_HELP, StorageArg};
use crate::commands::options::text_file;
use crate::context::{Context, block_on_one_thread, block_on_to_the_end};
use crate::fleet::{init_logging, shutdown_signal};
use crate::large_model::FleetForm;
use crate::output::{Mode, Output, sanitize_line, to_json};
use crate::recipe::{BaseModel, adapter_path, version_in};

/// Serve a model and its adapters behind OpenAI's API.
///
/// It serves a base model and any number of its adapters, until it is stopped. If MODEL is an
/// adapter, it is served over its base, and answers by default.
///
/// A request's `model` names the base, a folder in --adapters, a result of the fleet such as
/// job:12, or the best trial of a sweep as sweep:NAME. Adapters load on their first request.
#[derive(Debug, Args)]
pub(crate) struct Serve {
    #[arg(help = MODEL_HELP)]
    model: PathBuf,
    /// Folder with a subfolder for each adapter
    #[arg(long, value_name = "DIR")]
    adapters: Option<PathBuf>,
    /// Address to listen on; port 0 selects a free port. Any but a loopback address needs a key
    ///
    /// Without a key, the server answers only your own account and root.
    ///
    /// With `--output json`, the first line has the address as `url`.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8000", value_parser = listen_address)]
    listen: SocketAddr,
    /// The IP address of --listen, or a name for it
    #[arg(long, hide = true, conflicts_with = "listen", value_parser = address_of)]
    host: Option<IpAddr>,
    /// The port of --listen
    #[arg(long, hide = true, conflicts_with = "listen")]
    port: Option<u16>,
    /// Key that clients must send. Other users of this machine can read a flag, but not the variable
    #[arg(long, value_name = "KEY", env = "FLEETUNE_API_KEY", hide_env_values = true)]
    api_key: Option<String>,
    /// File with the key; takes the place of --api-key
    #[arg(long, value_name = "FILE")]
    api_key_file: Option<PathBuf>,
    /// Serve no results of the fleet. Otherwise any client with the key reaches all that your login may read
    #[arg(long)]
    no_fleet: bool,
    /// Name of the base in requests [default: that of MODEL]
    ///
    /// The default is the name on the hub, or the last part of the path without `.gguf`.
    #[arg(long, value_name = "NAME")]
    served_model_name: Option<String>,
    /// Device that computes
    #[arg(long, default_value = "auto")]
    device: DeviceArg,
    #[arg(long, value_name = "FORMAT", help = STORAGE_HELP)]
    quantization: Option<StorageArg>,
    #[command(flatten)]
    limits: LimitArgs,
}

#[derive(Clone, Copy, Debug, Args)]
#[command(next_help_heading = "Limits")]
struct LimitArgs {
    /// Tokens of one prompt with its completion [default: the model's context, at most 8192]
    #[arg(long, value_name = "TOKENS", value_parser = positive())]
    max_model_len: Option<usize>,
    /// Tokens in the KV cache, for all completions together [default: --max-model-len, at least
    /// 8192]
    ///
    /// On a GPU, the default is what the completions can use within 90 % of its free memory.
    #[arg(long, value_name = "TOKENS", value_parser = positive())]
    kv_cache_tokens: Option<usize>,
    /// Tokens in one forward pass [default: 128 on a CPU, 512 to 2048 on a GPU]
    #[arg(long, value_name = "TOKENS", value_parser = positive())]
    max_num_batched_tokens: Option<usize>,
    /// Completions that are generated at a time [default: 32 on a CPU, 64 on a GPU]
    ///
    /// The default falls as low as 4 where recurrent states would exceed 1 GiB on a CPU, or do not
    /// fit a GPU.
    #[arg(long, value_name = "COUNT", value_parser = positive())]
    max_num_seqs: Option<usize>,
    /// Further completions that may wait; more get the status 429
    ///
    /// The limit is for one client. Each choice of a request takes a place, and keeps it until the
    /// response is sent.
    #[arg(long, value_name = "COUNT", default_value_t = QUEUE_DEFAULT)]
    max_queue: usize,
    /// Memory of the adapters that stay loaded
    ///
    /// The vision tower takes its memory from here too, once a request has an image.
    #[arg(long, value_name = "SIZE", default_value = "2GiB")]
    adapter_memory: ByteSize,
}

fn positive() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=1 << 30)
}

/// Resolves a host as `--listen` does.
fn address_of(host: &str) -> Result<IpAddr, String> {
    let found = host.parse().or_else(|_| listen_address(&format!("{host}:0")).map(|it| it.ip()));
    found.map_err(|_| "expected an IP address, or a name that has one".into())
}

impl Serve {
    pub(crate) fn run(mut self, context: &Context) -> Result<(), Failure> {
        init_logging("info");
        self.listen.set_ip(self.host.unwrap_or(self.listen.ip()));
        self.listen.set_port(self.port.unwrap_or(self.listen.port()));
        let output = &context.output;
        let (mut catalog, key) = (self.catalog(context)?, self.key()?);
        let fleet_form = FleetForm::CHAT;
        let base = BaseModel::of(&context.offering(fleet_form), Some(&self.model), None)?;
        let (mut default_name, mut adapter_bytes) = (name_of(&self.model), ByteSize(0));
        if let Some(name) = &base.adapter {
            // Under the name of its alias, this version would hide the one that the alias moves to.
            let text = name.to_string_lossy();
            let version = block_on_to_the_end(version_in(context, Path::new(""), &text))?;
            if let Some(version) = version.filter(|_| !self.no_fleet) {
                default_name = version.id.to_string();
            }
            let folder = adapter_path(context, name)?;
            adapter_bytes = weight_bytes(&folder).map_err(|error| Failure::io(&folder, &error))?;
            let adapter = ServedAdapter::new(folder, catalog.source.take());
            catalog.source = Some(Arc::new(adapter));
        }
        let site = Site::new(catalog, key, env!("FLEETUNE_VERSION"));
        let (device, spec) = (self.device.resolve(output), fleetune_model::spec_of(&base.path)?);
        check_context(&spec, &self.limits.sizing(None).usual(&spec, device))?;
        let results = vec![self.model.clone()];
        let run =
            LocalRun { model: &base.path, results, device, flag: self.quantization, fleet_form };
        let storage = BaseStorage::choose(context, &run)?.resident();
        let loader = Loader {
            name: self.served_model_name.clone().unwrap_or(default_name),
            model: base.path,
            spec,
            device,
            limits: self.limits,
            adapter_bytes,
            output: *output,
        };
        // One thread serves all connections, and leaves the cores to the passes.
        block_on_one_thread(async {
            let failed =
                |error| Failure::new("io", format!("listening on {}: {error}", self.listen));
            let listener = TcpListener::bind(self.listen).await;
            let listener =
                listener.map_err(|e| failed(e).hint("choose another address with --listen"))?;
            let address = listener.local_addr().map_err(failed)?;
            let mut end = Ok(());
            let shutdown = async {
                tokio::select! {
                    () = shutdown_signal() => {}
                    result = run_server(&site, loader, storage, address, output) => end = result,
                }
            };
            site.serve(listener, shutdown).await.map_err(failed)?;
            end
        })
    }

    fn key(&self) -> Result<Option<ApiKey>, Failure> {
        let text =
            self.api_key_file.as_deref().map(text_file::read).transpose()?.or(self.api_key.clone());
        match text.map(|text| ApiKey::new(text.trim())) {
            Some(None) => {
                Err(Failure::usage("the key is empty, or has characters other than visible ASCII"))
            }
            None if !admits_own_account(self.listen.ip()) => {
                let why = match self.listen.ip().is_loopback() {
                    true => "this system cannot tell which account connects to",
                    false => "other machines can reach",
                };
                let message = format!("{why} {}, so the server needs a key", self.listen);
                Err(Failure::usage(&message).hint("set FLEETUNE_API_KEY, or give --api-key-file"))
            }
            key => Ok(key.flatten()),
        }
    }

    fn catalog(&self, context: &Context) -> Result<Catalog, Failure> {
        if let Some(folder) = &self.adapters {
            folder.read_dir().map_err(|error| Failure::io(folder, &error))?;
            if folder.join("adapter_config.json").exists() {
                let message =
                    format!("{} is an adapter, expected a folder of adapters", folder.display());
                return Err(
                    Failure::usage(&message).hint("give the folder that contains it as --adapters")
                );
            }
        }
        let mut catalog = Catalog { folder: self.adapters.clone(), source: None };
        if !self.no_fleet {
            catalog.source = Some(Arc::new(FleetResults::new(context.clone())));
        }
        Ok(catalog)
    }
}

/// Settings of a server but for the storage of its base.
struct Loader {
    name: String,
    model: PathBuf,
    spec: ModelSpec,
    device: Device,
    limits: LimitArgs,
    /// Size of the weights of the adapter that is served under `name`.
    adapter_bytes: ByteSize,
    output: Output,
}

impl Loader {
    /// Sizes the server for the free memory of its device, and loads the model.
    fn start(&self, quantization: Option<Quantization>) -> Result<Server, Failure> {
        let (spec, sizing) = (&self.spec, self.limits.sizing(quantization));
        let mut limits = sizing.usual(spec, self.device);
        let ops = decoding_backend(self.device, quantization)?;
        let (mut too_large, mut for_adapters) = (None, self.limits.adapter_memory);
        if let Some(free) = ops.free_memory()? {
            limits = sizing.on_gpu(spec, free);
            let tensors = sizing.tensor_bytes(spec, &limits);
            let least = ByteSize(tensors.0 + self.adapter_bytes.0);
            let failure = out_of_memory(&limits, least, free, quantization);
            let Some(left) = sizing.adapter_memory(tensors, self.adapter_bytes, free) else {
                return Err(failure);
            };
            for_adapters = left;
            // One piece leaves no gaps between tensors.
            ops.preallocate(sizing.need_at_start(spec, &limits).total().0)?;
            too_large = Some(failure);
            let DecodeLimits { cache_tokens, sequences, .. } = limits;
            self.output.note(&format!(
                "{free} of the GPU are free: {sequences} answers at a time share a KV cache of {cache_tokens} tokens, and adapters have {for_adapters}"
            ));
        }
        let options = ServerOptions {
            name: self.name.clone(),
            model: self.model.clone(),
            ops,
            quantization,
            limits,
            adapter_bytes: for_adapters.0,
            queue: self.limits.max_queue,
        };
        Server::start(options).map_err(|error| match too_large {
            Some(failure) if error.kind() == FailureKind::OutOfMemory => failure,
            _ => Failure::from(error),
        })
    }
}

/// Returns the size of the weights in an adapter's folder.
fn weight_bytes(folder: &Path) -> std::io::Result<ByteSize> {
    let mut bytes = 0;
    for entry in folder.read_dir()? {
        let path = entry?.path();
        if path.file_stem().is_some_and(|it| it == "adapter_model") {
            bytes += path.metadata()?.len();
        }
    }
    Ok(ByteSize(bytes))
}

fn out_of_memory(
    limits: &DecodeLimits,
    need: ByteSize,
    free: ByteSize,
    quantization: Option<Quantization>,
) -> Failure {
    let message = format!(
        "out of memory: the model with a KV cache of {} tokens needs {need}, and {free} of the GPU are free",
        limits.cache_tokens
    );
    let mut hint = "lower --kv-cache-tokens, --max-num-batched-tokens or --max-num-seqs".to_owned();
    if !quantization.is_some_and(Quantization::quantizes) {
        hint.push_str(", or give --quantization nf4");
    }
    Failure::new("out_of_memory", message).hint(hint)
}

/// Loads the model, opens the routes and prints their address. Returns only with an error.
async fn run_server(
    site: &Site,
    loader: Loader,
    mut storage: BaseStorage,
    address: SocketAddr,
    output: &Output,
) -> Result<(), Failure> {
    let name = loader.name.clone();
    let (started, starting) = oneshot::channel();
    // The runtime would wait for a blocking task at Ctrl-C, but not for a thread.
    std::thread::spawn(move || {
        started.send(storage.try_each(|it| loader.start(it.quantization()))).is_ok()
    });
    let defect =
        |what| Failure::new("internal", format!("{what} ended by a defect; please report it"));
    let server = starting.await.map_err(|_| defect("loading"))??;
    site.open(server.clone());
    let url = format!("http://{address}/v1");
    let line = sanitize_line(&format!("serving {name} at {url}; Ctrl-C stops it"));
    match output.mode {
        Mode::Quiet => output.line(&url)?,
        _ => output
            .event(&line, &to_json(&Ready { address: address.to_string(), url, model: &name }))?,
    }
    server.ended().await;
    Err(server.fault().map_or_else(|| defect("the decoder"), Failure::from))
}

/// Returns the name of a folder or file without `.gguf`, or any other name as it is.
fn name_of(model: &Path) -> String {
    let is_local = model.exists();
    let whole = std::path::absolute(model).ok().filter(|_| is_local);
    let name =
        whole.as_deref().and_then(Path::file_name).unwrap_or(model.as_os_str()).to_string_lossy();
    name.strip_suffix(".gguf").filter(|_| is_local).unwrap_or(&name).to_owned()
}

impl LimitArgs {
    fn sizing(&self, storage: Option<Quantization>) -> ServerSizing {
        ServerSizing {
            storage,
            adapter_bytes: self.adapter_memory,
            context_tokens: self.max_model_len,
            cache_tokens: self.kv_cache_tokens,
            batch_tokens: self.max_num_batched_tokens,
            sequences: self.max_num_seqs,
            ..ServerSizing::default()
        }
    }
}

fn check_context(spec: &ModelSpec, limits: &DecodeLimits) -> Result<(), Failure> {
    let DecodeLimits { context_tokens, cache_tokens, .. } = *limits;
    for (limit, what) in
        [(spec.max_position_embeddings, "the model's context"), (cache_tokens, "--kv-cache-tokens")]
    {
        if context_tokens > limit {
            let message =
                format!("--max-model-len is {context_tokens}, expected at most {what}, {limit}");
            return Err(Failure::usage(&message));
        }
    }
    Ok(())
}

/// `env` prints `OPENAI_BASE_URL`, `OPENAI_API_KEY`, `FLEETUNE_HUB_ENDPOINT` and
/// `FLEETUNE_HUB_TOKEN`.
/// With `--hub` it adds `HF_ENDPOINT` and `HF_TOKEN`, and with TLS `SSL_CERT_FILE`,
/// `REQUESTS_CA_BUNDLE` and `CURL_CA_BUNDLE`.
///
/// `serve` prints one line when it is ready.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Ready<'a> {
    /// `address`, `url`: Where it listens.
    address: String,
    url: String,
    /// The name of the served model.
    model: &'a str,
}
