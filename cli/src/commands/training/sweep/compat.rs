//! `fleetune sweep stop` for a fleet with a coordinator that is older than version 0.7.0.
//!
//! The client pauses the sweep, stops its trials, waits for them, and cancels the rest. If it is
//! interrupted, the sweep stays paused.

use fleetune_proto::Client;
use fleetune_shared::SweepChange;
use fleetune_shared::open_view::JobLine;
use fleetune_shared::view_query::GroupKind;

use crate::Failure;
use crate::commands::submission::until_ended;
use crate::commands::training::group_stop::has_ended;
use crate::fleet::sweep_jobs;
use crate::output::Output;

/// Changes a sweep. It is no error if the sweep has ended, which it may do at any time.
async fn change_unended(client: &Client, name: &str, change: SweepChange) -> Result<(), Failure> {
    if let Err(error) = client.change_sweep(name, change).await
        && !has_ended(client, GroupKind::Sweep, name).await?
    {
        return Err(error.into());
    }
    Ok(())
}

/// Ends a sweep after its trials have stored their weights.
pub(super) async fn stop(client: &Client, name: &str, output: &Output) -> Result<(), Failure> {
    let trials = async || {
        pause_for_stop(client, name).await?;
        Ok(sweep_jobs(client, name).await?.1)
    };
    stop_all(client, trials, |_| true, output).await?;
    change_unended(client, name, SweepChange::Cancel).await
}

/// Keeps new trials from taking the places of stopped ones.
pub(crate) async fn pause_for_stop(client: &Client, name: &str) -> Result<(), Failure> {
    change_unended(client, name, SweepChange::Pause).await
}

/// Stops the `chosen` jobs of `list`, and waits until they have stored their results. It repeats
/// that until all have ended, because others may start or be retried meanwhile.
pub(crate) async fn stop_all(
    client: &Client,
    list: impl AsyncFn() -> Result<Vec<JobLine>, Failure>,
    chosen: impl Fn(&JobLine) -> bool,
    output: &Output,
) -> Result<(), Failure> {
    loop {
        let jobs = list().await?;
        let unended = jobs.iter().filter(|job| !job.phase.is_final() && chosen(job));
        let ids = Vec::from_iter(unended.map(|job| job.id));
        if ids.is_empty() {
            return Ok(());
        }
        for id in &ids {
            if let Err(error) = client.stop(*id, None).await
                && !client.job(*id).await?.phase.is_final()
            {
                let failure = Failure::from(error);
                let has_trials = jobs.iter().any(|job| job.sweep.is_some());
                return Err(if has_trials {
                    failure.within("the sweep stays paused")
                } else {
                    failure
                });
            }
        }
        until_ended(client, &ids, output).await?;
    }
}
