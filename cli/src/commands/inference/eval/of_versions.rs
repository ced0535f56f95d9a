//! Evaluations of registered versions for the gate of an alias. All versions get the same request.

use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_proto::client::registry::Models;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::registry::{VersionId, as_test_of_origin};
use fleetune_shared::{JobId, JobSpec, Submission};

use super::earlier::{Wanted, equal_evaluations};
use super::subject::Subject;
use super::{Eval, EvalKeys, EvalRequest};
use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::overwrite::OverwriteArgs;
use crate::commands::submission::{SendArgs, Submitter};
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::scratch_folder;
use crate::output::Output;
use crate::recipe::{Asker, OwnTools};

// A doc comment here would replace the command's own help.
#[derive(Clone, Debug, Args)]
pub(crate) struct GateArgs {
    /// Score the completions, as with `eval --score`; the first scorer decides [default: the built-in
    /// scorers of the new version's training]
    #[arg(long, value_name = "ENTRY")]
    score: Vec<String>,
    /// Give both versions the prompt keys, tools and scorers of this recipe, as with `eval --recipe`
    #[arg(long, value_name = "FILE")]
    recipe: Option<PathBuf>,
    #[command(flatten)]
    keys: EvalKeys,
}

/// Version that a gate tests.
pub(crate) struct Contender {
    pub(crate) id: VersionId,
    /// Its evaluations so far, some of which may have been removed.
    pub(crate) evaluations: Vec<JobId>,
}

impl GateArgs {
    /// Returns the request for some `rows`, with the scorers and tools of the `candidate`. It starts runtimes of its own.
    pub(crate) fn request(
        &self,
        context: &Context,
        rows: &Path,
        candidate: &VersionId,
    ) -> Result<EvalRequest, Failure> {
        let Self { score, recipe, mut keys } = self.clone();
        keys.no_base = true;
        let eval = Eval {
            named: Vec::new(),
            fleet: true,
            model: None,
            adapters: Vec::new(),
            job: None,
            sweep: None,
            best: None,
            weights: None,
            rerun: false,
            data: rows.into(),
            score,
            recipe,
            keys,
            answers: None,
            overwrite: OverwriteArgs::default(),
            base: None,
            device: DeviceArg::Cpu,
            quantization: None,
            send: SendArgs::default(),
        };
        let mut request = eval.plan(context)?.request;
        if !eval.names_scorers() {
            let name = PathBuf::from(candidate.to_string());
            eval.inherit_builtin_scorers(context, &name, &mut request)?;
        }
        let name = candidate.to_string();
        let own =
            block_on_to_the_end(Box::pin(OwnTools::find(context, Path::new(""), &name, None)))?;
        request.choose_job_tools(own.as_ref(), eval.recipe.is_some())?;
        Ok(request)
    }
}

impl EvalRequest {
    /// Returns the job that evaluates a version. Its files are in `scratch` until it is submitted.
    pub(crate) async fn job_of_version(
        mut self,
        context: &Context,
        id: &VersionId,
        submitter: &mut Submitter,
        (scratch, output): (&Path, &Output),
    ) -> Result<JobSpec, Failure> {
        let find = || Subject::of_name(context, &id.to_string(), None);
        let subject = tokio::task::block_in_place(find)?;
        let client = context.client()?;
        if let Some(own) = Box::pin(subject.own_tools(&client)).await?
            && !self.names_tools()
        {
            own.code_for(Asker::Comparison)?;
        }
        let job = self.job_of(context, (&subject, None), submitter, (scratch, output));
        let (spec, _) = Box::pin(job).await?;
        Ok(JobSpec { name: subject.name_of_job(), ..spec })
    }
}

/// Returns an evaluation of each of the `contenders` for each request, request after request. Only those that
/// the fleet has not stored are submitted.
pub(crate) async fn evaluate_versions(
    context: &Context,
    requests: &[EvalRequest],
    contenders: &[Contender],
) -> Result<Vec<JobId>, Failure> {
    let (client, output) = (context.client()?, &context.output);
    let mut submitter = Submitter::new(&SendArgs::default(), output);
    submitter.leave_check_to_coordinator();
    let (mut specs, mut folders) = (Vec::new(), Vec::new());
    for request in requests {
        for Contender { id, .. } in contenders {
            let folder = scratch_folder()?;
            let places = (folder.path(), output);
            let job = request.clone().job_of_version(context, id, &mut submitter, places);
            specs.push(Box::pin(job).await?);
            folders.push(folder);
        }
    }
    let draft = Submission::Jobs(specs.clone());
    let Submission::Jobs(hashed) = Box::pin(submitter.uploads.hashed(draft, output)).await? else {
        unreachable!("hashing keeps the kind of a submission")
    };
    let mut stored = Vec::new();
    for (spec, contender) in hashed.iter().zip(contenders.iter().cycle()) {
        stored.push(Box::pin(stored_evaluation(&client, spec, contender)).await?);
    }
    let new = specs.into_iter().zip(&stored).filter(|(_, stored)| stored.is_none());
    let new = Vec::from_iter(new.map(|(spec, _)| spec));
    let (all, reused) = (stored.len(), stored.len() - new.len());
    output.note(&format!("{reused} of {all} tests are stored, and do not run again"));
    let mut queued = Vec::new();
    if !new.is_empty() {
        queued = Box::pin(submitter.send(&client, Submission::Jobs(new))).await?.ids();
    }
    drop(folders);
    let mut queued = queued.into_iter();
    Ok(stored.into_iter().filter_map(|stored| stored.or_else(|| queued.next())).collect())
}

/// Returns the one of a version's evaluations that has the answers which `wanted` would write. It may have
/// tested the version's job.
async fn stored_evaluation(
    client: &Client,
    wanted: &JobSpec,
    Contender { id, evaluations }: &Contender,
) -> Result<Option<JobId>, Failure> {
    let Some(eval) = wanted.evaluation() else { return Ok(None) };
    let mut jobs = client.readable_jobs(evaluations).await?;
    jobs.retain(|it| {
        it.files_removed_ms.is_none() && it.max_new_tokens == Some(eval.max_new_tokens)
    });
    let prompts = Models(client).version(&id.clone().into()).await?.version.prompts;
    for job in jobs {
        let done = match client.job_spec(job.id).await {
            // The job was removed after it was listed.
            Err(error) if error.code == ErrorCode::NotFound => continue,
            stored => stored?.evaluation().copied(),
        };
        let Some(done) = done else { continue };
        // The result of a job is always stored as it was trained, and a version unless the user says otherwise.
        let spec = match as_test_of_origin((wanted, &prompts), (&done, &job.inputs)) {
            Some(spec) => spec,
            None if done.quantization == eval.quantization => wanted.clone(),
            None => continue,
        };
        let found = Box::pin(Wanted::new(client, spec, None, vec![job])).await?;
        if let [Some(equal)] = equal_evaluations(&[found])[..] {
            return Ok(Some(equal));
        }
    }
    Ok(None)
}
