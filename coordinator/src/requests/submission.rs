//! Validation of submitted jobs.

use std::collections::HashSet;
use std::sync::Arc;

use fleetune_scheduler::state::{Command, Job, Phase, Refusal, Reply, State, Submitted};
use fleetune_shared::{
    Artifact, ArtifactFile, Input, JobId, JobSpec, MergeSpec, RequestId, RewardModelName, Role,
    Work,
};
use tokio::task::spawn_blocking;

use super::caller::Caller;
use super::once;
use crate::coordinator::Coordinator;
use crate::error::Error;

const INPUTS_PER_JOB_MAX: usize = 1000;
const REQUEST_ID_BYTES_MAX: usize = 128;

/// Submits jobs that have passed [`check`], and returns what became of each.
pub(crate) async fn submit(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: RequestId,
    specs: Vec<JobSpec>,
) -> Result<Vec<Submitted>, Error> {
    coordinator
        .state(|state| specs.iter().try_for_each(|spec| require_named(state, caller, spec)))?;
    caller.set_subject(specs.iter().map(|spec| spec.name.as_str()).collect::<Vec<_>>().join(", "));
    for spec in &specs {
        require_reward_models(&format!("job `{}`", spec.name), spec.reward_models(), &spec.inputs)?;
    }
    let files = specs.iter().flat_map(|spec| &spec.inputs).map(|it| it.file.clone()).collect();
    let now_ms = coordinator.clock.now_ms();
    propose(coordinator, files, Command::Submit { request, specs, now_ms }).await
}

/// Submits a job that starts from the checkpoint of the job `from`, with the metrics of the steps up
/// to there. Its trainer checks that recipe, model and data are those of the checkpoint.
pub(crate) async fn resume(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: RequestId,
    spec: JobSpec,
    from: JobId,
) -> Result<Submitted, Error> {
    let checkpoint = coordinator.state(|state| {
        require_named(state, caller, &spec)?;
        caller.require_read(state, from, "resume it")?;
        checkpoint_to_resume(state.job(from).ok_or(Refusal::UnknownJob(from))?)
    })?;
    if spec.recipe().is_none() {
        return Err(Error::Invalid(format!("only a training can resume job {from}")));
    }
    require_reward_models(&format!("job `{}`", spec.name), spec.reward_models(), &spec.inputs)?;
    let inputs = spec.inputs.iter().map(|input| &input.file);
    let files = inputs.chain(&checkpoint.files).cloned().collect();
    let (spec, step, now_ms) = (Box::new(spec), checkpoint.step, coordinator.clock.now_ms());
    let command = Command::Resume { request, spec, checkpoint, from: Some(from), now_ms };
    let mut outcomes = propose(coordinator, files, command).await?;
    audit(caller, &[from.to_string()], &outcomes);
    let outcome = outcomes.pop().ok_or_else(|| Error::Internal("a job has no outcome".into()))?;
    if let Submitted::Accepted(id) = outcome {
        let coordinator = Arc::clone(coordinator);
        spawn_blocking(move || coordinator.journal.inherit_steps(id, from, step)).await?;
    }
    Ok(outcome)
}

/// Returns the checkpoint from which a new job continues `job`, or why there is none.
fn checkpoint_to_resume(job: &Job) -> Result<Artifact, Error> {
    if let Some(checkpoint) = job.resumable_checkpoint() {
        return Ok(checkpoint.clone());
    }
    let id = job.id;
    let why = match &job.phase {
        _ if job.spec.recipe().is_none() => format!("its kind is {}", job.spec.work.kind()),
        phase if !job.is_final() => {
            format!("it is still {}; `fleetune job stop {id}` ends it with one", phase.as_str())
        }
        Phase::Succeeded { .. } if job.stop.is_none() => {
            format!("it has run to its end; `init_adapter: job:{id}` trains its adapter further")
        }
        _ if job.files_removed_ms.is_some() => "its files were removed".into(),
        _ => format!("none was kept when it ended; `fleetune job retry {id}` starts it again"),
    };
    Err(Error::Invalid(format!("job {id} has no checkpoint to resume: {why}")))
}

async fn propose(
    coordinator: &Arc<Coordinator>,
    files: Vec<ArtifactFile>,
    command: Command,
) -> Result<Vec<Submitted>, Error> {
    match once::submit(coordinator, files, command).await? {
        Reply::Submitted(outcomes) => Ok(outcomes),
        _ => Err(Error::Internal("a submission got an unexpected reply".into())),
    }
}

/// Returns an error if a job names work of another user. It would get the lineage of a merged
/// job, and use up the budget of a sweep.
pub(super) fn require_named(state: &State, caller: &Caller, spec: &JobSpec) -> Result<(), Error> {
    if let Work::Merge(MergeSpec { adapter_of: Some(id) }) = &spec.work
        && let Some(job) = state.job(*id).filter(|job| !caller.can_read(job))
    {
        caller.require_own(&job.spec.user, &format!("job {id}"), "merge its adapter")?;
    }
    match spec.sweep.as_deref().and_then(|name| state.sweep(name)) {
        Some(sweep) => {
            let what = format!("sweep `{}`", sweep.spec.name);
            caller.require_own(&sweep.spec.user, &what, "add jobs to it")
        }
        None => Ok(()),
    }
}

/// Returns an error if the files of a reward model are not among the inputs of `work`.
pub(super) fn require_reward_models<'a>(
    work: &str,
    mut models: impl Iterator<Item = RewardModelName<'a>>,
    inputs: &[Input],
) -> Result<(), Error> {
    match models.find(|model| !model.is_among(inputs)) {
        None => Ok(()),
        Some(RewardModelName(name)) => Err(Error::Invalid(format!(
            "{work} lacks the files of reward model {name:?}; the command line uploads them with its recipe"
        ))),
    }
}

/// Returns the id of a submission.
pub(crate) fn request_id_of(id: String) -> Result<RequestId, Error> {
    if id.is_empty() || id.len() > REQUEST_ID_BYTES_MAX {
        return Err(Error::Invalid(format!(
            "a request id of {} bytes, expected 1 to {REQUEST_ID_BYTES_MAX}",
            id.len()
        )));
    }
    Ok(RequestId(id))
}

/// Tells the audit log the numbers of the accepted jobs, and why the first of the others was
/// refused.
pub(crate) fn audit(caller: &Caller, names: &[String], outcomes: &[Submitted]) {
    let mut subjects = names.to_vec();
    for (subject, outcome) in subjects.iter_mut().zip(outcomes).rev() {
        match outcome {
            Submitted::Accepted(id) => *subject += &format!(" (job {id})"),
            Submitted::Refused(why) => caller.set_error(format!("{subject}: {}", why.summary)),
        }
    }
    caller.set_subject(subjects.join(", "));
}

/// Returns the owner of a submission for `user`, which is empty for the caller. Only admins can
/// submit for another user.
pub(crate) fn owner_of(caller: &Caller, user: String) -> Result<String, Error> {
    let Some(name) = caller.user() else { return Ok(user) };
    if user.is_empty() {
        return Ok(name.to_string());
    }
    if user != name.as_str() {
        caller.require(Role::Admin, "submit jobs for another user")?;
    }
    Ok(user)
}

/// Validates a job again, and decides its defaults and estimates. Those of the client are not
/// trusted.
pub(crate) fn check(coordinator: &Coordinator, spec: JobSpec) -> Result<JobSpec, Error> {
    if spec.server().is_some() {
        let message = "a server is not submitted; a request to /v1/chat/completions starts one";
        return Err(Error::Invalid(message.into()));
    }
    check_inputs(&spec)?;
    let name = spec.name.clone();
    let checked = coordinator.state(|state| state.with_defaults(spec));
    checked.map_err(|error| Error::Invalid(format!("job `{name}`: {error}")))
}

/// Returns an error if there are too many input files, or two with the same path.
fn check_inputs(spec: &JobSpec) -> Result<(), Error> {
    if spec.inputs.len() > INPUTS_PER_JOB_MAX {
        let found = spec.inputs.len();
        let message = format!("{found} input files, expected at most {INPUTS_PER_JOB_MAX}");
        return Err(Error::LimitExceeded(message));
    }
    let mut seen = HashSet::new();
    match spec.inputs.iter().find(|input| !seen.insert((input.role, &input.file.name))) {
        None => Ok(()),
        Some(twice) => Err(Error::Invalid(format!(
            "job `{}` has two input files named `{}`",
            spec.name, twice.file.name
        ))),
    }
}
