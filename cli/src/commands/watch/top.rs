//! `fleetune top`.

use std::io::IsTerminal;
use std::path::PathBuf;

use clap::Args;
use fleetune_proto::waiting::Notices;

use crate::Failure;
use crate::commands::options::overwrite::{NO_INPUTS, OverwriteArgs};
use crate::context::Context;
use crate::fleet::own_user;
use crate::tui::{self, Feed};

/// Show the fleet live.
///
/// It shows the GPUs, the jobs with the metric that ranks each, the queue with the reason why each
/// job waits, sweeps, pipelines and bookings.
///
/// The arrow keys and Enter move, `?` lists the keys, and `q` leaves. `x` stops a job with its
/// weights as the result, `c` cancels it, `d` and `p` drain and pause an agent, and `/` filters. It
/// shows more in a larger window, works over SSH and without colours, and shows within three
/// seconds that the coordinator is gone.
#[derive(Debug, Args)]
pub(crate) struct Top {
    /// Also write all data to this file
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    /// Show a recording instead of the fleet
    #[arg(long, value_name = "FILE", conflicts_with = "record")]
    replay: Option<PathBuf>,
}

impl Top {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        if !std::io::stdout().is_terminal() {
            return Err(Failure::new("refused", "`top` needs a terminal on stdout")
                .hint("`fleetune job list` and `fleetune agent list` print the same once"));
        }
        let (feed, user) = match self.replay {
            Some(path) => (Feed::Replay(path), own_user()),
            None => {
                let client = context.client()?;
                let user = match client.is_identified() {
                    true => client.who_am_i().await?.0,
                    false => own_user(),
                };
                if let Some(path) = &self.record {
                    self.overwrite.file("--record", path, NO_INPUTS)?.release(&context.output)?;
                }
                // The screen shows a lost connection by itself.
                (Feed::Live(client.telling(Notices::new(drop)), self.record), user)
            }
        };
        tui::run(feed, user).await
    }
}
