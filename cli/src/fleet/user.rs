//! Name of the user, for fair-share accounting.

use fleetune_loopback::own_user;
use fleetune_proto::{Client, ClientError};
use fleetune_shared::Limits;

/// Returns the name under which the fleet knows this client's user.
pub(crate) async fn fleet_user(client: &Client) -> Result<String, ClientError> {
    Ok(Box::pin(client.identity()).await?.map_or_else(own_user, |(user, _)| user))
}

/// Returns the limits in force for the caller.
pub(super) async fn own_limits(client: &Client) -> Result<Limits, ClientError> {
    let (user, limits) = tokio::try_join!(fleet_user(client), Box::pin(client.limits()))?;
    Ok(limits.of(&user).own.in_force(limits.default))
}

/// Returns whether work of `owner` is another user's for a caller without a token. With a token, the
/// coordinator tells users apart itself.
pub(crate) fn is_foreign(client: &Client, owner: &str) -> bool {
    !client.is_identified() && !owner.is_empty() && owner != own_user()
}
