//! A sweep that may have been removed, for the commands of sweeps and of pipelines.

use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::view_query::Importances;
use fleetune_shared::{SweepPhase, SweepView};

use crate::Failure;

/// Returns a sweep; `None` if it was removed, or submitted as a list of jobs.
pub(super) async fn stored(client: &Client, name: &str) -> Result<Option<SweepView>, Failure> {
    match client.sweep_with(name, Importances::Omitted).await {
        Err(error) if error.code == ErrorCode::NotFound => Ok(None),
        sweep => Ok(Some(sweep?)),
    }
}

/// Returns a sweep if it is paused.
pub(super) async fn paused(client: &Client, name: &str) -> Result<Option<SweepView>, Failure> {
    Ok(stored(client, name).await?.filter(|sweep| sweep.phase == SweepPhase::Paused))
}
