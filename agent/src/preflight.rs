//! Preflight of other people's jobs, in a child process that is confined as a trainer is.

use std::path::Path;
use std::{fs, io};

use fleetune_compute::EngineError;
use fleetune_shared::{BasicError, ByteSize, Device, FailureKind, JobFolder};
use fleetune_train::preflight::Preflight;
use fleetune_train::tasks::EvalOptions;
use tokio::task::spawn_blocking;

use crate::order::{Order, OrderedWork};
use crate::runner::{Launch, Process, TrainerOutcome};

/// Memory limit of the child; `crate::rlimits` adds its slack.
const MEMORY_BYTES: ByteSize = ByteSize(800 << 20);

/// Checks jobs whose inputs lie below `root`, in a child process of `program` (this binary). It
/// reads no other files and reaches no network. Dropping the future kills it.
///
/// # Errors
/// [`BasicError::Input`] with the first mistake of a job. Any other error means that the check did
/// not end.
pub async fn preflight_confined(
    program: &Path,
    root: &Path,
    jobs: Vec<JobFolder>,
) -> Result<(), BasicError> {
    let failed = |error| BasicError::io(root, error);
    let (out, path) = (root.join("out"), root.join("order.json"));
    let order = Order {
        agent_pid: std::process::id(),
        memory_bytes_limit: MEMORY_BYTES,
        folders: Some(vec![out.clone()]),
        inputs: Some(root.to_owned()),
        work: OrderedWork::Preflight { jobs, out: out.clone() },
    };
    // The order of a sweep has megabytes.
    let write = move || fs::create_dir(out).and_then(|()| order.write(&path)).map(|()| path);
    let path = spawn_blocking(write).await.unwrap_or_else(|it| Err(it.into())).map_err(failed)?;
    let launch = Launch { program, order: &path, folder: root, gpu_uuid: None, rewards: None };
    let process = Process::start_without_secrets(&launch).await.map_err(failed)?;
    match crate::local::finish(process, std::future::pending(), drop).await.map_err(failed)? {
        TrainerOutcome::Finished(_) => Ok(()),
        TrainerOutcome::Failed { kind, message } => Err(match kind {
            FailureKind::Input => BasicError::Input(message),
            FailureKind::OutOfMemory => BasicError::machine("it takes too much memory"),
            _ => BasicError::Machine(message),
        }),
        other => Err(BasicError::internal(format!("a preflight ended as {other:?}"))),
    }
}

/// Checks jobs in this process.
///
/// # Errors
/// The first mistake of a job, with the user's names for its files.
pub fn preflight_here(
    preflight: &mut Preflight,
    jobs: &[JobFolder],
    out: &Path,
) -> fleetune_compute::Result<()> {
    for job in jobs {
        let checked = match OrderedWork::of(job, out.to_owned(), Device::Cpu, None) {
            OrderedWork::Train(order) => preflight.training(&order).map(drop),
            OrderedWork::Eval { order, options } => {
                let options = options.as_deref().map(EvalOptions::read).transpose();
                options.and_then(|it| preflight.evaluation(&order, &it.unwrap_or_default()))
            }
            OrderedWork::Merge(order) => preflight.merge(&order).map(drop),
            _ => Ok(()),
        };
        checked.map_err(|error| match is_mistake(&error) {
            true => {
                let cause = job.with_user_names(&error.to_string());
                EngineError::input(format!("{cause} (job `{}`)", job.spec().name))
            }
            false => error,
        })?;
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
