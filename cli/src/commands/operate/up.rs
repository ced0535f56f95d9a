//! `fleetune up`.

use std::path::PathBuf;

use clap::Args;

use super::agent::GpuArgs;
use super::coordinator::{CoordinatorArgs, access_note, browser_url};
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{
    FolderLink, LocalAgent, LocalCoordinator, data_folder, init_service, shutdown_signal,
};

/// Run a coordinator and an agent on this machine.
///
/// Both run in one process, which suits a single workstation.
#[derive(Debug, Args)]
pub(crate) struct Up {
    #[command(flatten)]
    pub(crate) coordinator: CoordinatorArgs,
    #[command(flatten)]
    pub(crate) gpu: GpuArgs,
}

impl Up {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        init_service();
        // Both folders are in the same --data-dir.
        let (folder, mut gpu) = (self.gpu.data_dir.clone(), self.gpu);
        let of = |part: &str| match &folder {
            Some(folder) => Ok::<PathBuf, Failure>(folder.join(part)),
            None => data_folder(part),
        };
        if folder.is_some() {
            gpu.data_dir = Some(of("agent")?);
        }
        let settings = self.coordinator.settings(of("coordinator")?)?;
        let rules = self.coordinator.rules();
        let folder = settings.data_dir.clone();
        let _link = FolderLink::of_coordinator(&settings);
        block_on_to_the_end(async {
            let mut coordinator = LocalCoordinator::start_with(settings, rules).await?;
            let address = coordinator.address();
            let bound = coordinator.bound();
            let url = if bound.ip().is_loopback() { browser_url(bound) } else { address.clone() };
            let access = access_note(bound).unwrap_or_default();
            context.output.note(&format!(
                "coordinator at {url}, also for a browser, with an agent of this machine; Ctrl-C stops both{access}"
            ));
            let mut settings = gpu.settings(&address)?;
            settings.token = coordinator.join_token().await?;
            settings.coordinator_dir = Some(folder);
            let _link = FolderLink::of_agent(&settings.name, &settings.data_dir);
            let mut agent = LocalAgent::start(settings);
            let ended = tokio::select! {
                () = shutdown_signal() => Ok(()),
                ended = coordinator.ended() => ended,
                ended = agent.ended() => ended,
            };
            // The agent stops first, so that it can report the progress of its jobs to the
            // coordinator.
            agent.stop().await?;
            coordinator.stop().await?;
            ended
        })
    }
}
