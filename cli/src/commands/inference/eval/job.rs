//! Evaluation as a job of the fleet.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use fleetune_proto::Client;
use fleetune_shared::recipe::settings::scorer::Scorer;
use fleetune_shared::trained_rows::TrainedRows;
use fleetune_shared::view::JobView;
use fleetune_shared::vision::Vision;
use fleetune_shared::{Artifact, Input, InputRole, JobSpec, Recipe, Submission};
use fleetune_train::tasks::TaskSet;
use fleetune_train::tasks::first_rows::limit_notice;
use fleetune_train::tasks::images::tasks_have_images;
use fleetune_train::tasks::of_base::leave_out_learned;
use fleetune_train::tasks::options::{own_scorers, set_scorers};

use super::later_training::later_prompts;
use super::request::{EvalRequest, EvalWeights};
use super::results::{Evaluated, Measured};
use super::scorers::{scoring_of, training_of};
use super::stored::{BASE, fetch, scratch_file};
use super::subject::Subject;
use super::{Eval, Plan, inherit_scorers, names_of};
use crate::Failure;
use crate::commands::submission::{Submitter, require_success};
use crate::context::Context;
use crate::fleet::{Selector, follow, repeat_warnings, scratch_folder};
use crate::output::{Output, sanitize_line};
use crate::recipe::{TextReading, pinned_scorers};

impl Eval {
    /// Submits the evaluation of a job's weights.
    pub(super) async fn run_on_result(
        &self,
        context: &Context,
        selector: Selector,
        plan: Plan,
    ) -> Result<(), Failure> {
        let weights = selector.weights(&context.client()?, self.weights).await?;
        weights.announce(&context.output);
        Box::pin(self.run_in_fleet(context, Subject::Stored(Box::new(weights)), plan)).await
    }

    /// Submits an evaluation, and shows its scores if the command waits.
    pub(super) async fn run_in_fleet(
        &self,
        context: &Context,
        subject: Subject,
        Plan { mut request, answers }: Plan,
    ) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let scratch = scratch_folder()?;
        let mut submitter = Submitter::new(&self.send, output);
        let job = self.evaluation(
            context,
            &subject,
            &mut request,
            &mut submitter,
            scratch.path(),
            output,
        );
        let (spec, tasks) = Box::pin(job).await?;
        let submission = Submission::Jobs(vec![spec]);
        if self.send.dry_run || !self.send.waits() {
            return submitter.finish(&client, submission).await;
        }
        let submitted = submitter.send(&client, submission).await?;
        let waiting = Box::pin(async {
            let (job, _) =
                follow(&client, submitted.ids()[0], self.send.follow_mode(), output).await?;
            require_success(&job)?;
            Box::pin(repeat_warnings(&client, job.id, output)).await;
            let mut training = request.training;
            training.main = job.main_score.clone().or(training.main);
            let stored = |name| download(&client, job.artifact.as_ref(), name, scratch.path());
            let lines = stored(Artifact::ANSWERS).await?.map_or_else(scratch_file, Ok)?;
            if let Some(mut file) = answers {
                file.copy(&lines)?;
                file.keep()?;
            }
            let (summary, mut evaluated) = (
                job.summary.clone().unwrap_or_default(),
                Evaluated::new(&tasks, &request.options, training.clone()),
            );
            let measured = |name: &str, values: BTreeMap<String, f64>, lines: File| {
                let values = values.into_iter().collect();
                Measured::new(
                    name,
                    summary.rows as usize,
                    values,
                    lines,
                    &request.directions,
                    training.main.as_ref(),
                )
            };
            evaluated.quantization.clone_from(&job.quantization);
            if let Some(record) = stored(TrainedRows::FILE).await? {
                evaluated.trained_rows = serde_json::from_reader(record)
                    .map_err(|error| Failure::io(TrainedRows::FILE.as_ref(), &error.into()))?;
            }
            let name = subject.reference();
            evaluated.results.push(measured(&name, summary.results, lines)?);
            if let Some(of_base) = stored(Artifact::BASE_RESULTS).await? {
                let values = serde_json::from_reader(of_base)
                    .map_err(|error| Failure::io(Artifact::BASE_RESULTS.as_ref(), &error.into()))?;
                let lines = stored(Artifact::BASE_ANSWERS).await?.map_or_else(scratch_file, Ok)?;
                evaluated.base = Some(measured(BASE, values, lines)?);
            }
            evaluated.show(evaluated.results[0].has_answers().then(|| job.id.to_string()), output)
        });
        self.send.timeout.limit(&client, waiting).await
    }

    /// Returns the job that evaluates some weights, and a preview of its rows. Its files are in
    /// `scratch` until it is submitted.
    pub(super) async fn evaluation(
        &self,
        context: &Context,
        subject: &Subject,
        request: &mut EvalRequest,
        submitter: &mut Submitter,
        scratch: &Path,
        output: &Output,
    ) -> Result<(JobSpec, TaskSet), Failure> {
        let (client, stored) = (context.client()?, subject.stored());
        let mut scorer_inputs = (!self.names_scorers()).then(Vec::new);
        if let Some(weights) = stored.filter(|_| !self.names_scorers()) {
            let id = weights.job.id;
            let (scoring, training) = Box::pin(scoring_of(&client, &weights.job, output)).await?;
            scorer_inputs = Some(training.inputs.clone());
            let title = format!("job {}", training.id);
            let others = inherit_scorers(request, (&title, scoring), Scorer::travels, output);
            // The job may be shared with the user, and its judge not.
            let usable = pinned_scorers(context, own_scorers(&request.options)).await?;
            set_scorers(&mut request.options, usable);
            if !others.is_empty() {
                output.note(&sanitize_line(&format!(
                    "an evaluation job cannot run `command` or `http` scorers, so it leaves out \
                     {}; `fleetune eval job:{id} --data FILE --recipe RECIPE` runs them on this \
                     machine",
                    names_of(&others)
                )));
            }
        }
        let own = Box::pin(subject.own_tools(&client)).await?;
        let inherited = own.as_ref().filter(|_| !request.names_tools());
        request.choose_job_tools(own.as_ref(), self.recipe.is_some())?;
        if let Some(own) = inherited {
            let text = format!("with the tools of {}; --no-tools leaves them out", own.of);
            output.note(&sanitize_line(&text));
        }
        let job = request.job_of(context, (subject, scorer_inputs), submitter, (scratch, output));
        let (spec, tasks) = Box::pin(job).await?;
        let result_of = stored.map(|it| it.job.id);
        if let Some(weights) = stored {
            let training = Box::pin(training_of(&client, &weights.job)).await?;
            if needs_removed_code(&spec, &training) {
                submitter.removed_training = Some(training.id);
            }
        }
        let (name, priority) = (subject.name_of_job(), stored.map_or(0, |it| it.job.priority));
        Ok((submitter.stored_work(JobSpec { name, priority, ..spec }, result_of), tasks))
    }
}

impl EvalRequest {
    /// Returns the job, without a name, that evaluates some weights with the chosen scorers and tools, and a
    /// preview of its rows. `scorer_inputs` are those of [`EvalWeights`].
    pub(super) async fn job_of(
        &mut self,
        context: &Context,
        (subject, scorer_inputs): (&Subject, Option<Vec<Input>>),
        submitter: &mut Submitter,
        (scratch, output): (&Path, &Output),
    ) -> Result<(JobSpec, TaskSet), Failure> {
        let client = context.client()?;
        let (trained, format) = subject.prompting(&client, scratch).await?;
        if self.has_plain_text(&trained)? {
            let of_training = if self.needs_text_of_training() {
                Box::pin(subject.text_reading(&client)).await?
            } else {
                TextReading::default()
            };
            self.read_text_like(of_training, &trained)?.iter().for_each(|it| output.notice(it));
        }
        let rows = self.fit_to_rows(&trained, |text| output.warn(&sanitize_line(text)))?;
        if let Subject::Named(_) = subject
            && let Some(folder) = Box::pin(later_prompts(context, &subject.reference())).await?
        {
            leave_out_learned(&folder, (&rows, &trained), &mut self.options)?;
        }
        let tasks = TaskSet::preview(&rows, &trained, &self.options)?;
        for notice in tasks.notices_for(&subject.reference()) {
            output.notice(&notice);
        }
        if let Some(notice) = limit_notice(&tasks)? {
            output.notice(&notice);
        }
        self.try_tools(&tasks, submitter)?;
        let mut weights = EvalWeights { scorer_inputs, ..subject.weights()? };
        weights.files.extend(format);
        let result_of = weights.measured.result_of;
        if let Some(id) = result_of.filter(|_| !weights.is_adapter && !self.keys.no_base) {
            output.note(&format!(
                "job {id} made a whole model, so its base is not measured; `fleetune eval \
                 job:{id} --data FILE --base NAME` measures both on this machine"
            ));
        }
        if tasks_have_images(&tasks) {
            let Vision { tower, processor } = Box::pin(subject.vision(&client)).await?;
            let keys = self.options.recipe.as_ref().map(Recipe::image_options);
            let processor = processor.with(&keys.unwrap_or_default());
            let processor = processor.map_err(|why| Failure::new("input", why))?;
            weights.measured.visions.push(Vision { tower, processor });
        }
        let spec = self.job((&rows, &tasks), weights, submitter, scratch)?;
        Ok((spec, tasks))
    }
}

/// Returns whether an evaluation takes Python files from a `training` whose files were removed.
fn needs_removed_code(evaluation: &JobSpec, training: &JobView) -> bool {
    let mut code = evaluation.inputs.iter().filter(|input| input.role == InputRole::Reward);
    training.files_removed_ms.is_some() && code.any(|input| training.inputs.contains(input))
}

/// Downloads and opens the file `name`, if the result has it.
async fn download(
    client: &Client,
    result: Option<&Artifact>,
    name: &str,
    scratch: &Path,
) -> Result<Option<File>, Failure> {
    let path = fetch(client, result.and_then(|it| it.file(name)), scratch).await?;
    path.map(|path| File::open(&path).map_err(|error| Failure::io(&path, &error))).transpose()
}
