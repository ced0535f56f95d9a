//! Filter of a list by user.

use clap::Args;
use fleetune_proto::Client;

use crate::Failure;
use crate::fleet::fleet_user;

#[derive(Debug, Default, Args)]
pub(crate) struct UserFilter {
    /// Only those of this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Only your own
    #[arg(long, alias = "me", conflicts_with = "user")]
    mine: bool,
}

impl UserFilter {
    pub(crate) fn is_given(&self) -> bool {
        self.mine || self.user.is_some()
    }

    /// Returns the name of the selected user; `None` selects all users.
    pub(crate) async fn name(&self, client: &Client) -> Result<Option<String>, Failure> {
        if !self.mine {
            return Ok(self.user.clone());
        }
        Ok(Some(fleet_user(client).await?))
    }
}
