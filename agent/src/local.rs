//! Training without a fleet, in one child process.
//!
//! The child is the same process that an agent starts, with the same resource limits. A file that
//! crashes it does not affect the caller.

use std::path::Path;
use std::sync::Arc;

use fleetune_rewards::externals::judge::ServedModels;
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::{ByteSize, Device, TrainOrder, TrainerEvent};
use fleetune_train::result_cache::KnownHashes;

use crate::order::{Order, OrderedWork};
use crate::runner::{Launch, Process, RewardSetup, TrainerOutcome, finish_as};

/// Trains by `order` in a child process of `program` (this binary) and passes its events to `on_event`.
/// When `stop` resolves, the child writes a checkpoint and exits. Dropping the future kills the
/// child.
///
/// The programs of rewards and tools run in `reward_folder`. The recipe is the caller's own, so they
/// need no permission. Its judges ask `models`. With `is_log_shown`, an error does not repeat what a
/// program has printed to the log.
///
/// # Errors
/// The child cannot be started or waited for.
pub async fn train_locally(
    program: &Path,
    order: TrainOrder,
    reward_folder: &Path,
    models: Option<Arc<dyn ServedModels>>,
    is_log_shown: bool,
    stop: impl Future<Output = ()>,
    on_event: &mut dyn FnMut(TrainerEvent),
) -> std::io::Result<TrainerOutcome> {
    let kind = order.recipe.kind();
    let scorers = Vec::from_iter(order.recipe.all_scorers().cloned());
    let tools = order.recipe.tools().cloned().map(Box::new);
    let order = Order {
        agent_pid: std::process::id(),
        protocol: Some(PROTOCOL),
        // The limit of a GPU says nothing about the host memory that the run locks.
        memory_bytes_limit: order
            .memory_bytes_limit
            .filter(|_| order.device == Device::Cpu)
            .unwrap_or(ByteSize(u64::MAX)),
        folders: None,
        inputs: None,
        may_lack_sandbox: true,
        hashes: KnownHashes::default(),
        role: None,
        work: OrderedWork::Train(Box::new(order)),
    };
    let file = tempfile::NamedTempFile::new()?;
    order.write(file.path()).map_err(|error| {
        std::io::Error::new(error.kind(), format!("{}: {error}", file.path().display()))
    })?;
    let folder = std::env::current_dir()?;
    let reward_folder = folder.join(reward_folder);
    let rewards =
        Some(RewardSetup::Own { scorers, tools, folder: reward_folder, models, is_log_shown });
    let launch = Launch { program, order: file.path(), folder: &folder, gpu_uuid: None, rewards };
    finish_as(kind, Process::start(&launch).await?, stop, on_event).await
}
