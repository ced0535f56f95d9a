//! Protocol between an agent and its trainer, in addition to `TrainerEvent`: the order file, the
//! stop request, reports of bans and requests for rewards and tools.

mod stored;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use fleetune_estimate::streaming::Streaming;
use fleetune_rewards::tools::messages::{EpisodeId, ToolDescription, ToolReply, ToolRequest};
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::recipe::defaults::Edition;
use fleetune_shared::{
    ByteSize, DecodeLimits, Device, EvalOrder, InputRole, JobFolder, MergeOnto, MergeOrder, Scores,
    TrainOrder, TrainerEvent, Work,
};
use fleetune_train::result_cache::KnownHashes;
use fleetune_train::tasks::EvalOptions;
use serde::{Deserialize, Serialize};

/// Order for a trainer. The path of its JSON file is the trainer's only argument.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    /// Process ID of the parent. The trainer ends when the parent ends.
    pub(crate) agent_pid: u32,
    /// Protocol number of the parent. It differs if an upgrade has replaced the program's file.
    pub(crate) protocol: Option<u32>,
    pub(crate) memory_bytes_limit: ByteSize,
    /// Folders that the trainer may write to, besides reading the system's files. Absent for a
    /// user's own training, which reads files from anywhere.
    pub(crate) folders: Option<Vec<PathBuf>>,
    /// Folder with the inputs, which a trainer with `folders` may read but not change.
    #[serde(default)]
    pub(crate) inputs: Option<PathBuf>,
    /// Whether a trainer with `folders` also works if it cannot be isolated. That is only for the work
    /// of the machine's own account.
    #[serde(default)]
    pub(crate) may_lack_sandbox: bool,
    /// Hashes of the model's files that the agent has verified.
    #[serde(default)]
    pub(crate) hashes: KnownHashes,
    /// Present if the trainer has [pipes](crate::peers::pipes) to the other trainers of its job.
    #[serde(default)]
    pub(crate) role: Option<TrainerRole>,
    pub(crate) work: OrderedWork,
}

/// Part of a trainer in a training on several GPUs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TrainerRole {
    Lead,
    Worker,
}

impl Order {
    /// Writes the order to the file `path`.
    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        std::fs::write(path, serde_json::to_vec_pretty(self)?)
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum OrderedWork {
    Train(Box<TrainOrder>),
    /// Training that takes commands. Its stdin is a socket, like that of a server.
    Loop(Box<TrainOrder>),
    Merge(MergeOrder),
    Eval {
        #[serde(flatten)]
        order: EvalOrder,
        #[serde(flatten)]
        options: OptionsOrder,
        /// Folder in which evaluations share the results of their base.
        cache: Option<PathBuf>,
        /// Blocks that stream from host memory.
        #[serde(default)]
        streamed_blocks: usize,
    },
    Serve(ServeOrder),
    /// Checks jobs without running them.
    Preflight {
        jobs: Vec<JobFolder>,
        out: PathBuf,
    },
    /// Writes the weights of `model` to the file `out`, with the linear layers quantised.
    Quantize {
        model: PathBuf,
        how: Quantization,
        out: PathBuf,
    },
}

impl OrderedWork {
    /// Returns the work of a job whose inputs are in place.
    pub(crate) fn of(
        job: &JobFolder,
        out: PathBuf,
        device: Device,
        memory_bytes_limit: Option<ByteSize>,
    ) -> Self {
        let (spec, model) = (job.spec(), job.model());
        match &spec.work {
            Work::Train { recipe } => {
                let order = job.train_order(recipe, out, device);
                let order = Box::new(TrainOrder { memory_bytes_limit, ..order });
                if recipe.kind().is_scripted() { Self::Loop(order) } else { Self::Train(order) }
            }
            Work::Eval(eval) => Self::Eval {
                options: OptionsOrder {
                    options: options_file(job),
                    no_base: eval.no_base,
                    defaults_edition: eval.defaults_edition,
                },
                cache: None,
                streamed_blocks: Streaming::of_job(spec)
                    .zip(memory_bytes_limit.filter(|_| device == Device::Cuda))
                    .map_or(0, |(levels, limit)| levels.within(limit).blocks),
                order: EvalOrder {
                    model,
                    adapter: job.adapter(),
                    data: rows_file(job).unwrap_or_default(),
                    max_new_tokens: eval.max_new_tokens as usize,
                    out,
                    device,
                    quantization: eval.storage(&spec.model, device),
                    memory_bytes_limit,
                },
            },
            Work::Serve(server) => Self::Serve(ServeOrder {
                model,
                device,
                quantization: server.storage(&spec.model, device),
                limits: server.limits,
                adapter_bytes: server.adapter_bytes,
                memory_bytes_limit: memory_bytes_limit.unwrap_or(ByteSize(u64::MAX)),
            }),
            Work::Merge(_) => Self::Merge(MergeOrder {
                model,
                adapter: job.folder_of(InputRole::Adapter),
                out,
                onto: MergeOnto::AsStored,
                // The adapter was trained on the same base model.
                other_base: false,
            }),
        }
    }
}

/// Returns the file that `EvalOptions::read` takes, if the job is an evaluation with options or scorers.
pub(crate) fn options_file(job: &JobFolder) -> Option<PathBuf> {
    JobEvaluation::of_spec(job.spec())?.setting_files().next().map(|it| job.path_of(it))
}

/// What the trainer of an evaluation needs to make its `EvalOptions`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OptionsOrder {
    /// The job's [`options_file`].
    options: Option<PathBuf>,
    #[serde(default)]
    no_base: bool,
    #[serde(default = "Edition::unstated")]
    defaults_edition: Edition,
}

impl OptionsOrder {
    /// Reads the options of the evaluation with this `order`.
    pub(crate) fn read(&self, order: &EvalOrder) -> fleetune_compute::Result<EvalOptions> {
        let (no_base, edition) = stored::settings((self.no_base, self.defaults_edition), order)?;
        let mut options = EvalOptions::read(self.options.as_deref(), edition)?;
        options.no_base = no_base;
        Ok(options)
    }
}

fn rows_file(job: &JobFolder) -> Option<PathBuf> {
    JobEvaluation::of_spec(job.spec())?.rows().next().map(|it| job.path_of(it))
}

/// Order for a server. Its stdin is a socket with the messages of `crate::frames`, and it ends when
/// that closes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ServeOrder {
    /// Model folder or GGUF file.
    pub(crate) model: PathBuf,
    pub(crate) device: Device,
    /// Storage of the base; `None` for that of its files.
    pub(crate) quantization: Option<Quantization>,
    pub(crate) limits: DecodeLimits,
    /// Memory for resident adapters.
    pub(crate) adapter_bytes: ByteSize,
    pub(crate) memory_bytes_limit: ByteSize,
}

/// Line on stdin that asks the trainer to write a checkpoint and exit. The end of stdin has the
/// same meaning, because the agent has ended.
pub(crate) const STOP: &str = "stop";

/// Line on stdout with an event, and what that closed type lacks.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EventLine {
    #[serde(flatten)]
    pub(crate) event: TrainerEvent,
    /// Whether a kernel that is banned on this GPU is the cause of a failure.
    #[serde(default)]
    pub(crate) needs_banned_kernel: bool,
}

/// Start of a line on stdout that lists kernels which the trainer has just banned, with commas.
pub(crate) const BANNED: &str = "banned kernels=";

/// Start of a line on stdout that asks for the scores of the external rewards. The line ends with
/// the length of a [`ScoresRequest`] as JSON, in bytes, and these bytes follow it.
pub(crate) const SCORE: &str = "score bytes=";

/// Maximum length of such a request.
pub(crate) const REQUEST_BYTES_MAX: usize = 256 << 20;

/// Reply to it, as a line of JSON on stdin: the scores of each reward, or the cause of a failure.
pub(crate) type ScoresReply = Result<Scored, String>;

/// Request for scores, with the completed epochs of a training.
#[derive(Serialize, Deserialize)]
pub(crate) struct ScoresRequest<R> {
    #[serde(flatten)]
    pub(crate) request: R,
    #[serde(default)]
    pub(crate) epoch: f64,
    /// Whether it is for the recipe's `scorers`, and not for its `rewards`.
    #[serde(default)]
    pub(crate) is_for_scorers: bool,
}

/// Scores of each reward, with the values of `log_metric` if there are any.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Scored {
    Plain(Vec<Scores>),
    WithMetrics { scores: Vec<Scores>, metrics: BTreeMap<String, f64> },
}

/// Start of a line about tools. On stdout, the length of a [`ToolsRequest`] follows as for [`SCORE`].
/// On stdin, the rest of the line is a [`ToolsReply`] as JSON.
pub(crate) const TOOLS: &str = "tools=";

/// Maximum size of such a request: a row for `reset`, or the calls of one turn.
pub const TOOL_REQUEST_BYTES_MAX: ByteSize = ByteSize(16 << 20);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ToolsRequest {
    /// Starts the tools of the parent's own recipe. It comes once, before all other requests.
    Start,
    Episode(EpisodeId, ToolRequest),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ToolsReply {
    Started(ToolDescription),
    Episode(EpisodeId, ToolReply),
    /// Error of the run. No reply follows it.
    Failed(String),
}

/// Writes a request to stdout after the `start` of its line, with no line of another thread inside.
pub(crate) fn write_request(start: &str, json: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{start}{}", json.len())?;
    stdout.write_all(json)?;
    stdout.flush()
}

/// Exit status of a trainer that stopped on request.
pub(crate) const STOPPED: u8 = 3;

#[cfg(test)]
mod tests {
    use fleetune_train::tasks::options::file_options;

    use super::*;

    #[test]
    fn an_order_has_the_fields_of_its_evaluation_or_else_the_marker_of_a_release() {
        let adapter = tempfile::tempdir().unwrap();
        let read = |fields: &str| {
            let text = format!(
                r#"{{"kind": "eval", "model": "m", "adapter": {}, "data": "d", "max_new_tokens": 1,
                    "out": "o", "options": null, "cache": null{fields}}}"#,
                serde_json::json!(adapter.path())
            );
            let OrderedWork::Eval { order, options, .. } = serde_json::from_str(&text).unwrap()
            else {
                panic!("{text}")
            };
            let options = options.read(&order).unwrap();
            (options.no_base, file_options(&options).guesses_encoding)
        };
        assert_eq!(read(""), (false, true));
        assert_eq!(read(r#", "no_base": true, "defaults_edition": 2"#), (true, false));
        std::fs::write(adapter.path().join("eval_no_base.json"), "true").unwrap();
        assert_eq!(read(""), (true, true));
        assert_eq!(read(r#", "no_base": false, "defaults_edition": 1"#), (false, true));
    }
}
