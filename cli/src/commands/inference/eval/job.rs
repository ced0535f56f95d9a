//! Evaluation as a job of the fleet.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use fleetune_data::internal::{FileOptions, complete_prompting, vision_in};
use fleetune_data::{PROMPTING_FILE, saved_prompting};
use fleetune_estimate::internal::EvalTower;
use fleetune_proto::Client;
use fleetune_scheduler::state::Addition;
use fleetune_shared::internal::vision::{HasVision, ImageProcessor, Vision};
use fleetune_shared::internal::{
    HasScorers, Scorer, TRAINED_PROMPTS_FILE, encoder_names, prompting_of_recipe, python_files,
};
use fleetune_shared::recipe::Prompting;
use fleetune_shared::{
    Artifact, ArtifactKind, EvalSpec, Input, InputRole, InputSlot, JobSpec, Notice, Recipe,
    Submission, Work,
};
use fleetune_train::internal::{
    file_options_of, limit_notice, own_scorers, set_scorers, task_tokens, tasks_have_images,
    write_no_base_file, write_option_files,
};
use fleetune_train::tasks::{EvalOptions, TaskSet};
use serde_json::{Value, json};

use super::results::{Evaluated, Measured};
use super::scorers::scoring_of;
use super::stored::{BASE, fetch, scratch, scratch_file};
use super::{Eval, Plan, names_of};
use crate::Failure;
use crate::commands::submission::{Submitter, require_success};
use crate::context::Context;
use crate::fleet::{JobWeights, Selector, follow, repeat_warnings};
use crate::output::Output;
use crate::recipe::{InputFile, encoder_inputs, packed_rows, pinned_scorers, recipe_of};

impl Eval {
    /// Submits the evaluation of a job's weights.
    pub(super) async fn run_in_fleet(
        &self,
        context: &Context,
        selector: Selector,
        mut plan: Plan,
    ) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let weights = selector.weights(&client, self.weights).await?;
        weights.announce(output);
        let scratch = scratch()?;
        let mut submitter = Submitter::new(&self.send, output);
        let job =
            self.evaluation(context, &weights, &mut plan, &mut submitter, scratch.path(), output);
        let (spec, tasks) = Box::pin(job).await?;
        let submission = Submission::Jobs(vec![spec]);
        if self.send.dry_run || !self.send.waits() {
            return submitter.finish(&client, submission).await;
        }
        let submitted = submitter.send(&client, submission).await?;
        let (job, _) = follow(&client, submitted.ids()[0], self.send.follow_mode(), output).await?;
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
        let name = weights.reference();
        evaluated.results.push(measured(&name, summary.results, lines)?);
        if let Some(of_base) = stored(Artifact::BASE_RESULTS).await? {
            let values = serde_json::from_reader(of_base)
                .map_err(|error| Failure::io(Artifact::BASE_RESULTS.as_ref(), &error.into()))?;
            let lines = stored(Artifact::BASE_ANSWERS).await?.map_or_else(scratch_file, Ok)?;
            evaluated.base = Some(measured(BASE, values, lines)?);
        }
        evaluated.show(evaluated.results[0].has_answers().then(|| job.id.to_string()), output)
    }

    /// Returns the job that evaluates some weights, and a preview of its rows. Its files are in
    /// `scratch` until it is submitted.
    pub(super) async fn evaluation(
        &self,
        context: &Context,
        weights: &JobWeights,
        plan: &mut Plan,
        submitter: &mut Submitter,
        scratch: &Path,
        output: &Output,
    ) -> Result<(JobSpec, TaskSet), Failure> {
        let (client, id) = (context.client()?, weights.job.id);
        let mut of_training: Vec<Input> = Vec::new();
        if !self.names_scorers() {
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
        let (trained, format) = prompting_of(&client, weights, scratch).await?;
        let data = self.fit_to_rows(plan, &trained, output)?;
        let tasks = TaskSet::preview(&data, &trained, &plan.options)?;
        for note in tasks.notes() {
            output.notice(&Notice::from_line(note));
        }
        if let Some(notice) = limit_notice(&tasks)? {
            output.notice(&notice);
        }
        let mut files = Vec::from_iter(format.into_iter().chain(data_files(
            &data,
            file_options_of(&tasks),
            &plan.options,
            scratch,
        )?));
        match (weights.artifact.kind == ArtifactKind::Adapter, self.no_base) {
            (true, true) => {
                files.push(InputFile::new(InputRole::Adapter, write_no_base_file(scratch)?, None)?);
            }
            (false, false) => output.note(&format!(
                "job {id} made a whole model, so its base is not measured; \
                 `fleetune eval job:{id} --base NAME` measures both on this machine"
            )),
            _ => {}
        }

        let job = &weights.job;
        let mut inputs = weights.files().as_inputs(&job.inputs);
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
            vision = Some(stored_vision(&client, &inputs, &plan.options).await?);
        }
        let tokens = task_tokens(&tasks, &plan.options, vision.as_ref())?;
        let eval = EvalSpec {
            max_new_tokens: u32::try_from(plan.max_new_tokens).unwrap_or(u32::MAX),
            task_tokens: Some(tokens),
            result_of: Some(id),
            quantization: None,
        };
        let tower = vision.map(|it| EvalTower::new(&it, &eval, &job.model));
        let estimates = EvalTower::estimates(tower.as_slice(), &eval, &job.model);
        let work = Work::Eval(eval);
        inputs.extend(submitter.uploads.add(files));
        let spec =
            JobSpec::new(weights.name_of_work("evaluation"), work, inputs, job.model.clone());
        let spec = JobSpec { priority: job.priority, estimates, ..spec };
        Ok((submitter.stored_work(spec, id), tasks))
    }
}

/// Returns the tower of the stored model among `inputs`, with the settings for images that the
/// evaluation will use.
async fn stored_vision(
    client: &Client,
    inputs: &[Input],
    options: &EvalOptions,
) -> Result<Vision, Failure> {
    let model = scratch()?;
    let adapter = scratch()?;
    for Input { role, file } in inputs {
        let name = file.name.as_str();
        let folder = match role {
            InputRole::Model => model.path(),
            InputRole::Adapter => adapter.path(),
            InputRole::Data | InputRole::Reward => continue,
        };
        if name == "config.json" || ImageProcessor::FILES.contains(&name) {
            fetch(client, Some(file), folder).await?;
        }
    }
    let Vision { tower, processor } = vision_in(model.path(), Some(adapter.path()))?;
    let keys = options.recipe.as_ref().map(HasVision::image_options).unwrap_or_default();
    let processor = processor.with(&keys).map_err(|why| Failure::new("input", why))?;
    Ok(Vision { tower, processor })
}

/// Returns how the weights were asked in training. Those of versions up to 0.3 have not saved that,
/// so their recipe makes the file that they lack.
async fn prompting_of(
    client: &Client,
    JobWeights { job, artifact, .. }: &JobWeights,
    scratch: &Path,
) -> Result<(Prompting, Option<InputFile>), Failure> {
    let is_saved = fetch(client, artifact.file(PROMPTING_FILE), scratch).await?.is_some();
    if is_saved || job.recipe_json.is_empty() {
        complete_prompting(scratch, artifact.file(TRAINED_PROMPTS_FILE).is_some())?;
        return Ok((saved_prompting(scratch)?, None));
    }
    let prompting = prompting_of_recipe(&Recipe::try_from(recipe_of(job)?)?);
    let is_adapter = artifact.kind == ArtifactKind::Adapter;
    let role = if is_adapter { InputRole::Adapter } else { InputRole::Model };
    let file = || written(role, scratch.join(PROMPTING_FILE), &json!(prompting));
    let file = (prompting != Prompting::default()).then(file).transpose()?;
    Ok((prompting, file))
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

fn written(role: InputRole, path: PathBuf, content: &Value) -> Result<InputFile, Failure> {
    fs::write(&path, content.to_string()).map_err(|error| Failure::io(&path, &error))?;
    InputFile::new(role, path, None)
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
    use super::*;

    #[test]
    fn new_options_come_with_the_file_that_keeps_older_agents_away() {
        let folder = tempfile::tempdir().unwrap();
        let rows = folder.path().join("rows.csv");
        fs::write(&rows, "text\na").unwrap();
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
