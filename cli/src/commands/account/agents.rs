//! `fleetune agent list`.

use clap::Args;

use crate::Failure;
use crate::context::Context;
use crate::output::AgentList;

/// List agents and their GPUs.
///
/// The list has the reserved and the available memory of each GPU, and says why a GPU is
/// unavailable. It shows the versions of the agents if they differ.
#[derive(Debug, Args)]
pub(crate) struct Agents {}

impl Agents {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let agents = context.client()?.agents().await?;
        context.output.show(&AgentList::new(&agents))
    }
}
