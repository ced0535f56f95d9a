//! Check, upload and submission of jobs, a resumption, a sweep or a pipeline.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use fleetune_proto::client::Remarks;
use fleetune_proto::{Client, ErrorCode};
use fleetune_rewards::externals::project::PythonProject;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_scheduler::ends::length::EpochRows;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::reward::PythonFunction;
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::sweep_control::SweepAdjustment;
use fleetune_shared::view::{JobFilter, JobView};
use fleetune_shared::{
    Annotation, Device, JobId, JobSpec, PipelineSpec, Prospect, StageSpec, Submission, SweepSpec,
    job_ranges,
};
use fleetune_train::preflight::tools::set_preflight_toolbox;
use fleetune_train::preflight::{Checked, Preflight};
use tokio::time::timeout;

use super::adapter_notes::AdapterNotes;
use super::args::{SendArgs, TrainingArgs};
use super::copy;
use super::report::Plans;
use super::storage::fit_storage_to_fleet;
use crate::Failure;
use crate::commands::check::data::Checker;
use crate::commands::check::tools::ToolTrial;
use crate::context::Context;
use crate::fleet::{
    FurtherStages, MeasuredFleet, Submitted, dry_run, named_or_own, note_empty_fleet, own_user,
    stages_to_run, submit, warn_of_drained_fleet, warn_of_limits,
};
use crate::hub::ModelFiles;
use crate::output::{Durations, Output, Prediction, limit_warning, sanitize_line};
use crate::recipe::{
    Changes, InputFile, RecipeOnDisk, ResolvedRecipe, Uploads, keys_of, python_project, recipe_of,
};

/// Maximum number of attempts to upload and submit. More than one is needed if the coordinator
/// removes files before they are submitted.
const UPLOADS_MAX: u32 = 3;
/// Time that a dry run waits for a first answer of the coordinator.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Number of the newest jobs of a name, and of a user, that are searched for an earlier resumption.
const RESUMPTIONS_SEARCHED: u32 = 50;

const WEIGHTS_LEFT_OUT: &str = "the dry run leaves out the base's weight files, which are not on \
    this machine; the submission checks them";

const SCHEMAS_LEFT_OUT: &str = "a submission runs no Python, so its check leaves the schemas of the \
    tools out of the prompts; --dry-run counts them";
const STORED_TOOLS_LEFT_OUT: &str = "stored tools run only on an agent, so this check neither \
    tries them nor counts their schemas";

/// Part of the preflight that this machine lacks the files for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Unchecked {
    Nothing,
    Weights,
    All,
}

/// Builder and sender of one submission.
pub(crate) struct Submitter {
    pub(crate) uploads: Uploads,
    /// Tags and note that each job has from an earlier one; empty for new work.
    pub(crate) inherited: Vec<Annotation>,
    pub(crate) further_stages: FurtherStages,
    /// Whether a [derived](Self::derived) run resumes a checkpoint, and so has its storage of the base.
    pub(crate) resumes: bool,
    args: SendArgs,
    output: Output,
    pub(crate) checker: Checker,
    pub(crate) tools: ToolTrial,
    unchecked: Unchecked,
    /// Jobs whose inputs are used again.
    earlier: Vec<JobId>,
    /// Training whose Python files are used again, although its files were removed.
    pub(crate) removed_training: Option<JobId>,
    /// Warnings that were given for an earlier trial or stage.
    warned: BTreeSet<String>,
    adapter_notes: AdapterNotes,
    /// Whether the coordinator chooses the data type of a run.
    lacks_dtype: bool,
    /// Whether a script will drive the job, as `task: loop` needs.
    has_script: bool,
    /// Rows that the checks have counted.
    rows: EpochRows,
}

impl Submitter {
    pub(crate) fn new(args: &SendArgs, output: &Output) -> Self {
        let mut checker = Checker::new(output);
        checker.shows_rows = args.dry_run;
        Self {
            uploads: Uploads::default(),
            inherited: Vec::new(),
            further_stages: FurtherStages::default(),
            resumes: false,
            args: args.clone(),
            output: *output,
            checker,
            tools: ToolTrial::new(output),
            unchecked: Unchecked::Nothing,
            earlier: Vec::new(),
            removed_training: None,
            warned: BTreeSet::new(),
            adapter_notes: AdapterNotes::default(),
            lacks_dtype: false,
            has_script: false,
            rows: EpochRows::default(),
        }
    }

    /// Creates the only submitter that accepts `task: loop`.
    pub(super) fn for_script(args: &SendArgs, output: &Output) -> Self {
        Self { has_script: true, ..Self::new(args, output) }
    }

    /// Returns the preflight of this machine, unless the user skips it.
    pub(crate) fn preflight(&mut self) -> Option<&mut Preflight> {
        (!self.args.skip_check).then_some(&mut self.checker.preflight)
    }

    /// Leaves the preflight to the coordinator, which has the files.
    pub(crate) fn leave_check_to_coordinator(&mut self) {
        self.unchecked = Unchecked::All;
    }

    /// Checks a run. Returns `None` if that is skipped, or left to the coordinator.
    pub(crate) fn check(&mut self, run: &ResolvedRecipe) -> Result<Option<Checked>, Failure> {
        if !self.has_script {
            run.recipe.keys().require_standalone().map_err(Failure::usage)?;
        }
        if let Some(warning) = run.files_left_behind().filter(|it| self.warned.insert(it.clone())) {
            self.checker.warn(&warning);
        }
        for note in run.notes() {
            if self.warned.insert(note.clone()) {
                self.output.note(&note);
            }
        }
        run.python.iter().try_for_each(|project| self.announce(project))?;
        self.lacks_dtype |= !run.recipe.keys().names_dtype();
        if self.args.skip_check || run.keeps_inputs() {
            self.unchecked = Unchecked::All;
            return Ok(None);
        }
        if run.model.has_weights_elsewhere() {
            self.unchecked = self.unchecked.max(Unchecked::Weights);
            self.checker.add_outline(&run.model.path, run.recipe.model.clone());
        }
        let toolbox = if run.has_stored_tools() {
            if self.warned.insert(STORED_TOOLS_LEFT_OUT.into()) {
                self.output.note(STORED_TOOLS_LEFT_OUT);
            }
            None
        } else {
            self.start_tools(&run.recipe, &run.folder)?
        };
        let has_started = toolbox.is_some();
        set_preflight_toolbox(&mut self.checker.preflight, toolbox);
        let checked = self.checker.training(&run.order(Default::default(), Device::Cpu)?)?;
        if has_started {
            self.tools.try_run(&run.recipe, &checked)?;
        }
        self.adapter_notes.record(run);
        // The rows of an earlier stage are only an outline.
        let is_outline = run.recipe.data.paths.iter().any(|path| path.starts_with("job:"));
        if !is_outline && let Some(steps) = checked.steps_total() {
            self.rows.record(&run.recipe, steps);
        }
        if !is_outline && let Some(tokens) = checked.row_tokens() {
            self.rows.record_tokens(&run.recipe, tokens);
        }
        Ok(Some(checked))
    }

    /// Starts the tools of `work` for its checks, if this is a dry run. Their files are relative to `folder`.
    pub(crate) fn start_tools(
        &mut self,
        work: &impl HasTools,
        folder: &Path,
    ) -> Result<Option<Toolbox>, Failure> {
        if work.tools().is_none() || self.args.skip_check {
            return Ok(None);
        }
        if self.args.dry_run {
            return self.tools.start(work, folder);
        }
        if self.warned.insert(SCHEMAS_LEFT_OUT.into()) {
            self.output.note(SCHEMAS_LEFT_OUT);
        }
        Ok(None)
    }

    /// Says once what travels with a Python file. Refuses more than a job can take.
    fn announce(&mut self, project: &PythonProject) -> Result<(), Failure> {
        for notice in project.submission_notices()? {
            let line = sanitize_line(&notice.to_string());
            if self.warned.insert(line.clone()) {
                self.output.note(&line);
            }
        }
        Ok(())
    }

    /// Returns the files of Python `functions` that an evaluation calls, as this machine has them in `folder`.
    pub(crate) fn python_inputs(
        &mut self,
        functions: &[&PythonFunction],
        folder: &Path,
    ) -> Result<Vec<InputFile>, Failure> {
        let mut files = Vec::new();
        for name in BTreeSet::from_iter(functions.iter().map(|it| &it.file)) {
            let project = python_project(name, functions.iter().copied(), folder)?;
            self.announce(&project)?;
            files.extend(InputFile::of_python(&project)?);
        }
        Ok(files)
    }

    /// Checks a run, and returns its job.
    pub(crate) fn training(&mut self, run: &ResolvedRecipe) -> Result<JobSpec, Failure> {
        self.check(run)?;
        run.job(&mut self.uploads)
    }

    /// Returns the training with the recipe `earlier` and the inputs of `job`, after changes whose
    /// paths are relative to the current folder.
    pub(crate) async fn derived(
        &mut self,
        context: &Context,
        job: &JobView,
        earlier: &RecipeKeys,
        changes: &Changes,
        args: &TrainingArgs,
    ) -> Result<(JobSpec, ResolvedRecipe), Failure> {
        let mut disk = RecipeOnDisk::in_memory(args.changed(earlier, changes, &self.output)?);
        disk.keep_inputs(job, earlier, changes, &self.output)?;
        Box::pin(disk.fetch(context, ModelFiles::ListedWeights)).await?;
        if !self.resumes {
            Box::pin(fit_storage_to_fleet(context, &mut disk, false)).await?;
        }
        self.earlier.push(job.id);
        let run = ResolvedRecipe::new(&disk, disk.recipe()?)?;
        let (mut sweep_keys, written) = (job.sweep_keys.clone(), keys_of(&disk.file));
        sweep_keys.retain(|key, _| written.contains_key(key.split('.').next().unwrap_or(key)));
        sweep_keys.extend(changes.listed());
        Ok((JobSpec { sweep_keys, ..self.training(&run)? }, run))
    }

    /// Returns the training of `job` after changes. It has the job's latest priority.
    pub(crate) async fn repeated(
        &mut self,
        context: &Context,
        job: &JobView,
        changes: &Changes,
        args: &TrainingArgs,
    ) -> Result<JobSpec, Failure> {
        let mut earlier = recipe_of(job)?;
        if earlier.priority.unwrap_or(0) != job.priority {
            earlier.priority = Some(job.priority);
        }
        Ok(self.derived(context, job, &earlier, changes, args).await?.0)
    }

    /// Returns a merge or an evaluation with the flags applied. It may read files of the job `of`.
    pub(crate) fn stored_work(&mut self, spec: JobSpec, of: Option<JobId>) -> JobSpec {
        self.unchecked = Unchecked::All;
        self.earlier.extend(of);
        self.args.apply(spec)
    }

    /// Returns the submission that continues `job`, as `spec` if there is one. Refuses a changed key
    /// that its checkpoint depends on, and warns if another job continues it already.
    pub(crate) async fn resumption(
        &mut self,
        client: &Client,
        job: &JobView,
        spec: Option<JobSpec>,
    ) -> Result<Submission, Failure> {
        let from = job.id;
        spec.iter().try_for_each(|spec| check_resumes(job, spec))?;
        for other in resumptions(client, job).await? {
            let (id, phase) = (other.id, other.phase.as_str());
            self.output.warn(&format!("job {id} ({phase}) already continues job {from}"));
        }
        self.unchecked = Unchecked::All;
        self.inherited.push(job.annotation.clone());
        let priority = self.args.priority.filter(|_| spec.is_none());
        Ok(Submission::Resume { from, spec: spec.map(Box::new), priority })
    }

    /// Shows the dry run of jobs, or submits and reports them.
    pub(crate) async fn finish(
        &self,
        client: &Client,
        submission: Submission,
    ) -> Result<(), Failure> {
        if self.args.dry_run {
            return self.output.show(&self.dry_run(client, submission).await?);
        }
        self.args.report(client, &self.send(client, submission).await?, &self.output).await
    }

    /// Uploads the files and submits. A refused job is an error.
    pub(crate) async fn send(
        &self,
        client: &Client,
        submission: Submission,
    ) -> Result<Submitted, Failure> {
        let (submission, output) = (self.with_user(client, submission), &self.output);
        self.adapter_notes.print(output);
        if self.lacks_dtype && is_group(&submission) {
            note_empty_fleet(client, output).await;
        }
        let (submitted, remarks) =
            Remarks::collect(Box::pin(self.upload_and_submit(client, &submission))).await;
        remarks.warnings.iter().for_each(|it| self.checker.warn(it));
        let submitted = submitted.map_err(|failure| self.explained(failure))?;
        if !submitted.refused.is_empty() && !submitted.accepted.is_empty() {
            output.note(&format!("queued: {}", job_ranges(&submitted.ids())));
        }
        submitted.refusal(output.style_notes())?;
        Box::pin(warn_of_drained_fleet(client, output)).await;
        if let [(id, _)] = submitted.accepted[..] {
            warn_of_limits(client, id, self.has_script, output).await;
        }
        Ok(submitted)
    }

    /// Uploads the files of a sweep, and returns the request that gives its values to an earlier one,
    /// with the client that sends it.
    pub(crate) async fn as_added_values(
        &self,
        client: &Client,
        spec: SweepSpec,
    ) -> Result<(Client, SweepAdjustment), Failure> {
        let (client, draft) = (self.sender(client), Submission::Sweep(Box::new(spec)));
        let Submission::Sweep(spec) = self.uploads.send(&client, draft, &self.output).await? else {
            unreachable!("uploading keeps the kind of a submission")
        };
        Ok((client, SweepAdjustment::AddValues { spec }))
    }

    /// Returns the client for one upload and its submission.
    fn sender(&self, client: &Client) -> Client {
        let client = client.for_upload(&uuid::Uuid::new_v4().to_string());
        if self.leaves_check() { client } else { client.without_preflight() }
    }

    async fn upload_and_submit(
        &self,
        client: &Client,
        draft: &Submission,
    ) -> Result<Submitted, Failure> {
        let client = self.sender(client);
        let annotations = self.args.annotations(&self.inherited)?;
        let mut attempts_left = if self.uploads.is_empty() { 1 } else { UPLOADS_MAX };
        loop {
            attempts_left -= 1;
            let outcome = match self.uploads.send(&client, draft.clone(), &self.output).await {
                Ok(submission) => {
                    let submitting =
                        submit(&client, (submission, &self.further_stages), annotations.clone());
                    Box::pin(submitting).await.map_err(Failure::from)
                }
                Err(failure) => Err(failure),
            };
            if attempts_left == 0 || !outcome.as_ref().is_err_and(is_not_stored) {
                return outcome;
            }
        }
    }

    /// Returns where the fleet would place the jobs, or the error of [`Self::send`].
    pub(crate) async fn dry_run(
        &self,
        client: &Client,
        submission: Submission,
    ) -> Result<Plans, Failure> {
        let (mut submission, output) = (self.with_user(client, submission), &self.output);
        self.adapter_notes.print(output);
        let annotations = self.args.annotations(&self.inherited)?;
        let mut lacks_weights = self.unchecked == Unchecked::Weights;
        // A coordinator that has described an earlier job is there, and has files to check.
        if self.earlier.is_empty()
            && !matches!(submission, Submission::Resume { .. })
            && !answers(client).await
        {
            output.note(&format!(
                "no coordinator answers at {}, so the plan ignores the fleet's GPUs and queue",
                client.addresses().join(",")
            ));
            if lacks_weights {
                output.note(WEIGHTS_LEFT_OUT);
            }
            return Ok(Plans::default());
        }
        // The hashes decide which stages reuse a result, and so need no GPU.
        if matches!(submission, Submission::Pipeline(_)) {
            submission = Box::pin(self.uploads.hashed(submission, output)).await?;
        }
        let checks_there = self.leaves_check() && self.uploads.is_empty();
        let asked = if checks_there { client.clone() } else { client.without_preflight() };
        let verdict =
            Box::pin(dry_run(&asked, (&submission, &self.further_stages), annotations)).await;
        let mut verdict = verdict.map_err(|error| self.explained(error.into()))?;
        if self.leaves_check() && !checks_there && self.unchecked == Unchecked::All {
            let checked = Box::pin(copy::check(client, &submission, &self.uploads)).await;
            let found = checked.map_err(|failure| self.explained(failure))?;
            verdict.warnings.extend(found.warnings);
            lacks_weights = found.lacks_weights;
        }
        if lacks_weights && !checks_there {
            output.note(WEIGHTS_LEFT_OUT);
        }
        let (mut warnings, mut outcome) =
            (BTreeSet::from_iter(verdict.warnings), Submitted::default());
        for job in &verdict.jobs {
            if is_group(&submission) {
                warnings.extend(job.plan.limits.iter().filter_map(limit_warning));
            } else if job.prospect.is_refusal() {
                outcome.refused.push((job.name.clone(), job.plan.clone()));
            }
        }
        warnings.iter().for_each(|text| self.checker.warn(text));
        outcome.refusal(output.style_notes())?;
        if let Submission::Pipeline(spec) = &mut submission {
            spec.stages = stages_to_run(spec.working_stages(), &verdict.reused_stages);
        }
        let prediction = match Box::pin(MeasuredFleet::ask(client, self.named_user())).await {
            Ok(fleet) => fleet.prediction(&submission, &self.rows),
            Err(error) => {
                Prediction { durations: Durations::Unknown(error.message), gains: Vec::new() }
            }
        };
        Ok(Plans(verdict.jobs, prediction))
    }

    /// Returns whether the last of these `stages` of a pipeline fits no GPU, and has no earlier result
    /// to reuse either.
    pub(crate) async fn lacks_gpu_for_last(
        &self,
        client: &Client,
        stages: Vec<StageSpec>,
    ) -> Result<bool, Failure> {
        let spec = PipelineSpec { name: "stages".into(), user: String::new(), stages };
        let submission = self.with_user(client, Submission::Pipeline(Box::new(spec)));
        let submission = Box::pin(self.uploads.hashed(submission, &self.output)).await?;
        let verdict = Box::pin(dry_run(
            &client.without_preflight(),
            (&submission, &self.further_stages),
            Vec::new(),
        ))
        .await?;
        Ok(verdict.jobs.last().is_none_or(|job| job.prospect == Prospect::FitsNoGpu))
    }

    /// Returns whether the coordinator is to run the preflight.
    fn leaves_check(&self) -> bool {
        !self.args.skip_check && self.unchecked != Unchecked::Nothing
    }

    /// Returns the user who will own what is submitted.
    pub(crate) async fn owner(&self, client: &Client) -> Result<String, Failure> {
        Ok(named_or_own(client, self.named_user()).await?)
    }

    fn named_user(&self) -> Option<&str> {
        self.args.user.as_deref().filter(|named| !named.is_empty())
    }

    /// Sets the user for fair share. A coordinator with logins knows the caller.
    fn with_user(&self, client: &Client, mut submission: Submission) -> Submission {
        let set = |user: &mut String| match self.named_user() {
            Some(named) => named.clone_into(user),
            _ if user.is_empty() && !client.is_identified() => *user = own_user(),
            _ => {}
        };
        match &mut submission {
            Submission::Jobs(specs) => specs.iter_mut().for_each(|spec| set(&mut spec.user)),
            Submission::Resume { spec, .. } => spec.iter_mut().for_each(|spec| set(&mut spec.user)),
            Submission::ResumeSaved { spec, .. } => set(&mut spec.user),
            Submission::Sweep(spec) => set(&mut spec.user),
            Submission::Pipeline(spec) => set(&mut spec.user),
        }
        submission
    }

    /// Names the earlier jobs if a file was not found.
    fn explained(&self, failure: Failure) -> Failure {
        if self.earlier.is_empty() || !is_not_stored(&failure) {
            return failure;
        }
        if let Some(id) = self.removed_training {
            let message =
                format!("the Python files of job {id}, which trained the model, were removed");
            return Failure::new("not_found", message).hint(
                "name its tools with --tools or --environment-factory, or add --no-tools; name its \
                 scorers with --score",
            );
        }
        let of = if self.earlier.len() > 1 { "one of the jobs" } else { "job" };
        let jobs = job_ranges(&self.earlier);
        Failure::new("not_found", format!("the model or data of {of} {jobs} was removed"))
            .hint("`fleetune job clone JOB --print` prints a recipe for `fleetune submit`")
    }
}

/// Refuses a changed key that the checkpoints of `job` depend on.
pub(super) fn check_resumes(job: &JobView, spec: &JobSpec) -> Result<(), Failure> {
    let Some(recipe) = spec.recipe() else { return Ok(()) };
    recipe.keys().check_resumes(&recipe_of(job)?, Some(&job.model)).map_err(|why| {
        Failure::new("input", format!("checkpoint of job {} cannot be resumed: {why}", job.id))
    })
}

async fn answers(client: &Client) -> bool {
    let answer = timeout(ANSWER_WITHIN, client.agents()).await;
    answer.is_ok_and(|it| !it.is_err_and(|error| error.code == ErrorCode::Unavailable))
}

fn is_group(submission: &Submission) -> bool {
    matches!(submission, Submission::Sweep(_) | Submission::Pipeline(_))
}

fn is_not_stored(failure: &Failure) -> bool {
    matches!(failure, Failure::Error(report) if report.code == ErrorCode::NotFound.as_str())
}

/// Returns the recent jobs that continue `job`.
async fn resumptions(client: &Client, job: &JobView) -> Result<Vec<JobView>, Failure> {
    let mut later = BTreeSet::new();
    for (name, user) in [(Some(job.name.clone()), None), (None, Some(job.user.clone()))] {
        let filter =
            JobFilter { name, user, limit: Some(RESUMPTIONS_SEARCHED), ..JobFilter::default() };
        later.extend(
            client.jobs(filter).await?.jobs.iter().map(|it| it.id).filter(|id| *id > job.id),
        );
    }
    let later = client.readable_jobs(&Vec::from_iter(later)).await?;
    Ok(later.into_iter().filter(|other| other.resumed_from == Some(job.id)).collect())
}
