//! Submissions and their dry runs.

use std::sync::Arc;

use fleetune_proto::client::Remarks;
use fleetune_proto::routes::messages::{
    Outcome, ResumeRequest, SubmitReply, SubmitRequest, WorkRequest,
};
use fleetune_proto::routes::{self, checks};
use fleetune_scheduler::admit;
use fleetune_scheduler::state::Submitted;
use fleetune_shared::trial_tests::{PipelineReply, PipelineRequest};
use fleetune_shared::view::Explanation;
use fleetune_shared::{
    AnnotatedSubmission, DryRun, JobSpec, PipelineSpec, RequestId, Submission, SweepSpec,
};
use tonic::Response;

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::submission::{self, NewWork, request_id_of};
use crate::requests::{Caller, owner_of, views};

/// Most jobs of one submission.
pub const SPECS_PER_SUBMIT_MAX: usize = 1000;

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::PLAN_JOB, plan)
        .unary(routes::CHECK_WORK, check)
        .unary(routes::SUBMIT_WORK, submit)
        .unary(routes::RESUME_JOB, resume)
        .unary(routes::START_SWEEP, start_sweep)
        .unary(routes::START_PIPELINE, start_pipeline)
        .unary(routes::CHECK_PIPELINE, check_pipeline)
        .unary(routes::SUBMIT_PIPELINE, submit_pipeline)
}

async fn plan(coordinator: Arc<Coordinator>, call: Call<JobSpec>) -> Reply<Explanation> {
    let spec = checks::job(call.request)?;
    let spec = JobSpec { user: owner_of(&call.caller, spec.user)?, ..spec };
    let spec = coordinator.state(|state| admit::job_without_inputs(state, spec))?;
    views::read(&coordinator, &call.caller, |views| views.plan(spec)).await
}

async fn check(coordinator: Arc<Coordinator>, call: Call<AnnotatedSubmission>) -> Reply<DryRun> {
    submission::dry_run(&coordinator, &call.caller, checked(call.request)?).await
}

async fn submit(
    coordinator: Arc<Coordinator>,
    call: Call<SubmitRequest>,
) -> Reply<Response<SubmitReply>> {
    let WorkRequest { request_id, work } = call.request;
    if matches!(work.submission, Submission::Sweep(_) | Submission::Pipeline(_)) {
        let (group, remarks) = start(&coordinator, &call.caller, request_id, work.into()).await?;
        return Ok(remarks.reply(SubmitReply { group, ..SubmitReply::default() }));
    }
    let (outcomes, remarks) = submit_jobs(&coordinator, &call.caller, request_id, work).await?;
    Ok(remarks.reply(SubmitReply { outcomes, ..SubmitReply::default() }))
}

async fn resume(
    coordinator: Arc<Coordinator>,
    call: Call<ResumeRequest>,
) -> Reply<Response<Outcome>> {
    let ResumeRequest { job, request_id, spec, priority } = call.request;
    let work = AnnotatedSubmission::from(Submission::Resume { from: job, spec, priority });
    let (mut outcomes, remarks) = submit_jobs(&coordinator, &call.caller, request_id, work).await?;
    let outcome = outcomes.pop().ok_or_else(|| Error::Internal("a job has no outcome".into()))?;
    Ok(remarks.reply(outcome))
}

async fn start_sweep(
    coordinator: Arc<Coordinator>,
    call: Call<WorkRequest<SweepSpec>>,
) -> Reply<Response<String>> {
    let WorkRequest { request_id, work } = call.request;
    let work = AnnotatedSubmission::from(Submission::Sweep(Box::new(work)));
    let (name, remarks) = start(&coordinator, &call.caller, request_id, work.into()).await?;
    Ok(remarks.reply(name))
}

async fn start_pipeline(
    coordinator: Arc<Coordinator>,
    call: Call<WorkRequest<PipelineSpec>>,
) -> Reply<Response<String>> {
    let WorkRequest { request_id, work } = call.request;
    let work = AnnotatedSubmission::from(Submission::Pipeline(Box::new(work)));
    let (name, remarks) = start(&coordinator, &call.caller, request_id, work.into()).await?;
    Ok(remarks.reply(name))
}

async fn check_pipeline(
    coordinator: Arc<Coordinator>,
    call: Call<PipelineRequest>,
) -> Reply<DryRun> {
    let NewWork { annotated, trial_tests } = new_work(call.request);
    let work = NewWork { annotated: checked(annotated)?, trial_tests };
    submission::dry_run(&coordinator, &call.caller, work).await
}

async fn submit_pipeline(
    coordinator: Arc<Coordinator>,
    call: Call<PipelineRequest>,
) -> Reply<Response<PipelineReply>> {
    let id = RequestId(call.request.request_id.clone());
    let (pipeline, remarks) = start(&coordinator, &call.caller, id, new_work(call.request)).await?;
    Ok(remarks.reply(PipelineReply { pipeline }))
}

fn new_work(request: PipelineRequest) -> NewWork {
    let PipelineRequest { spec, trial_tests, annotations, .. } = request;
    let submission = Submission::Pipeline(Box::new(spec));
    NewWork { annotated: AnnotatedSubmission { submission, annotations }, trial_tests }
}

/// Submits jobs or a resumption.
async fn submit_jobs(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    id: RequestId,
    work: AnnotatedSubmission,
) -> Reply<(Vec<Outcome>, Remarks)> {
    let id = announce(caller, id, &work.submission)?;
    let (submitted, remarks) =
        submission::submit_jobs(coordinator, caller, id, checked(work)?).await?;
    Ok((submitted.into_iter().map(outcome_of).collect(), remarks))
}

fn outcome_of(submitted: Submitted) -> Outcome {
    match submitted {
        Submitted::Accepted(id) => Outcome::Accepted(id),
        Submitted::Refused(why) => Outcome::Refused(why),
    }
}

/// Submits a sweep or a pipeline, and returns its name.
async fn start(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    id: RequestId,
    work: NewWork,
) -> Reply<(String, Remarks)> {
    let id = announce(caller, id, &work.annotated.submission)?;
    let work = NewWork { annotated: checked(work.annotated)?, ..work };
    submission::start(coordinator, caller, id, work).await
}

/// Names a submission for the audit log, which has invalid ones too, and checks its id.
fn announce(caller: &Caller, id: RequestId, submission: &Submission) -> Reply<RequestId> {
    match submission {
        Submission::Jobs(specs) => {
            caller.set_subject(Vec::from_iter(specs.iter().map(|it| it.name.as_str())).join(", "));
        }
        Submission::Sweep(spec) => caller.set_subject(&spec.name),
        Submission::Pipeline(spec) => caller.set_subject(&spec.name),
        Submission::ResumeSaved { path, .. } => caller.set_subject(path),
        // The check of the job's owner names it.
        Submission::Resume { .. } => {}
    }
    request_id_of(id.0)
}

fn checked(work: AnnotatedSubmission) -> Reply<AnnotatedSubmission> {
    if let Submission::Jobs(specs) = &work.submission
        && !(1..=SPECS_PER_SUBMIT_MAX).contains(&specs.len())
    {
        return Err(Error::LimitExceeded(format!(
            "{} jobs in one submit, expected 1 to {SPECS_PER_SUBMIT_MAX}",
            specs.len()
        )));
    }
    Ok(AnnotatedSubmission { submission: checks::submission(work.submission)?, ..work })
}
