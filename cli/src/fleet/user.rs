//! Name of the user, for fair-share accounting.

use fleetune_loopback::own_user;
use fleetune_proto::{Client, ClientError};
use fleetune_shared::Limits;

/// Returns the name under which the fleet knows this client's user.
pub(crate) async fn fleet_user(client: &Client) -> Result<String, ClientError> {
    Ok(Box::pin(client.identity()).await?.map_or_else(own_user, |(user, _)| user))
}

/// Returns the user who owns a submission, which may name one.
pub(crate) async fn named_or_own(
    client: &Client,
    named: Option<&str>,
) -> Result<String, ClientError> {
    match named {
        Some(named) => Ok(named.into()),
        None => fleet_user(client).await,
    }
}

/// Returns the limits in force for the `named` user, or else for the caller.
pub(super) async fn limits_of(client: &Client, named: Option<&str>) -> Result<Limits, ClientError> {
    let (user, limits) = tokio::try_join!(named_or_own(client, named), Box::pin(client.limits()))?;
    Ok(limits.in_force(&user))
}

/// Returns whether work of `owner` is another user's for a caller without a token. With a token, the
/// coordinator tells users apart itself.
pub(crate) fn is_foreign(client: &Client, owner: &str) -> bool {
    !client.is_identified() && !owner.is_empty() && owner != own_user()
}
