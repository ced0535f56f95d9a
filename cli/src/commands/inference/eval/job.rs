//! Evaluation as a job of the fleet.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use fleetune_data::internal::FileOptions;
use fleetune_estimate::internal::EvalTower;
use fleetune_proto::Client;
use fleetune_scheduler::state::Addition;
use fleetune_shared::internal::vision::{HasVision, Vision};
use fleetune_shared::internal::{HasScorers, Scorer, encoder_names, python_files};
use fleetune_shared::{
    Artifact, EvalSpec, Input, InputRole, InputSlot, JobSpec, Notice, Submission, Work,
};
use fleetune_train::internal::{
    file_options_of, limit_notice, own_scorers, set_scorers, task_tokens, tasks_have_images,
    write_layer_offloading_file, write_no_base_file, write_option_files,
};
use fleetune_train::tasks::{EvalOptions, TaskSet};
use serde_json::json;

use super::results::{Evaluated, Measured};
use super::scorers::scoring_of;
use super::stored::{BASE, fetch, scratch, scratch_file};
use super::subject::Subject;
use super::{Eval, Plan, names_of};
use crate::Failure;
use crate::commands::submission::{Submitter, require_success};
use crate::context::Context;
use crate::fleet::{Selector, follow, repeat_warnings};
use crate::output::Output;
use crate::recipe::{InputFile, encoder_inputs, packed_rows, pinned_scorers};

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
        mut plan: Plan,
    ) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let scratch = scratch()?;
        let mut submitter = Submitter::new(&self.send, output);
        let job =
            self.evaluation(context, &subject, &mut plan, &mut submitter, scratch.path(), output);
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
            let mut training = plan.training;
            training.main = job.extras.main_score.clone().or(training.main);
            let stored = |name| download(&client, job.artifact.as_ref(), name, scratch.path());
            let lines = stored(Artifact::ANSWERS).await?.map_or_else(scratch_file, Ok)?;
            if let Some(mut file) = plan.answers {
                file.copy(&lines)?;
                file.keep()?;
            }
            let (summary, mut evaluated) = (
                job.summary.clone().unwrap_or_default(),
                Evaluated::new(&tasks, &plan.options, training.clone()),
            );
            let measured = |name: &str, values: BTreeMap<String, f64>, lines: File| {
                let values = values.into_iter().collect();
                Measured::new(
                    name,
                    summary.rows as usize,
                    values,
                    lines,
                    &plan.directions,
                    training.main.as_ref(),
                )
            };
            evaluated.quantization.clone_from(&job.extras.quantization);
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
        plan: &mut Plan,
        submitter: &mut Submitter,
        scratch: &Path,
        output: &Output,
    ) -> Result<(JobSpec, TaskSet), Failure> {
        let (client, stored) = (context.client()?, subject.stored());
        let mut of_training: Vec<Input> = Vec::new();
        if let Some(weights) = stored.filter(|_| !self.names_scorers()) {
            let id = weights.job.id;
            let (scoring, training) = Box::pin(scoring_of(&client, &weights.job, output)).await?;
            of_training.clone_from(&training.inputs);
            let title = format!("job {}", training.id);
            let source = (title.as_str(), scoring);
            let others = self.inherit_scorers(plan, source, Scorer::travels, output);
            // The job may be shared with the user, and its judge not.
            let usable = pinned_scorers(context, own_scorers(&plan.options)).await?;
            set_scorers(&mut plan.options, usable);
            if !others.is_empty() {
                output.note(&crate::output::sanitize_line(&format!(
                    "an evaluation job runs no `command` and asks no `http`, so it leaves out {}; \
                     `fleetune eval job:{id} --recipe FILE` uses them on this machine",
                    names_of(&others)
                )));
            }
        }
        let (trained, format) = subject.prompting(&client, scratch).await?;
        let data = self.fit_to_rows(plan, &trained, output)?;
        let tasks = TaskSet::preview(&data, &trained, &plan.options)?;
        for note in tasks.notes() {
            output.notice(&Notice::from_line(note));
        }
        if let Some(notice) = limit_notice(&tasks)? {
            output.notice(&notice);
        }
        let (mut inputs, mut files) = subject.inputs()?;
        files.extend(format);
        if Box::pin(subject.may_stream(&client)).await? {
            files.push(layer_offloading_file(scratch)?);
        }
        files.extend(data_files(&data, file_options_of(&tasks), &plan.options, scratch)?);
        match (subject.is_adapter(), self.no_base, stored.map(|it| it.job.id)) {
            (true, true, _) => {
                files.push(InputFile::new(InputRole::Adapter, write_no_base_file(scratch)?, None)?);
            }
            (false, false, Some(id)) => output.note(&format!(
                "job {id} made a whole model, so its base is not measured; \
                 `fleetune eval job:{id} --base NAME` measures both on this machine"
            )),
            _ => {}
        }
        if self.names_scorers() {
            files.extend(submitter.python_inputs(&plan.options)?);
            files.extend(encoder_inputs(&plan.options)?);
        } else {
            let scorers = plan.options.eval_scorers();
            let python = python_files(scorers).into_iter().map(str::to_owned);
            let encoders = encoder_names(scorers).into_iter().map(str::to_owned);
            for slot in
                python.map(InputSlot::RewardFile).chain(encoders.map(InputSlot::RewardModel))
            {
                inputs.extend(of_training.iter().filter(|it| it.fills(&slot)).cloned());
            }
        }
        let mut vision = None;
        if tasks_have_images(&tasks) {
            let Vision { tower, processor } = Box::pin(subject.vision(&client)).await?;
            let keys = plan.options.recipe.as_ref().map(HasVision::image_options);
            let processor = processor.with(&keys.unwrap_or_default());
            let processor = processor.map_err(|why| Failure::new("input", why))?;
            vision = Some(Vision { tower, processor });
        }
        let tokens = task_tokens(&tasks, &plan.options, vision.as_ref())?;
        let eval = EvalSpec {
            max_new_tokens: u32::try_from(plan.max_new_tokens).unwrap_or(u32::MAX),
            task_tokens: Some(tokens),
            result_of: stored.map(|it| it.job.id),
            quantization: subject.quantization(),
        };
        let model = subject.spec();
        let tower = vision.map(|it| EvalTower::new(&it, &eval, model));
        let estimates = EvalTower::estimates(tower.as_slice(), &eval, model);
        inputs.extend(submitter.uploads.add(files));
        let spec = JobSpec::new(subject.name_of_job(), Work::Eval(eval), inputs, model.clone());
        let spec = JobSpec { priority: stored.map_or(0, |it| it.job.priority), estimates, ..spec };
        Ok((submitter.stored_work(spec, eval.result_of), tasks))
    }
}

/// Returns the scorers and the options, if there are any, and the rows with their packs of images.
pub(crate) fn data_files(
    data: &Path,
    of_file: &FileOptions,
    options: &EvalOptions,
    scratch: &Path,
) -> Result<Vec<InputFile>, Failure> {
    let mut files = Vec::new();
    let rows = packed_rows(data, of_file)?;
    let has_packs = rows.len() > 1;
    let of_recipe = Addition::in_entry(&json!({"recipe": options.recipe}).to_string());
    let needs_level_3 = has_packs || Addition::level_of(of_recipe) >= 3;
    for (path, name) in write_option_files(options, needs_level_3, scratch)? {
        files.push(InputFile::new(InputRole::Data, path, Some(name.into()))?);
    }
    for path in rows {
        files.push(InputFile::new(InputRole::Data, path, None)?);
    }
    Ok(files)
}

/// Returns the input that lets an evaluation job stream blocks.
pub(crate) fn layer_offloading_file(scratch: &Path) -> Result<InputFile, Failure> {
    InputFile::new(InputRole::Data, write_layer_offloading_file(scratch)?, None)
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

#[cfg(test)]
mod tests {
    use fleetune_shared::Recipe;

    use super::*;

    #[test]
    fn new_options_come_with_the_file_that_keeps_older_agents_away() {
        let folder = tempfile::tempdir().unwrap();
        let rows = folder.path().join("rows.csv");
        std::fs::write(&rows, "text\na").unwrap();
        let count = |change: &dyn Fn(&mut EvalOptions)| {
            let mut options = EvalOptions::default();
            change(&mut options);
            data_files(&rows, &FileOptions::default(), &options, folder.path()).unwrap().len()
        };
        let recipe = |key: &str| {
            Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{key}")).ok()
        };
        assert_eq!(count(&|it| it.limit = Some(1)), 2);
        assert_eq!(count(&|it| it.recipe = recipe("system_prompt: Hi.")), 2);
        assert_eq!(count(&|it| it.recipe = recipe("shorten_prompts_to: 99")), 3);
        assert_eq!(count(&|it| it.quoting = Some(false)), 3);
        assert_eq!(count(&|it| it.sample = std::num::NonZeroUsize::new(1)), 3);
    }
}
