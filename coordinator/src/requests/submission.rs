//! The one way from a submission to the log, for gRPC and the page.
//!
//! ```text
//!   Submission ─▶ admission ─▶ preflight ─▶ disk, size, files ────────┬─▶ submit: the log
//!                                                                     └─▶ dry run: a copy of the state
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use fleetune_proto::client::Remarks;
use fleetune_proto::routes::checks;
use fleetune_scheduler::explain::awaited_permission;
use fleetune_scheduler::state::pipeline_control::PipelineChange;
use fleetune_scheduler::state::{Command, Reply, Submitted};
use fleetune_scheduler::sweep::control::{fill, reopening_cancelled};
use fleetune_scheduler::sweep::pruning;
use fleetune_scheduler::sweep::stopped::replacing;
use fleetune_shared::trial_tests::TrialTests;
use fleetune_shared::{
    AnnotatedSubmission, Attempt, DryRun, JobId, Notice, RequestId, Submission, SweepSpec,
};

use super::admission::Valid;
use super::caller::Caller;
use super::model_owners::require_registrable;
use super::{preflight, views};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::journal::LogLine;
use crate::tasks::spawn_blocking;

const REQUEST_ID_BYTES_MAX: usize = 128;
/// Number of jobs that are admitted without moving to a blocking thread.
const INLINE_JOBS_MAX: usize = 8;

/// Submission with the tests of its trials.
pub(crate) struct NewWork {
    pub(crate) annotated: AnnotatedSubmission,
    /// Stages of a pipeline with `trials: all`.
    pub(crate) trial_tests: Vec<TrialTests>,
}

impl From<AnnotatedSubmission> for NewWork {
    fn from(annotated: AnnotatedSubmission) -> Self {
        Self { annotated, trial_tests: Vec::new() }
    }
}

/// Submission that is ready for the log.
struct Checked {
    valid: Valid,
    /// Reply to an earlier attempt. It holds even if this leader lacks the files or disk space.
    earlier: Option<Reply>,
    /// Warnings of a preflight that did not end, and of jobs that may never run.
    warnings: Vec<String>,
    /// Warnings about files and offloading. They stay out of a job's log, to which its trainer writes its own.
    of_trainer: BTreeSet<String>,
    /// Permission that each job, or else each part, waits for.
    awaited: Vec<Option<String>>,
    /// Decision about the jobs that repeat trials, or the templates of a pipeline.
    follow_up: Option<Command>,
}

async fn check(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: RequestId,
    NewWork { annotated: submission, trial_tests }: NewWork,
) -> Result<Checked, Error> {
    if matches!(submission.submission, Submission::Resume { .. } | Submission::ResumeSaved { .. }) {
        coordinator.node.read_barrier().await?;
    }
    let is_small =
        matches!(&submission.submission, Submission::Jobs(jobs) if jobs.len() <= INLINE_JOBS_MAX);
    let (sender, now_ms) = (caller.clone(), coordinator.clock.now_ms());
    let admit = move |coordinator: &Coordinator| {
        coordinator.state(|state| {
            let mut valid =
                Valid::new(state, &sender, request.clone(), (submission, &trial_tests), now_ms)?;
            pruning::set_default(&mut valid.command);
            let (earlier, mut warnings) = (state.earlier_reply(&valid.command), Vec::new());
            if let (Command::StartPipeline { spec, .. }, None) = (&valid.command, &earlier) {
                require_registrable(coordinator, state, spec)?;
            }
            for part in valid.parts.iter().filter(|_| earlier.is_none()) {
                warnings.extend(part.fit_warnings(state));
            }
            warnings.extend(valid.duplicate_warning(state).filter(|_| earlier.is_none()));
            warnings.extend(valid.judge_warnings(state));
            warnings.extend(valid.programs_warning(state));
            let of_job = |job| awaited_permission(state, job);
            let of_parts = valid.parts.iter().map(|part| part.jobs.iter().find_map(of_job));
            let awaited = valid.jobs().iter().map(of_job).chain(of_parts).collect();
            let may_fill = |user: &str| sender.owns(user);
            let filling = fill(state, &valid.command, &sender.retried_jobs()?, may_fill);
            let filling = filling.map(|it| reopening_cancelled(state, replacing(state, it)));
            let follow_up = filling.or_else(|| templates(request, trial_tests));
            let of_trainer =
                valid.offloading_warning().into_iter().chain(valid.streaming_warning(state));
            let of_trainer = BTreeSet::from_iter(of_trainer.chain(valid.int8_warnings(state)));
            Ok::<_, Error>(Checked { valid, earlier, warnings, of_trainer, awaited, follow_up })
        })
    };
    let mut checked =
        if is_small { admit(coordinator) } else { coordinator.read_local(admit).await? }?;
    if checked.earlier.is_none() {
        let unfinished =
            preflight::require(coordinator, caller, &checked.valid, &mut checked.of_trainer)
                .await?;
        checked.warnings.splice(..0, unfinished);
    }
    if let Err(why) = coordinator.refuse_if_isolated() {
        checked.warnings.insert(0, format!("no job runs here: {why}"));
    }
    Ok(checked)
}

/// Returns the command that names the templates of a pipeline, if it has any.
fn templates(request: RequestId, tests: Vec<TrialTests>) -> Option<Command> {
    (!tests.is_empty())
        .then_some(Command::PipelineControl(PipelineChange::Templates { request, tests }))
}

/// Returns the verdict that a submission would get now. Its files need not be stored if the caller
/// skips the preflight.
pub(crate) async fn dry_run(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    work: impl Into<NewWork>,
) -> Result<DryRun, Error> {
    // No real request has an empty id.
    let Checked { valid, warnings, of_trainer, follow_up, .. } =
        check(coordinator, caller, RequestId(String::new()), work.into()).await?;
    let files = if caller.wants_preflight() { valid.files() } else { Vec::new() };
    let (jobs, Valid { command, parts, annotations }) = (valid.jobs().to_vec(), valid);
    coordinator.require_submittable(files, command.followed_by(follow_up), annotations).await?;
    let mut run = views::read(coordinator, caller, |views| views.dry_run(jobs, parts)).await?;
    run.warnings.extend(warnings.into_iter().chain(of_trainer));
    Ok(run)
}

/// Checks a sweep as its submission would be. Returns it as it would be logged, and the warnings.
pub(super) async fn admitted_sweep(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    spec: SweepSpec,
) -> Result<(SweepSpec, Vec<String>), Error> {
    let submission = checks::submission(Submission::Sweep(Box::new(spec)))?;
    let submission = AnnotatedSubmission::from(submission).into();
    let Checked { valid, mut warnings, of_trainer, .. } =
        check(coordinator, caller, RequestId(String::new()), submission).await?;
    let Command::StartSweep { spec, .. } = valid.command else { return Err(unexpected()) };
    warnings.extend(of_trainer);
    Ok((*spec, warnings))
}

async fn submit(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: RequestId,
    work: NewWork,
) -> Result<(Reply, Remarks), Error> {
    let Checked { valid, earlier, warnings, of_trainer, awaited, follow_up } =
        check(coordinator, caller, request, work).await?;
    let resumed = valid.resumed().map(|(from, checkpoint)| (from, checkpoint.step));
    let reply = if let Some(reply) = earlier {
        reply
    } else {
        // A removal either sees this work, or has ended before its judges are checked again.
        let _turn =
            if valid.has_judges() { Some(coordinator.removal_turn.read().await) } else { None };
        coordinator.state(|state| valid.require_judges(state, caller))?;
        coordinator
            .submit(valid.files(), valid.command.followed_by(follow_up), valid.annotations)
            .await?
    };
    let mut remarks = Remarks::default();
    remarks.warnings.extend(warnings.iter().cloned().chain(of_trainer));
    remarks.warnings.extend(awaited.into_iter().enumerate().filter_map(|(index, why)| {
        Some(match &reply {
            Reply::Submitted(outcomes) => match outcomes.get(index)? {
                Submitted::Accepted(id) => format!("job {id} waits: {}", why?),
                Submitted::Refused(_) => return None,
            },
            Reply::Sweep(name) => format!("sweep {name} waits: {}", why?),
            _ => format!("{} will wait: {}", valid.parts.get(index)?.subject, why?),
        })
    }));
    if let Reply::Submitted(outcomes) = &reply
        && (resumed.is_some() || !warnings.is_empty())
    {
        let (coordinator, outcomes) = (Arc::clone(coordinator), outcomes.clone());
        spawn_blocking(move || begin_journals(&coordinator, &outcomes, resumed, &warnings)).await?;
    }
    Ok((reply, remarks))
}

/// Gives accepted jobs the metrics of the job that they resume up to its step, and logs warnings.
fn begin_journals(
    coordinator: &Coordinator,
    outcomes: &[Submitted],
    resumed: Option<(JobId, u64)>,
    warnings: &[String],
) {
    let Coordinator { journal, clock, .. } = coordinator;
    let line = |it| LogLine {
        attempt: Attempt(0),
        at_ms: clock.now_ms(),
        text: Notice::warning(it).to_string(),
    };
    for outcome in outcomes {
        let Submitted::Accepted(id) = *outcome else { continue };
        if let Some((from, step)) = resumed {
            coordinator.inherit_journal(id, from, step);
        }
        warnings.iter().for_each(|warning| journal.log(id, &line(warning)));
    }
}

/// Submits jobs or a resumption, and returns what became of each job.
pub(crate) async fn submit_jobs(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: RequestId,
    submission: AnnotatedSubmission,
) -> Result<(Vec<Submitted>, Remarks), Error> {
    let names = match &submission.submission {
        Submission::Jobs(specs) => specs.iter().map(|spec| spec.name.clone()).collect(),
        Submission::Resume { from, .. } => vec![from.to_string()],
        Submission::ResumeSaved { path, .. } => vec![path.to_string()],
        Submission::Sweep(_) | Submission::Pipeline(_) => return Err(unexpected()),
    };
    caller.set_subject(names.join(", "));
    let (Reply::Submitted(outcomes), remarks) =
        submit(coordinator, caller, request, submission.into()).await?
    else {
        return Err(unexpected());
    };
    audit(caller, &names, &outcomes);
    Ok((outcomes, remarks))
}

/// Submits a sweep or a pipeline, and returns its name.
pub(crate) async fn start(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: RequestId,
    work: impl Into<NewWork>,
) -> Result<(String, Remarks), Error> {
    match submit(coordinator, caller, request, work.into()).await? {
        (Reply::Sweep(name) | Reply::Pipeline(name), remarks) => Ok((name, remarks)),
        _ => Err(unexpected()),
    }
}

fn unexpected() -> Error {
    Error::Internal("a submission got an unexpected reply".into())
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
fn audit(caller: &Caller, names: &[String], outcomes: &[Submitted]) {
    let mut subjects = names.to_vec();
    for (subject, outcome) in subjects.iter_mut().zip(outcomes).rev() {
        match outcome {
            Submitted::Accepted(id) => *subject += &format!(" (job {id})"),
            Submitted::Refused(why) => caller.set_error(format!("{subject}: {}", why.summary)),
        }
    }
    caller.set_subject(subjects.join(", "));
}
