//! Preflight of other people's jobs, in a child process that is confined as a trainer is.

use std::path::Path;
use std::{fs, io};

use fleetune_compute::EngineError;
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::{BasicError, ByteSize, Device, FailureKind, JobFolder, Notice, TrainerEvent};
use fleetune_train::preflight::Preflight;
use fleetune_train::result_cache::KnownHashes;
use serde::Deserialize;
use serde_json::json;
use tokio::task::spawn_blocking;

use crate::order::{Order, OrderedWork};
use crate::runner::{Launch, Process, TrainerOutcome, finish};

/// Memory limit of the child; `crate::rlimits` adds its slack.
const MEMORY_BYTES: ByteSize = ByteSize(800 << 20);
/// Memory that the child can allocate.
pub const ALLOCATED_BYTES_MAX: ByteSize = crate::rlimits::with_slack(MEMORY_BYTES);
/// Limits of the warnings that are taken from the child for one job.
const WARNINGS_MAX: usize = 8;
const WARNING_CHARS_MAX: usize = 600;

/// Warning that the child sends as the JSON text of a log event.
#[derive(Deserialize)]
struct JobWarning {
    job_index: usize,
    text: String,
}

/// Checks jobs whose inputs lie below `root`, in a child process of `program` (this binary). It
/// reads no other files and reaches no network. Dropping the future kills it. Returns the warnings
/// of each job. A machine without a sandbox checks jobs only if it `may_lack_sandbox`.
///
/// # Errors
/// [`BasicError::Input`] with the first mistake of a job. Any other error means that the check did
/// not end.
pub async fn preflight_confined(
    program: &Path,
    root: &Path,
    jobs: Vec<JobFolder>,
    may_lack_sandbox: bool,
) -> Result<Vec<Vec<String>>, BasicError> {
    let mut warnings = vec![Vec::new(); jobs.len()];
    let failed = |error| BasicError::io(root, error);
    let (out, path) = (root.join("out"), root.join("order.json"));
    let order = Order {
        agent_pid: std::process::id(),
        protocol: Some(PROTOCOL),
        memory_bytes_limit: MEMORY_BYTES,
        folders: Some(vec![out.clone()]),
        inputs: Some(root.to_owned()),
        may_lack_sandbox,
        hashes: KnownHashes::default(),
        role: None,
        work: OrderedWork::Preflight { jobs, out: out.clone() },
    };
    // The order of a sweep has megabytes.
    let write = move || fs::create_dir(out).and_then(|()| order.write(&path)).map(|()| path);
    let path = spawn_blocking(write).await.unwrap_or_else(|it| Err(it.into())).map_err(failed)?;
    let launch = Launch { program, order: &path, folder: root, gpu_uuid: None, rewards: None };
    let process = Process::start_without_secrets(&launch).await.map_err(failed)?;
    let keep = |event| {
        if let TrainerEvent::Log { message } = event
            && let Ok(JobWarning { job_index, text }) = serde_json::from_str(&message)
            && let Some(of_job) = warnings.get_mut(job_index)
            && of_job.len() < WARNINGS_MAX
        {
            of_job.push(text.chars().take(WARNING_CHARS_MAX).collect());
        }
    };
    match finish(process, std::future::pending(), keep).await.map_err(failed)? {
        TrainerOutcome::Finished(_) => Ok(warnings),
        TrainerOutcome::Failed { kind, message } => Err(match kind {
            FailureKind::Input => BasicError::Input(message),
            FailureKind::OutOfMemory => BasicError::machine("it takes too much memory"),
            _ => BasicError::Machine(message),
        }),
        other => Err(BasicError::internal(format!("a preflight ended as {other:?}"))),
    }
}

/// Returns the event by which the child reports a warning of the job at `index`.
pub(crate) fn warning_event(index: usize, text: &str) -> TrainerEvent {
    // The parent cuts long messages, which would break the JSON.
    let text: String = text.chars().take(WARNING_CHARS_MAX).collect();
    TrainerEvent::Log { message: json!({"job_index": index, "text": text}).to_string() }
}

/// Checks jobs in this process. `warn` gets each warning with the index of its job.
///
/// # Errors
/// The first mistake of a job, with the user's names for its files.
pub fn preflight_here(
    preflight: &mut Preflight,
    jobs: &[JobFolder],
    out: &Path,
    mut warn: impl FnMut(usize, String),
) -> fleetune_compute::Result<()> {
    for (index, job) in jobs.iter().enumerate() {
        let checked = match OrderedWork::of(job, out.to_owned(), Device::Cpu, None) {
            OrderedWork::Train(order) | OrderedWork::Loop(order) => {
                let schema = order
                    .recipe
                    .json_response_format()
                    .into_iter()
                    .try_for_each(fleetune_serve::SchemaGrammars::check);
                schema.and_then(|()| preflight.training(&order)).map(|it| it.notices().to_vec())
            }
            OrderedWork::Eval { order, options, .. } => {
                options.read(&order).and_then(|it| preflight.check_evaluation(&order, &it))
            }
            OrderedWork::Merge(order) => preflight.merge(&order).map(|()| Vec::new()),
            _ => Ok(Vec::new()),
        };
        let notes = checked.map_err(|error| match is_mistake(&error) {
            true => {
                let cause = job.with_user_names(&error.to_string());
                // Without a recipe, the folder has the name with which the engine's errors begin.
                let cause = cause.replace("adapter: adapter: ", "adapter: ");
                EngineError::input(format!("{cause} (job `{}`)", job.spec().name))
            }
            false => error,
        })?;
        for text in notes.iter().filter_map(Notice::as_warning) {
            warn(index, job.with_user_names(text));
        }
    }
    Ok(())
}

/// Returns whether an error is the job's own. All its inputs are in place, so a file that is not
/// found is one that it lacks.
fn is_mistake(error: &EngineError) -> bool {
    match error {
        EngineError::Basic(BasicError::Io { source, .. }) => {
            source.kind() == io::ErrorKind::NotFound
        }
        other => other.kind() == FailureKind::Input,
    }
}
