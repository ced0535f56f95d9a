//! `fleetune model transfer`.

use clap::Args;
use fleetune_proto::client::registry::Models;
use fleetune_proto::routes::messages::TransferModelRequest;
use fleetune_shared::UserName;
use fleetune_shared::registry::ModelName;

use crate::Failure;
use crate::context::Context;
use crate::output::{TransferredModel, to_json};

/// Give the name of a model to another user, as an admin.
///
/// The versions, aliases and history stay. The name need not have versions.
#[derive(Debug, Args)]
pub(crate) struct Transfer {
    /// The model
    name: ModelName,
    /// Its new owner, a submitter or an admin
    #[arg(value_name = "USER")]
    owner: UserName,
}

impl Transfer {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let request = TransferModelRequest { name: self.name, owner: self.owner };
        Models(&context.client()?).transfer(&request).await?;
        let (name, owner) = (request.name.as_str(), request.owner.as_str());
        let text = format!("model `{name}` now belongs to `{owner}`");
        context.output.result(&text, name, || to_json(&TransferredModel { name, owner }))
    }
}
