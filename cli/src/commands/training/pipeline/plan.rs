//! Conversion of a pipeline file to its specification. Each stage is checked against the outlines of
//! the results that it uses.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::{Path, PathBuf};

use fleetune_data::ModelFormat;
use fleetune_data::internal::{FileOptions, vision_in, vision_of};
use fleetune_estimate::internal::EvalTower;
use fleetune_scheduler::sweep::Values;
use fleetune_shared::internal::vision::Vision;
use fleetune_shared::internal::{
    HasKind, RecipeKeys, Scorer, ScorerList, judge_names, recipe_of_stage, weights_among,
};
use fleetune_shared::recipe::{Online, OverLength};
use fleetune_shared::{
    ArtifactKind, Device, EvalOrder, EvalSpec, FileName, InputRole, JobRef, JobSpec, MergeOnto,
    MergeOrder, MergeSpec, Notice, PipelineSpec, StageNeed, StageSpec, StageWork, Work,
};
use fleetune_train::internal::{
    file_options_of, set_image_folder, set_scorers, task_tokens, tasks_have_images,
};
use fleetune_train::preflight::Checked;
use fleetune_train::tasks::{EvalOptions, TaskSet};

use super::base::Base;
use super::file::{PipelineFile, RecipeSource, StageFile, refused, sorted};
use super::references::{references, stage_of_judge, stage_of_rows};
use super::stage::{PlannedStage, StageResult};
use crate::Failure;
use crate::commands::inference::eval::{
    MAX_NEW_TOKENS, Scoring, data_files, drop_unfit_scorers, names_of,
};
use crate::commands::submission::{Submitter, TrainingArgs, needed_storage};
use crate::commands::training::sweep;
use crate::context::Context;
use crate::hub::ModelFiles;
use crate::output::Output;
use crate::recipe::{
    Changes, DataSets, InputFile, ON_SAME_BASE, RecipeOnDisk, ResolvedRecipe, encoder_inputs,
    fetch_encoders, judges_of, pin_judges,
};

/// Maximum number of a sweep's trials whose results later stages are checked against.
const OUTLINES_MAX: usize = 16;

/// Reads and checks the stages of a pipeline. `scratch` must exist until its files are uploaded.
pub(super) async fn plan(
    context: &Context,
    file: &PipelineFile,
    args: &TrainingArgs,
    submitter: &mut Submitter,
    scratch: &Path,
) -> Result<PipelineSpec, Failure> {
    let mut read = Vec::new();
    for (name, stage) in &file.stages {
        let mut recipe = match stage.recipe_source() {
            Some(source) => Some(read_recipe(&file.folder, source, name, stage, &context.output)?),
            None => None,
        };
        let mut stage = stage.clone();
        let mut judges = Vec::from_iter(judge_names(stage.scorers.iter_mut().flatten()));
        judges.extend(recipe.iter_mut().flat_map(|disk| judges_of(&mut disk.file)));
        if let Some(judge) = judges.iter().find(|judge| stage_of_judge(judge).is_some()) {
            let why = format!(
                "the judge `{judge}` names a stage, but a judge must exist when the pipeline \
                 starts; train it first, and name the number of its job"
            );
            return Err(of_stage(name, refused(why)));
        }
        Box::pin(pin_judges(context, judges)).await.map_err(|it| of_stage(name, it))?;
        read.push((name.clone(), (stage, recipe)));
    }
    let recipes = Vec::from_iter(read.iter().filter_map(|(_, (_, recipe))| recipe.as_ref()));
    args.send.require_fleet(context, &recipes).await?;
    let needs = |(stage, recipe): &(StageFile, Option<RecipeOnDisk>)| {
        let used = recipe.iter().flat_map(|recipe| references(&recipe.file)).map(|(name, _)| name);
        let named = [&stage.merge, &stage.of].into_iter().flatten().cloned();
        named.chain(used).chain(stage.needs()).collect::<Vec<_>>()
    };
    let mut data = DataSets::new(&file.folder, context.output);
    let mut planned: Vec<PlannedStage> = Vec::new();
    for (name, (stage, recipe)) in sorted(read, needs)? {
        let mut planner = Planner {
            name: &name,
            earlier: &planned,
            stage: &stage,
            folder: &file.folder,
            submitter,
            scratch,
            output: context.output,
            needs: Vec::new(),
        };
        let work = async {
            stage.needs().iter().try_for_each(|name| planner.need(name, None).map(drop))?;
            let rows = stage.eval.as_deref().map(Path::to_string_lossy);
            if let Some(rows) = rows.filter(|it| stage_of_rows(it).is_none()) {
                Box::pin(data.fetch(context, &rows)).await?;
            }
            let Some(mut disk) = recipe else { return planner.merge_or_evaluation(&data) };
            args.apply(&mut disk.file);
            let (work, result) = Box::pin(planner.training(context, disk)).await?;
            planner.warn_of_other_base(&result.base)?;
            Ok((work, result))
        };
        let work = Box::pin(work).await;
        let (mut work, result) = work.map_err(|it| planner.located(it))?;
        let title = format!("{}-{name}", file.name);
        match &mut work {
            StageWork::Job { spec } => {
                spec.name = title.chars().take(100).collect();
                spec.priority = args.send.priority.unwrap_or(spec.priority);
            }
            StageWork::Sweep { spec } => spec.name = title,
        }
        let spec = StageSpec { needs: planner.needs, name, work };
        for folder in &result.outlines {
            submitter.checker.add_outline(folder, spec.result_name());
        }
        planned.push(PlannedStage { spec, result });
    }
    let stages = planned.into_iter().map(|stage| stage.spec).collect();
    Ok(PipelineSpec { name: file.name.clone(), user: String::new(), stages })
}

/// Names the stage in an error.
fn of_stage(name: &str, failure: Failure) -> Failure {
    failure.reworded(|message| format!("stage `{name}`: {message}"))
}

fn read_recipe(
    folder: &Path,
    source: &RecipeSource,
    name: &str,
    stage: &StageFile,
    output: &Output,
) -> Result<RecipeOnDisk, Failure> {
    let mut disk = match source {
        RecipeSource::File(path) => RecipeOnDisk::read(&folder.join(path))?,
        RecipeSource::Keys(keys) => {
            let file = RecipeKeys::read(&serde_json::json!(keys).to_string());
            RecipeOnDisk::in_folder(
                folder.to_owned(),
                file.map_err(|it| of_stage(name, it.into()))?,
            )
        }
    };
    let set = Changes::of_keys(&format!("`set` of stage `{name}`"), &stage.set)?;
    disk.file = set.apply(&disk.file)?.announced(output);
    disk.change(&stage.changes, output)?;
    if stage.sweep.is_some() {
        sweep::fix_changed_keys(&mut disk.file, &stage.changes, output);
    }
    Ok(disk)
}

/// Planner of one stage.
struct Planner<'a, 'b> {
    name: &'a str,
    earlier: &'a [PlannedStage],
    stage: &'a StageFile,
    /// Folder of the pipeline's file.
    folder: &'a Path,
    submitter: &'b mut Submitter,
    scratch: &'a Path,
    output: Output,
    needs: Vec<StageNeed>,
}

impl<'a> Planner<'a, '_> {
    fn find(&self, name: &str) -> Result<(u32, &'a PlannedStage), Failure> {
        let found = (0..).zip(self.earlier).find(|(_, stage)| stage.spec.name == name);
        found.ok_or_else(|| refused(format!("no stage is named `{name}`")))
    }

    /// Records that the stage needs an earlier one, and with `role` its result.
    fn need(&mut self, name: &str, role: Option<InputRole>) -> Result<&'a PlannedStage, Failure> {
        let (stage, parent) = self.find(name)?;
        if role.is_some() {
            parent.require_known_result()?;
        }
        self.needs.push(StageNeed { stage, role });
        Ok(parent)
    }

    fn provider(&self, role: InputRole) -> Option<u32> {
        self.needs.iter().find(|need| need.role == Some(role)).map(|need| need.stage)
    }

    async fn training(
        &mut self,
        context: &Context,
        mut disk: RecipeOnDisk,
    ) -> Result<(StageWork, StageResult), Failure> {
        if let Some(name) = disk.file.init_adapter.as_deref().and_then(JobRef::stage) {
            let base = &self.find(name)?.1.result.base;
            disk.inherit_stage_base(&base.name, &base.model);
        }
        let mut parents = Vec::new();
        for (name, role) in references(&disk.file) {
            let parent = self.need(&name, Some(role))?;
            parent.require_role(role, &disk.file)?;
            disk.provided.insert(parent.spec.result_name(), parent.result.folder());
            if role == InputRole::Adapter
                && let Some(trained) = recipe_of_stage(&parent.spec)
            {
                disk.continue_stage(trained, &self.output);
            }
            parents.push(parent);
        }
        if self.provider(InputRole::Model).is_some() {
            embed_template(&mut disk)?;
        }
        Box::pin(disk.fit_rewards_to_fleet(context)).await;
        disk.fetch(context, ModelFiles::ListedWeights).await?;
        if self.stage.sweep.is_some() {
            sweep::prepare_recipe(&mut disk.file, &context.output)
                .map_err(|it| refused(it.to_string()))?;
        }
        if let Some(storage) =
            Box::pin(needed_storage(context, &disk, self.stage.sweep.is_some())).await?
        {
            // A GPU that has left since may have trained the stage as it is written.
            let (work, result) = self.checked(&mut disk, &parents)?;
            let (name, needs) = (self.name.into(), self.needs.clone());
            let mut stages = Vec::from_iter(self.earlier.iter().map(|it| it.spec.clone()));
            stages.push(StageSpec { name, needs, work: work.clone() });
            if !Box::pin(self.submitter.lacks_gpu_for_last(&context.client()?, stages)).await? {
                self.warn(&format!(
                    "it reuses a result whose base now fits no GPU, so work that needs this base \
                     may wait; `--set {}:load_in_4bit=true` trains it anew",
                    self.name
                ));
                return Ok((work, result));
            }
            storage.apply(&mut disk, &self.output);
        }
        self.checked(&mut disk, &parents)
    }

    /// Returns the work of a fetched recipe, which is checked against each result that its `parents` may
    /// have.
    fn checked(
        &mut self,
        disk: &mut RecipeOnDisk,
        parents: &[&PlannedStage],
    ) -> Result<(StageWork, StageResult), Failure> {
        let count = parents.iter().map(|it| it.result.outlines.len()).fold(1, usize::max);
        let attempts = Vec::from_iter((0..count).map(|number| {
            let outline = |it: &&PlannedStage| {
                Some((it.spec.result_name(), it.result.outlines.get(number)?.clone()))
            };
            disk.provided.extend(parents.iter().filter_map(outline));
            self.attempt(disk, parents)
        }));
        let mut fitting = self.fitting(attempts)?.into_iter();
        let (work, mut result) = fitting.next().expect("there is at least one attempt");
        result.outlines.extend(fitting.flat_map(|(_, other)| other.outlines));
        result.outlines.truncate(OUTLINES_MAX);
        Ok((work, result))
    }

    /// Warns if the stage continues the adapter of one that does not train on `base`.
    fn warn_of_other_base(&self, base: &Base) -> Result<(), Failure> {
        if let Some(parent) = self.provider(InputRole::Adapter).map(|at| &self.earlier[at as usize])
            && parent.result.base.differs_from(base)?
        {
            self.warn(&format!(
                "`init_adapter: {}` is trained on another base; on its own merged model it counts \
                 twice, so remove `init_adapter` or name its base",
                parent.spec.result_name()
            ));
        }
        Ok(())
    }

    /// Warns if generated rows may be too long for a run, which would fail only after them.
    fn warn_of_long_rows(&self, run: &ResolvedRecipe, parents: &[&PlannedStage]) {
        let (data, tokens) =
            (&run.recipe.data, parents.iter().filter_map(|it| it.result.row_tokens).max());
        if let Some(tokens) =
            tokens.filter(|it| *it > data.max_length && data.over_length == OverLength::Error)
        {
            self.warn(&format!(
                "a generated row can have about {tokens} tokens, and `max_length` is {}; raise it, \
                 or set `over_length: drop`",
                data.max_length
            ));
        }
    }

    /// Names the stage in an error, and earlier stages in place of the folders of their outlines.
    fn located(&self, failure: Failure) -> Failure {
        of_stage(self.name, self.submitter.checker.error_with_names(failure))
    }

    fn warn(&self, text: &str) {
        let text = self.submitter.checker.with_names(text);
        self.output.notice(&Notice::warning(format!("stage `{}`: {text}", self.name)));
    }

    /// Takes a check for each trial that may win an earlier sweep, and returns those that passed.
    /// Warns if some failed, and returns the first error if all did.
    fn fitting<T>(&self, checks: Vec<Result<T, Failure>>) -> Result<Vec<T>, Failure> {
        let (passed, failed): (Vec<_>, Vec<_>) = checks.into_iter().partition(Result::is_ok);
        if let Some(misfit) = failed.into_iter().find_map(Result::err) {
            if passed.is_empty() {
                return Err(misfit);
            }
            if let Failure::Error(why) = self.located(misfit) {
                let text = "the pipeline fails if certain trials win their sweep";
                self.output.notice(&Notice::warning(format!("{text}: {}", why.message)));
            }
        }
        passed.into_iter().collect()
    }

    /// Checks the runs of a recipe against the outlines that `disk` has of its `parents`.
    fn attempt(
        &mut self,
        disk: &RecipeOnDisk,
        parents: &[&PlannedStage],
    ) -> Result<(StageWork, StageResult), Failure> {
        let (model, scratch) = (self.provider(InputRole::Model), self.scratch);
        let (mut first, mut outlines, mut row_tokens) = (None, Vec::new(), None);
        let (mut seen, mut compared) = (HashSet::new(), HashSet::new());
        let mut visit = |values: &Values,
                         run: ResolvedRecipe,
                         verdict: Result<Option<Checked>, Failure>| {
            require_one_base(parents, &run, model, &mut compared)?;
            let known = seen.len();
            seen.extend(values.iter().map(|(key, value)| format!("{key}={value}")));
            let is_new = (first.is_none() || seen.len() > known) && outlines.len() < OUTLINES_MAX;
            if let Some(checked) = verdict?.filter(|_| is_new) {
                let folder = new_folder(scratch)?;
                checked.write_outline(&folder)?;
                outlines.push(folder);
                row_tokens = row_tokens.max(checked.generated_tokens_max());
            }
            first.get_or_insert(run);
            Ok(())
        };
        let work = if self.stage.sweep.is_some() {
            StageWork::Sweep { spec: Box::new(sweep::specify(self.submitter, disk, visit)?) }
        } else {
            let run = ResolvedRecipe::new(disk, disk.recipe()?)?;
            visit(&Values::new(), run.clone(), self.submitter.check(&run))?;
            StageWork::Job { spec: Box::new(run.job(&mut self.submitter.uploads)?) }
        };
        let run = &first.ok_or_else(|| refused("it has no trial".into()))?;
        let [of_adapter, of_model] = [InputRole::Adapter, InputRole::Model].map(|role| {
            let parent = self.provider(role).map(|stage| &self.earlier[stage as usize]);
            parent.map(|it| it.result.prompting.clone()).unwrap_or_default()
        });
        let prompting = run.prompting(of_adapter.over(&of_model))?;
        self.warn_of_long_rows(run, parents);
        if run.recipe.kind().makes_rows() && outlines.is_empty() {
            // Without checks, a later stage only needs to find a file.
            let folder = new_folder(scratch)?;
            std::fs::write(folder.join(FileName::of_rows(0).as_str()), "{}\n")
                .map_err(|error| Failure::io(&folder, &error))?;
            outlines.push(folder);
        }
        let kind = ArtifactKind::made_by(&run.recipe);
        let scoring = Scoring::of(&run.recipe, &disk.folder);
        Ok((
            work,
            StageResult {
                base: Base::of(run, model),
                kind,
                prompting,
                outlines,
                row_tokens,
                scoring,
            },
        ))
    }

    fn merge_or_evaluation(
        &mut self,
        data: &DataSets,
    ) -> Result<(StageWork, StageResult), Failure> {
        let stage = self.stage;
        let name = stage.merge.as_deref().or(stage.of.as_deref()).unwrap_or_default();
        let parent = self.find(name)?.1;
        if parent.makes_rows() {
            return Err(refused(format!("`{name}` generates rows, and has no weights")));
        }
        if stage.eval.as_ref().is_some_and(|rows| stage_of_rows(&rows.to_string_lossy()).is_some())
        {
            return Err(refused(
                "`eval` takes no rows of a stage; make them the `eval_dataset` of the stage that \
                 trains, with `predict_with_generate: true`"
                    .into(),
            ));
        }
        let parent = &parent.result;
        let base = parent.base.clone();
        match parent.kind {
            ArtifactKind::Adapter => {
                self.need(name, Some(InputRole::Adapter))?;
                self.needs.extend(
                    base.stage.map(|stage| StageNeed { stage, role: Some(InputRole::Model) }),
                );
            }
            ArtifactKind::Model if stage.eval.is_some() => {
                _ = self.need(name, Some(InputRole::Model))?;
            }
            _ => return Err(refused(format!("`{name}` makes no adapter to merge"))),
        }
        let mut files = match self.provider(InputRole::Model) {
            Some(_) => Vec::new(),
            None => InputFile::of_model(&base.model)?,
        };
        let mut estimates = BTreeMap::new();
        let (work, kind, outlines) = match &stage.eval {
            Some(rows) => {
                let options = FileOptions {
                    encoding: stage.encoding.clone(),
                    quoting: stage.quoting,
                    image_folder: stage.image_folder.clone(),
                    ..FileOptions::default()
                }
                .for_layout(&parent.prompting.layout);
                let rows = data.held_out(rows, &options)?;
                let (eval, towers) = self.evaluation(parent, &rows, &mut files)?;
                estimates = EvalTower::estimates(&towers, &eval, &base.spec);
                (Work::Eval(eval), ArtifactKind::Report, Vec::new())
            }
            None => (
                Work::Merge(MergeSpec { adapter_of: None }),
                ArtifactKind::Model,
                self.merged(parent)?,
            ),
        };
        let inputs = self.submitter.uploads.add(files);
        let spec = JobSpec::new(String::new(), work, inputs, base.spec.clone());
        let spec = Box::new(JobSpec { estimates, ..spec });
        let prompting = parent.prompting.clone();
        let scoring = parent.scoring.clone();
        Ok((
            StageWork::Job { spec },
            StageResult { base, kind, prompting, outlines, row_tokens: None, scoring },
        ))
    }

    /// Checks the merge of an adapter, and returns the outlines of the merged model.
    fn merged(&mut self, of: &StageResult) -> Result<Vec<PathBuf>, Failure> {
        let Some(preflight) = self.submitter.preflight() else { return Ok(Vec::new()) };
        let merged = |adapter: &PathBuf| {
            let out = new_folder(self.scratch)?;
            let (model, adapter) = (of.base.model.path.clone(), adapter.clone());
            let order =
                MergeOrder { model, adapter, out, onto: MergeOnto::AsStored, other_base: false };
            preflight.merge(&order)?;
            preflight.write_merge_outline(&order, &order.out)?;
            Ok(order.out)
        };
        let checks = of.outlines.iter().map(merged).collect();
        self.fitting(checks)
    }

    /// Returns the nearest stage that sets a scoring, among those that the weights come from.
    fn scored_ancestor(&self) -> Option<&'a PlannedStage> {
        let earlier = self.earlier;
        let parent = |needs: &[StageNeed]| -> Option<&'a PlannedStage> {
            let need = weights_among(needs, |need, role| need.role == Some(role))?;
            earlier.get(need.stage as usize)
        };
        std::iter::successors(parent(&self.needs), |stage| parent(&stage.spec.needs))
            .find(|stage| stage.result.scoring.is_set())
    }

    /// Returns the stage's scorers, or else those of the training that sets its scoring, as far as an
    /// evaluation job can take them.
    fn scoring(&self, trained: &Scoring) -> Result<Scoring, Failure> {
        let mut scoring = trained.clone();
        if let Some(entries) = &self.stage.scorers {
            scoring.scorers = ScorerList::read(entries.clone())?;
            scoring.folder = self.folder.into();
        } else if !trained.is_set()
            && let Some(scored) = self.scored_ancestor()
        {
            scoring = scored.result.scoring.clone().for_later_stage()?;
            if let Some(warning) = scoring.left_out_warning("`scorers` in this stage") {
                self.warn(&warning);
            }
        }
        let others = scoring.scorers.retain(Scorer::travels);
        if !others.is_empty() {
            let why = format!(
                "an evaluation job takes only built-in, encoder, `python` and `judge` scorers, \
                 and not {}",
                names_of(&others)
            );
            if self.stage.scorers.is_some() {
                return Err(refused(why));
            }
            self.warn(&why);
        }
        if scoring.scorers.scorers().is_empty() {
            scoring.max_new_tokens = None;
        }
        Ok(scoring)
    }

    /// Checks the evaluation of a result on `rows`, and adds its data to `files`. Rows with images
    /// also give the towers that the result may have.
    fn evaluation(
        &mut self,
        of: &StageResult,
        rows: &Path,
        files: &mut Vec<InputFile>,
    ) -> Result<(EvalSpec, Vec<EvalTower>), Failure> {
        let mut options = EvalOptions::default();
        options.encoding.clone_from(&self.stage.encoding);
        options.quoting = self.stage.quoting;
        set_image_folder(&mut options, self.stage.image_folder.as_deref());
        let Scoring { scorers, folder, mut max_new_tokens, training, .. } =
            self.scoring(&of.scoring)?;
        set_scorers(&mut options, scorers);
        options.reward_folder = folder;
        if training.is_earlier
            && let Some(warning) = drop_unfit_scorers(&mut options, rows, &of.prompting)
        {
            self.warn(&warning);
            max_new_tokens = None;
        }
        let tasks = TaskSet::preview(rows, &of.prompting, &options)?;
        let has_images = tasks_have_images(&tasks);
        let mut visions = if has_images { visions_of(of)? } else { Vec::new() };
        let task_tokens = Some(longest_task(&tasks, &options, &visions)?);
        if has_images && visions.is_empty() {
            // Checks are skipped, so the job itself reports a model that takes no images.
            visions.extend(vision_in(&of.base.model.path, None).ok());
        }
        let default = max_new_tokens.unwrap_or(MAX_NEW_TOKENS) as u32;
        let max_new_tokens = self.stage.max_new_tokens.unwrap_or(default);
        let out = new_folder(self.scratch)?;
        files.extend(data_files(rows, file_options_of(&tasks), &options, &out)?);
        files.extend(self.submitter.python_inputs(&options)?);
        fetch_encoders(&mut options, &self.output)?;
        files.extend(encoder_inputs(&options)?);
        let is_adapter = of.kind == ArtifactKind::Adapter;
        let checks = Vec::from_iter(of.outlines.iter().map(|outline| {
            let order = EvalOrder {
                model: if is_adapter { &of.base.model.path } else { outline }.clone(),
                adapter: is_adapter.then(|| outline.clone()),
                data: rows.to_owned(),
                max_new_tokens: max_new_tokens as usize,
                out: out.clone(),
                device: Device::Cpu,
                quantization: None,
                memory_bytes_limit: None,
            };
            let preflight = self.submitter.preflight();
            Ok(preflight.map(|it| it.check_evaluation(&order, &options)).transpose()?)
        }));
        let notes: BTreeSet<_> = self.fitting(checks)?.into_iter().flatten().flatten().collect();
        notes.iter().filter_map(Notice::as_warning).for_each(|it| self.warn(it));
        let eval = EvalSpec { max_new_tokens, task_tokens, ..EvalSpec::default() };
        Ok((eval, visions.iter().map(|it| EvalTower::new(it, &eval, &of.base.spec)).collect()))
    }
}

/// Returns the tower of each outline of a result, with the sizes at which it sees images.
fn visions_of(result: &StageResult) -> Result<Vec<Vision>, Failure> {
    let mut visions = Vec::new();
    for outline in &result.outlines {
        let format = if result.kind == ArtifactKind::Adapter {
            ModelFormat::resolve(&result.base.model.path, Some(outline.as_path()), None)?
        } else {
            ModelFormat::resolve(outline, None, None)?
        };
        visions.push(vision_of(&format)?);
    }
    Ok(visions)
}

/// Returns the expected tokens of the longest task under any of `visions`, if those are known.
fn longest_task(
    tasks: &TaskSet,
    options: &EvalOptions,
    visions: &[Vision],
) -> Result<u32, Failure> {
    let mut most = task_tokens(tasks, options, visions.first())?;
    for vision in visions.iter().skip(1) {
        most = most.max(task_tokens(tasks, options, Some(vision))?);
    }
    Ok(most)
}

fn new_folder(scratch: &Path) -> Result<PathBuf, Failure> {
    Ok(tempfile::tempdir_in(scratch).map_err(|error| Failure::io(scratch, &error))?.keep())
}

/// Moves the text of `chat_template_path` into the recipe. It cannot travel as a file
/// of a model that another stage provides.
fn embed_template(disk: &mut RecipeOnDisk) -> Result<(), Failure> {
    if let (Some(path), None) = (&disk.file.chat_template_path, &disk.file.chat_template) {
        let path = disk.resolve(path);
        let text = std::fs::read_to_string(&path).map_err(|error| Failure::io(&path, &error))?;
        (disk.file.chat_template, disk.file.chat_template_path) = (Some(text), None);
    }
    if disk.file.chat_template_path.is_some() || disk.file.swept("chat_template_path").is_some() {
        let message = "with the model of another stage, `chat_template_path` cannot be swept or stand \
                       beside `chat_template`; give the templates as `chat_template`";
        return Err(refused(message.into()));
    }
    Ok(())
}

/// Returns an error if a run has a reward model from a stage with another base. `model` is the stage
/// whose result it trains. `compared` has the pairs of reward model and base that are known to fit.
fn require_one_base(
    parents: &[&PlannedStage],
    run: &ResolvedRecipe,
    model: Option<u32>,
    compared: &mut HashSet<(String, PathBuf)>,
) -> Result<(), Failure> {
    for name in run.recipe.objective.online().into_iter().flat_map(Online::reward_models) {
        if let Some(parent) = parents.iter().find(|stage| stage.spec.result_name() == name)
            && parent.result.kind == ArtifactKind::Adapter
            && compared.insert((name.to_owned(), run.model.path.clone()))
            && parent.result.base.differs_from(&Base::of(run, model))?
        {
            return Err(parent
                .refused_as_reward_model("is trained on another base")
                .hint(ON_SAME_BASE));
        }
    }
    Ok(())
}
