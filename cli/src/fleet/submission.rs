//! Submission of jobs.

use std::collections::BTreeMap;
use std::time::Duration;

use fleetune_proto::client::Outcome;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::view::{AgentView, Explanation, GpuVerdict, Verdict};
use fleetune_shared::{
    Device, Input, JobId, JobLimit, JobSpec, ModelSpec, Recipe, RequestId, Work, job_ranges,
};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::Failure;
use crate::output::{Output, Refusals, Show, Style, sanitize_line};

use super::user::own_user;

/// Result of a submission.
#[derive(Default)]
pub(crate) struct Submitted {
    pub(crate) accepted: Vec<(JobId, String)>,
    pub(crate) refused: Vec<(String, Explanation)>,
}

/// Returns the job that trains a recipe, without a user.
pub(crate) fn training_job(recipe: Recipe, inputs: Vec<Input>, model: &ModelSpec) -> JobSpec {
    let (name, priority) = (recipe.name.clone(), recipe.priority);
    let work = Work::Train { recipe: Box::new(recipe) };
    JobSpec {
        name,
        priority,
        user: String::new(),
        sweep: None,
        sweep_keys: BTreeMap::new(),
        estimates: fleetune_estimate::estimate_work(&work, model),
        work,
        inputs,
        model: model.clone(),
    }
}

/// Explains the failure of a submission with the inputs of earlier `jobs`, if a file was not found.
pub(crate) fn inputs_removed(failure: Failure, jobs: &[JobId]) -> Failure {
    if !is_not_stored(&failure) {
        return failure;
    }
    let of = if jobs.len() > 1 { "one of the jobs" } else { "job" };
    Failure::new("not_found", format!("the model or data of {of} {} was removed", job_ranges(jobs)))
        .hint("`fleetune job clone JOB --print` prints a recipe for `fleetune submit`")
}

fn is_not_stored(failure: &Failure) -> bool {
    matches!(failure, Failure::Error(report) if report.code == ErrorCode::NotFound.as_str())
}

/// Part of the reason for which a job waits until an owner allows its rewards.
const PERMISSION_FLAGS: &str = "--allow-reward-";

/// Returns the error of a submission if the coordinator's `plan` for a job is a refusal.
pub(crate) fn require_accepted(
    name: &str,
    plan: &Explanation,
    style: Style,
) -> Result<(), Failure> {
    let can_never_run = |gpu: &GpuVerdict| {
        matches!(gpu.verdict, Verdict::TooSmall | Verdict::Unsuitable)
            && !gpu.reason.as_ref().is_some_and(|why| why.contains(PERMISSION_FLAGS))
    };
    let fits_nowhere = !plan.gpus.is_empty() && plan.gpus.iter().all(can_never_run);
    let is_too_urgent = plan.limits.iter().any(|it| matches!(it, JobLimit::Priority { .. }));
    if !fits_nowhere && !is_too_urgent {
        return Ok(());
    }
    Submitted { accepted: Vec::new(), refused: vec![(name.to_owned(), plan.clone())] }
        .refusal(style)
}

/// Maximum number of attempts to upload and submit. More than one is needed if the coordinator
/// removes files before they are submitted.
const UPLOADS_MAX: u32 = 3;

/// Uploads the input files of jobs and submits the jobs. `prepare` uploads with the given client.
/// It is called again if the coordinator has removed some files before the submission.
pub(crate) async fn upload_and_submit(
    client: &Client,
    prepare: impl AsyncFn(&Client) -> Result<Vec<JobSpec>, Failure>,
) -> Result<Submitted, Failure> {
    with_uploads(client, async |client| submit(client, &prepare(client).await?).await).await
}

/// Runs a function that uploads files and submits them. Runs it again if the coordinator has removed
/// some of the files before the submission.
pub(crate) async fn with_uploads<T>(
    client: &Client,
    send: impl AsyncFn(&Client) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let client = client.for_upload(&uuid::Uuid::new_v4().to_string());
    let mut uploads = 0;
    loop {
        uploads += 1;
        let submitted = send(&client).await;
        if !submitted.as_ref().is_err_and(is_not_stored) || uploads == UPLOADS_MAX {
            return submitted;
        }
    }
}

/// Time to wait for the list of a fleet's GPUs, which only decides about a note.
const LIST_WITHIN: Duration = Duration::from_secs(1);

/// Returns the device whose default data type the coordinator will give a recipe; `None` if it does
/// not answer. Warns if the fleet has no agent yet.
pub(crate) async fn fleet_device(
    client: &Client,
    recipe: &Recipe,
    output: &Output,
) -> Option<Device> {
    let agents = note_empty_fleet(client, output).await?;
    Some(recipe.requirements.device_among(agents.iter().map(|agent| &agent.offer)))
}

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

/// Sets the user of a job for fair share, unless it is given or the coordinator identifies users
/// itself.
pub(crate) fn with_user(client: &Client, spec: &JobSpec) -> JobSpec {
    let mut spec = spec.clone();
    if spec.user.is_empty() && !client.is_identified() {
        spec.user = own_user();
    }
    spec
}

/// Submits jobs in one request.
pub(crate) async fn submit(client: &Client, specs: &[JobSpec]) -> Result<Submitted, Failure> {
    submit_resuming(client, specs, None).await
}

/// Submits jobs in one request. With `resume`, the only job starts from that job's checkpoint.
pub(crate) async fn submit_resuming(
    client: &Client,
    specs: &[JobSpec],
    resume: Option<JobId>,
) -> Result<Submitted, Failure> {
    let request = RequestId(uuid::Uuid::new_v4().to_string());
    let specs: Vec<_> = specs.iter().map(|spec| with_user(client, spec)).collect();
    let outcomes = match resume {
        Some(job) => vec![client.resume(&request, job, specs.first()).await?],
        None => client.submit(&request, &specs).await?,
    };
    let mut submitted = Submitted::default();
    for (spec, outcome) in specs.iter().zip(outcomes) {
        submitted.add(&spec.name, outcome);
    }
    Ok(submitted)
}

/// Says why a job waits if no agent allows its rewards. The job is queued already, so an error is
/// only a note.
pub(crate) async fn note_missing_permission(client: &Client, job: JobId, output: &Output) {
    match client.explain(job).await {
        Ok(why) if why.summary.contains(PERMISSION_FLAGS) => {
            output.note(&format!("job {job} waits: {}", sanitize_line(&why.summary)));
        }
        Ok(_) => {}
        Err(error) => output.note(&sanitize_line(&format!(
            "cannot tell whether an agent allows the rewards of job {job}: {error}"
        ))),
    }
}

impl Submitted {
    /// Adds the outcome of the job with this name.
    pub(crate) fn add(&mut self, name: &str, outcome: Outcome) {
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

impl Show for Submitted {
    fn table(&self, _style: Style) -> String {
        let line =
            |(id, name): &(JobId, String)| format!("job {id} {} is queued", sanitize_line(name));
        self.accepted.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    fn json(&self) -> Value {
        let one = |(id, name): &(JobId, String)| json!({"id": id, "name": name});
        match self.accepted.as_slice() {
            [job] => one(job),
            several => several.iter().map(one).collect(),
        }
    }

    fn quiet(&self) -> String {
        self.accepted.iter().map(|(id, _)| id.to_string()).collect::<Vec<_>>().join("\n")
    }
}
