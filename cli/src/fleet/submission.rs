//! Requests that submit work, or ask what would become of it.

use std::time::Duration;

use fleetune_proto::client::Outcome;
use fleetune_proto::client::pipelines::{check_pipeline, submit_pipeline};
use fleetune_proto::{Client, ClientError, ErrorCode};
use fleetune_shared::recipe::settings::user_code::HasUserCode;
use fleetune_shared::trial_tests::{PipelineRequest, TrialTests};
use fleetune_shared::view::{AgentView, Explanation, Verdict};
use fleetune_shared::{
    AnnotatedSubmission, Annotation, DryRun, JobId, JobLimit, JobPlan, JobSpec, Prospect,
    RequestId, Submission,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use tokio::time::timeout;

use crate::Failure;
use crate::output::{Output, Refusals, Show, Style, sanitize_line, to_json};

/// Result of a submission.
#[derive(Default)]
pub(crate) struct Submitted {
    pub(crate) accepted: Vec<(JobId, String)>,
    pub(crate) refused: Vec<(String, Explanation)>,
    /// Name of the sweep or pipeline; empty for jobs.
    pub(crate) group: String,
}

/// Stages of a pipeline that are submitted beside its specification.
#[derive(Default)]
pub(crate) struct FurtherStages {
    /// Stages with `trials: all`.
    pub(crate) trial_tests: Vec<TrialTests>,
}

/// Time to wait for the list of a fleet's GPUs, which only decides about a note.
const LIST_WITHIN: Duration = Duration::from_secs(1);

/// Warns that recipes without a data type get f32 if the fleet has no agent yet. Returns the agents,
/// or `None` if the coordinator does not answer.
pub(crate) async fn note_empty_fleet(client: &Client, output: &Output) -> Option<Vec<AgentView>> {
    let agents = timeout(LIST_WITHIN, client.agents()).await.ok()?.ok()?;
    if agents.is_empty() {
        output.note(
            "the fleet has no agent yet, so a recipe without `dtype` computes in float32; for a GPU, set `dtype: bfloat16`",
        );
    }
    Some(agents)
}

/// Warns if all connected agents are draining. The work is queued already, so a coordinator that
/// does not answer is no error.
pub(crate) async fn warn_of_drained_fleet(client: &Client, output: &Output) {
    let Ok(Ok(mut agents)) = timeout(LIST_WITHIN, client.agents()).await else { return };
    agents.retain(|agent| agent.connected);
    if let Some(AgentView { name, .. }) = agents.first()
        && agents.iter().all(|agent| agent.draining)
    {
        output.warn(&format!(
            "every connected agent is draining, so new jobs wait; `fleetune agent drain {name} \
             --undo` gives that agent jobs again"
        ));
    }
}

/// Submits work whose files the coordinator has.
pub(crate) async fn submit(
    client: &Client,
    (submission, further): (Submission, &FurtherStages),
    annotations: Vec<Annotation>,
) -> Result<Submitted, ClientError> {
    let request = RequestId(uuid::Uuid::new_v4().to_string());
    let mut submitted = Submitted::default();
    if let Some(pipeline) = with_further_stages(&request.0, (&submission, further), &annotations) {
        submitted.group = submit_pipeline(client, &pipeline).await?.pipeline;
        return Ok(submitted);
    }
    if !annotations.is_empty() {
        return submit_annotated(client, &request, submission, annotations).await;
    }
    match submission {
        Submission::Jobs(specs) => {
            for (spec, outcome) in specs.iter().zip(client.submit(&request, &specs).await?) {
                submitted.add(&spec.name, outcome);
            }
        }
        Submission::Resume { from, spec: Some(spec), .. } => {
            submitted.add(&spec.name, client.resume(&request, from, Some(&spec)).await?);
        }
        Submission::Resume { from, spec: None, priority } => {
            let name = client.job(from).await?.name;
            submitted.add(&name, client.resume_with_priority(&request, from, priority).await?);
        }
        Submission::ResumeSaved { .. } => {
            return submit_annotated(client, &request, submission, annotations).await;
        }
        Submission::Sweep(spec) => submitted.group = client.start_sweep(&request, *spec).await?,
        Submission::Pipeline(spec) => {
            submitted.group = client.start_pipeline(&request, *spec).await?;
        }
    }
    Ok(submitted)
}

/// Returns the request for a pipeline that has [`FurtherStages`] or registers a result; `None` for all other work.
fn with_further_stages(
    request_id: &str,
    (submission, further): (&Submission, &FurtherStages),
    annotations: &[Annotation],
) -> Option<PipelineRequest> {
    let Submission::Pipeline(spec) = submission else { return None };
    let FurtherStages { trial_tests } = further;
    (!trial_tests.is_empty() || spec.register_stage().is_some()).then(|| PipelineRequest {
        request_id: request_id.into(),
        spec: (**spec).clone(),
        trial_tests: trial_tests.clone(),
        annotations: annotations.into(),
    })
}

async fn submit_annotated(
    client: &Client,
    request: &RequestId,
    submission: Submission,
    annotations: Vec<Annotation>,
) -> Result<Submitted, ClientError> {
    let mut submitted = Submitted::default();
    let names = match &submission {
        Submission::Jobs(specs) => specs.iter().map(|spec| spec.name.clone()).collect(),
        Submission::Resume { spec: Some(spec), .. } | Submission::ResumeSaved { spec, .. } => {
            vec![spec.name.clone()]
        }
        Submission::Resume { from, .. } => {
            vec![client.job(*from).await?.name]
        }
        Submission::Sweep(_) | Submission::Pipeline(_) => Vec::new(),
    };
    let annotated = AnnotatedSubmission { submission, annotations };
    let (outcomes, group) = client.submit_annotated(request, annotated).await?;
    names.iter().zip(outcomes).for_each(|(name, outcome)| submitted.add(name, outcome));
    Ok(Submitted { group, ..submitted })
}

/// Returns the coordinator's verdict on a submission. For a viewer, it only places jobs.
pub(crate) async fn dry_run(
    client: &Client,
    (submission, further): (&Submission, &FurtherStages),
    annotations: Vec<Annotation>,
) -> Result<DryRun, ClientError> {
    let is_denied = |error: &ClientError| error.code == ErrorCode::Denied;
    let is_viewer =
        async || client.check(Submission::Jobs(Vec::new())).await.is_err_and(|it| is_denied(&it));
    let checked = match with_further_stages("", (submission, further), &annotations) {
        Some(pipeline) => check_pipeline(client, &pipeline).await,
        None => {
            client.check(AnnotatedSubmission { submission: submission.clone(), annotations }).await
        }
    };
    let why = match checked {
        Ok(verdict) => return Ok(verdict),
        Err(error) if is_denied(&error) && is_viewer().await => error.message,
        Err(error) => return Err(error),
    };
    let mut verdict = DryRun::default();
    verdict.warnings.push(format!("the coordinator has not checked the submission: {why}"));
    let specs = match submission {
        Submission::Jobs(specs) => specs.as_slice(),
        Submission::Resume { spec: Some(spec), .. } => std::slice::from_ref(&**spec),
        _ => &[],
    };
    for spec in specs {
        let plan = client.plan(spec).await?;
        verdict.jobs.push(JobPlan::new(spec.name.clone(), prospect_of(spec, &plan), plan));
    }
    Ok(verdict)
}

/// Infers the outcome from a plan. That has one verdict for all that a GPU
/// lacks, so a job that needs a permission is taken to wait for it.
fn prospect_of(spec: &JobSpec, plan: &Explanation) -> Prospect {
    let count = |verdict| plan.gpus.iter().filter(|gpu| gpu.verdict == verdict).count();
    let unsuitable = count(Verdict::Unsuitable);
    if plan.limits.iter().any(|limit| matches!(limit, JobLimit::Priority { .. })) {
        Prospect::AbovePriorityLimit
    } else if plan.gpus.is_empty() || unsuitable + count(Verdict::TooSmall) < plan.gpus.len() {
        Prospect::Queued
    } else if unsuitable > 0 && spec.has_user_code() {
        Prospect::AwaitsPermission
    } else {
        Prospect::FitsNoGpu
    }
}

impl Submitted {
    /// Adds the outcome of the job with this name.
    fn add(&mut self, name: &str, outcome: Outcome) {
        match outcome {
            Outcome::Accepted(id) => self.accepted.push((id, name.to_owned())),
            Outcome::Refused(why) => self.refused.push((name.to_owned(), *why)),
        }
    }

    pub(crate) fn ids(&self) -> Vec<JobId> {
        self.accepted.iter().map(|(id, _)| *id).collect()
    }

    /// Returns an error with the scheduler's numbers if a job was refused.
    pub(crate) fn refusal(&self, style: Style) -> Result<(), Failure> {
        let message = match self.refused.as_slice() {
            [] => return Ok(()),
            [(_, why)] => sanitize_line(&why.summary),
            several => format!("{} jobs were refused", several.len()),
        };
        let refusals = Refusals(&self.refused);
        let failure = Failure::new("refused", message).detail(
            refusals.text(style),
            "refused",
            refusals.json(),
        );
        Err(match self.refused.iter().find_map(|(_, why)| why.hint.clone()) {
            Some(hint) => failure.hint(hint),
            None => failure,
        })
    }
}

/// `submit` and `job clone` print an object for one new job, and a list for several.
/// `job retry` prints a list, and with `--wait` the same as `job wait`.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum Started<'a> {
    Job {
        /// `id`, `name`: The new job.
        id: u64,
        name: &'a str,
        /// From `job retry`, the job that it repeats.
        #[serde(skip_serializing_if = "Option::is_none")]
        retry_of: Option<u64>,
    },
    /// `sweep`: The name of a new sweep, which `sweep` prints in place of jobs.
    Sweep { sweep: &'a str },
}

impl Show for Submitted {
    fn table(&self, _style: Style) -> String {
        let line =
            |(id, name): &(JobId, String)| format!("job {id} {} is queued", sanitize_line(name));
        self.accepted.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    fn json(&self) -> Value {
        let one = |(id, name): &(JobId, String)| {
            to_json(&Started::Job { id: id.0, name, retry_of: None })
        };
        match self.accepted.as_slice() {
            [job] => one(job),
            several => several.iter().map(one).collect(),
        }
    }

    fn quiet(&self) -> String {
        self.accepted.iter().map(|(id, _)| id.to_string()).collect::<Vec<_>>().join("\n")
    }
}
