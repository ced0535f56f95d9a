//! Requests about sweeps.

use std::sync::Arc;

use fleetune_proto::v1;
use fleetune_scheduler::state::{Command, Refusal, Reply};
use fleetune_scheduler::sweep::{check_extension, check_spec};
use fleetune_shared::{Device, JobSpec, SweepChange, SweepSpec, SweepView, job_ranges};
use tokio::task::spawn_blocking;

use super::caller::Caller;
use super::submission::{self, owner_of, request_id_of, require_reward_models};
use super::{once, views};
use crate::coordinator::Coordinator;
use crate::copies::Pinned;
use crate::error::Error;

/// Maximum number of input files of all trials.
const INPUTS_MAX: usize = 10_000;

/// Submits a sweep and returns its name.
pub(crate) async fn start(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: v1::StartSweepRequest,
) -> Result<v1::SweepRequest, Error> {
    let v1::StartSweepRequest { request_id, spec } = request;
    let request = request_id_of(request_id)?;
    let spec = spec.ok_or_else(|| Error::Invalid("a sweep without a specification".into()))?;
    caller.set_subject(&spec.name);
    let spec = SweepSpec::try_from(spec)?;
    let spec = SweepSpec { user: owner_of(caller, spec.user)?, ..spec };
    let fleet = Arc::clone(coordinator);
    let spec = spawn_blocking(move || check(&fleet, spec)).await??;
    coordinator.state(|state| state.require_sweep_priority(&spec))?;
    let work = format!("sweep `{}`", spec.name);
    for inputs in &spec.inputs {
        require_reward_models(&work, spec.reward_models(inputs), &inputs.files)?;
    }
    let files = spec.inputs.iter().flat_map(|it| &it.files).map(|it| it.file.clone()).collect();
    let now_ms = coordinator.clock.now_ms();
    let command = Command::StartSweep { request, spec: Box::new(spec), now_ms };
    let Reply::Sweep(sweep) = once::submit(coordinator, files, command).await? else {
        return Err(Error::Internal("a sweep got an unexpected reply".into()));
    };
    Ok(v1::SweepRequest { sweep })
}

/// Validates a sweep again, because the checks of the client are not trusted, and decides the
/// default data type of its trials. Builds up to a thousand recipes, so it belongs on a blocking thread.
pub(super) fn check(coordinator: &Coordinator, spec: SweepSpec) -> Result<SweepSpec, Error> {
    let files: usize = spec.inputs.iter().map(|inputs| inputs.files.len()).sum();
    if files > INPUTS_MAX {
        let message = format!("{files} input files, expected at most {INPUTS_MAX}");
        return Err(Error::LimitExceeded(message));
    }
    let invalid = |why| Error::Invalid(format!("sweep `{}`: {why}", spec.name));
    let first = check_spec(&spec).map_err(invalid)?;
    for inputs in &spec.inputs {
        submission::check(coordinator, JobSpec { inputs: inputs.files.clone(), ..first.clone() })?;
    }
    let requirements = first.requirements().cloned().unwrap_or_default();
    let device = coordinator.state(|state| state.default_device(&requirements));
    Ok(SweepSpec { dtype_for: Some(device).filter(|device| *device != Device::Cpu), ..spec })
}

/// Changes a sweep and returns its new view.
pub(crate) async fn change(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: v1::ChangeSweepRequest,
) -> Result<v1::Sweep, Error> {
    let v1::ChangeSweepRequest { sweep: name, change } = request;
    let change = change.ok_or_else(|| Error::Invalid("a sweep without a change".into()))?;
    Ok(apply(coordinator, caller, name, SweepChange::try_from(change)?).await?.into())
}

/// Applies a change to a sweep, if the caller may change it.
pub(crate) async fn apply(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: String,
    change: SweepChange,
) -> Result<SweepView, Error> {
    caller.set_subject(&name);
    let view = || {
        let name = name.clone();
        views::read(coordinator, caller, move |views| views.sweep(&name))
    };
    let SweepView { user, trials, .. } = view().await??;
    caller.require_own(&user, &format!("sweep `{name}`"), "change it")?;
    if coordinator.state(|state| state.sweep(&name).is_none()) {
        let jobs = job_ranges(trials.iter().filter_map(|trial| trial.job.as_ref()));
        let why = format!(
            "was submitted as a list of jobs and cannot be changed; `fleetune job cancel {jobs}` ends them"
        );
        return Err(Refusal::Sweep { sweep: name, why }.into());
    }
    let _pinned = match (change, once::receipt(coordinator, caller)) {
        (SweepChange::Extend { trials }, None) => {
            Some(require_extensible(coordinator, &name, trials).await?)
        }
        _ => None,
    };
    let now_ms = coordinator.clock.now_ms();
    let command = Command::ChangeSweep { sweep: name.clone(), change, now_ms };
    once::propose(coordinator, caller, command).await?;
    view().await?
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
