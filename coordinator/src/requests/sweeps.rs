//! Requests about sweeps.

use std::sync::Arc;

use fleetune_scheduler::state::{Command, Refusal, State, Sweep};
use fleetune_scheduler::sweep::check_extension;
use fleetune_scheduler::sweep::control::keep_pipelines;
use fleetune_shared::view_query::Importances;
use fleetune_shared::{ArtifactFile, SweepChange, SweepSpec, SweepView, job_ranges};

use super::caller::Caller;
use super::{once, views};
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Applies a change to a sweep, if the caller may change it.
pub(crate) async fn apply(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: String,
    change: SweepChange,
) -> Result<SweepView, Error> {
    require_changeable(coordinator, caller, &name).await?;
    let now_ms = coordinator.clock.now_ms();
    let command = Command::ChangeSweep { sweep: name.clone(), change, now_ms };
    match (change, once::receipt(coordinator, caller)) {
        (SweepChange::Extend { trials }, None) => {
            Box::pin(extend(coordinator, caller, &name, trials, command)).await?;
        }
        _ => once::propose(coordinator, caller, command).await?,
    }
    views::read(coordinator, caller, move |views| views.sweep(&name, Importances::Computed)).await?
}

/// Replicates the commands that `decide` returns for the current state of a sweep. The last command is
/// the change of the request. `decide` is not called if an earlier attempt of the request was applied.
pub(super) async fn propose_in_turn(
    coordinator: &Coordinator,
    caller: &Caller,
    name: &str,
    decide: impl FnOnce(&State, &Sweep) -> Result<Vec<Command>, Refusal>,
) -> Result<(), Error> {
    let turn = coordinator.sweep_turn().await?;
    if once::receipt(coordinator, caller).is_some() {
        return Ok(());
    }
    let mut commands = coordinator.state(|state| decide(state, find(state, name)?))?;
    let Some(change) = commands.pop() else { return Ok(()) };
    let proposal = async {
        for command in &commands {
            coordinator.propose(command).await?;
        }
        once::propose(coordinator, caller, change).await
    };
    turn.end_with(Box::pin(proposal)).await
}

pub(super) fn find<'a>(state: &'a State, name: &str) -> Result<&'a Sweep, Refusal> {
    state.sweep(name).ok_or_else(|| Refusal::UnknownSweep(name.to_owned()))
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

/// Replicates the `command` that adds trials, if the new trials would begin and find their files.
async fn extend(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: &str,
    trials: u64,
    command: Command,
) -> Result<(), Error> {
    let check = |state: &State, sweep: &Sweep| {
        check_extension(state, sweep, trials, coordinator.clock.now_ms())
    };
    // A request that is refused anyway waits neither for copies nor for the turn.
    let files = coordinator.state(|state| {
        let sweep = find(state, name)?;
        check(state, sweep).map(|()| input_files(&sweep.spec))
    })?;
    let _pinned = match coordinator.require_copies(files).await {
        Err(Error::Unready(_)) => {
            let why = "cannot be extended: its model or data was removed; start a new sweep";
            return Err(Refusal::Sweep { sweep: name.to_owned(), why: why.into() }.into());
        }
        found => found?,
    };
    propose_in_turn(coordinator, caller, name, |state, sweep| {
        check(state, sweep)?;
        Ok(keep_pipelines(state, name).into_iter().chain([command]).collect())
    })
    .await
}

/// Returns the files of all inputs of a sweep.
pub(super) fn input_files(spec: &SweepSpec) -> Vec<ArtifactFile> {
    spec.inputs.iter().flat_map(|inputs| &inputs.files).map(|input| input.file.clone()).collect()
}
