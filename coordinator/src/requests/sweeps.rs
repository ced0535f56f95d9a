//! Requests about sweeps.

use std::sync::Arc;

use fleetune_scheduler::state::{Command, Refusal};
use fleetune_scheduler::sweep::check_extension;
use fleetune_scheduler::sweep::control::keep_pipelines;
use fleetune_shared::view_query::Importances;
use fleetune_shared::{SweepChange, SweepView, job_ranges};

use super::caller::Caller;
use super::{once, views};
use crate::coordinator::Coordinator;
use crate::copies::Pinned;
use crate::error::Error;
use crate::tasks::spawn;

/// Applies a change to a sweep, if the caller may change it.
pub(crate) async fn apply(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: String,
    change: SweepChange,
) -> Result<SweepView, Error> {
    require_changeable(coordinator, caller, &name).await?;
    let _pinned = match (change, once::receipt(coordinator, caller)) {
        (SweepChange::Extend { trials }, None) => {
            let pinned = require_extensible(coordinator, &name, trials).await?;
            if let Some(keep) = coordinator.state(|state| keep_pipelines(state, &name)) {
                Box::pin(coordinator.propose(&keep)).await?;
            }
            Some(pinned)
        }
        _ => None,
    };
    let now_ms = coordinator.clock.now_ms();
    let command = Command::ChangeSweep { sweep: name.clone(), change, now_ms };
    if matches!(change, SweepChange::Extend { .. }) {
        propose_extension(coordinator, caller, command).await?;
    } else {
        once::propose(coordinator, caller, command).await?;
    }
    views::read(coordinator, caller, move |views| views.sweep(&name, Importances::Computed)).await?
}

/// Replicates a command that gives a sweep more trials. A task holds the turn, since the entry may
/// reach the log after its request is given up.
pub(super) async fn propose_extension(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    command: Command,
) -> Result<(), Error> {
    let (coordinator, caller) = (Arc::clone(coordinator), caller.clone());
    let proposed = spawn(async move {
        let _turn = coordinator.sweep_turn.lock().await;
        once::propose(&coordinator, &caller, command).await
    });
    proposed.await.map_err(|error| Error::Internal(error.to_string()))?
}

/// Returns an error unless the coordinator runs the sweep and the caller may change it.
pub(super) async fn require_changeable(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: &str,
) -> Result<(), Error> {
    caller.set_subject(name);
    let sweep = name.to_owned();
    let SweepView { user, trials, .. } =
        views::read(coordinator, caller, move |views| views.sweep(&sweep, Importances::Omitted))
            .await??;
    caller.require_own(&user, &format!("sweep `{name}`"), "change it")?;
    if coordinator.state(|state| state.sweep(name).is_none()) {
        let jobs = job_ranges(trials.iter().filter_map(|trial| trial.job.as_ref()));
        let why = format!(
            "was submitted as a list of jobs and cannot be changed; `fleetune job cancel {jobs}` ends them"
        );
        return Err(Refusal::Sweep { sweep: name.to_owned(), why }.into());
    }
    Ok(())
}

/// Returns an error unless the additional trials would begin and find their files.
async fn require_extensible(
    coordinator: &Arc<Coordinator>,
    name: &str,
    trials: u64,
) -> Result<Pinned, Error> {
    let files = coordinator.state(|state| {
        let sweep = state.sweep(name).ok_or_else(|| Refusal::UnknownSweep(name.to_owned()))?;
        check_extension(state, sweep, trials, coordinator.clock.now_ms())?;
        let inputs = sweep.spec.inputs.iter().flat_map(|inputs| &inputs.files);
        Ok::<_, Error>(inputs.map(|input| input.file.clone()).collect())
    })?;
    match coordinator.require_copies(files).await {
        Err(Error::Unready(_)) => {
            let why = "cannot be extended: its model or data was removed; start a new sweep";
            Err(Refusal::Sweep { sweep: name.to_owned(), why: why.into() }.into())
        }
        found => found,
    }
}
