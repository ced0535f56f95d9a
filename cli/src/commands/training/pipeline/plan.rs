//! Conversion of a pipeline file to its specification. Each stage is checked against the outlines of
//! the results that it uses.

mod common_limits;
mod evaluation;

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use fleetune_proto::client::registry::Models;
use fleetune_scheduler::sweep::Values;
use fleetune_shared::pipeline::recipe_of_stage;
use fleetune_shared::recipe::settings::scorer::judge_names;
use fleetune_shared::recipe::{Online, OverLength, RecipeKeys};
use fleetune_shared::registry::VersionId;
use fleetune_shared::trial_tests::{TestTemplate, TrialTests};
use fleetune_shared::{
    ArtifactKind, Device, FileName, InputRole, JobRef, JobSpec, MergeOnto, MergeOrder, MergeSpec,
    Notice, PipelineSpec, StageNeed, StageSpec, StageWork, Work,
};
use fleetune_train::preflight::Checked;

use self::common_limits::common_limits;
use super::base::Base;
use super::file::{PipelineFile, RecipeSource, StageFile, refused, sorted};
use super::references::{references, stage_of_judge, swept_job_names};
use super::stage::{PlannedStage, StageResult};
use crate::Failure;
use crate::commands::submission::{Submitter, TrainingArgs, needed_storage};
use crate::commands::training::sweep;
use crate::context::Context;
use crate::hub::ModelFiles;
use crate::output::{Output, sanitize_line};
use crate::recipe::{
    Changes, ON_SAME_BASE, RecipeOnDisk, ResolvedRecipe, common_tools, judges_of, pin_judges,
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
    let stages = read.iter().map(|(name, (stage, recipe))| {
        (name.as_str(), stage, recipe.as_ref().map(|disk| &disk.file))
    });
    let limits = common_limits(&Vec::from_iter(stages));
    for ((_, (stage, _)), limits) in read.iter_mut().zip(limits) {
        stage.options.limit_unless_set(limits.new_tokens, limits.tool_iterations);
    }
    let recipes = Vec::from_iter(read.iter().filter_map(|(_, (_, recipe))| recipe.as_ref()));
    args.send.require_fleet(context, &recipes).await?;
    let needs = |(stage, recipe): &(StageFile, Option<RecipeOnDisk>)| {
        let used = recipe.iter().flat_map(|recipe| references(&recipe.file)).map(|(name, _)| name);
        let named = stage.subject().map(str::to_owned).into_iter();
        named.chain(used).chain(stage.needs()).collect::<Vec<_>>()
    };
    if let Some(last) = &file.register
        && let Some((name, _)) = read.iter().find(|(_, stage)| needs(stage).contains(&last.name))
    {
        let why =
            format!("it needs `{}`, which registers a result after all other stages", last.name);
        return Err(of_stage(name, refused(why)));
    }
    for (name, (_, recipe)) in &read {
        let mut swept = recipe.iter().flat_map(|recipe| swept_job_names(&recipe.file));
        if let Some(job) = swept.find(|job| read.iter().any(|(stage, _)| stage == job)) {
            let why =
                format!("in the values of a sweep, `job:{job}` cannot mean the stage `{job}`");
            return Err(of_stage(name, refused(why)).hint(
                "for the stage's result, set the key without a list; for a job, write its number",
            ));
        }
    }
    let incumbent = Box::pin(incumbent_of(context, file)).await?;
    let mut planned: Vec<PlannedStage> = Vec::new();
    for (name, (stage, recipe)) in sorted(read, needs)? {
        let mut planner = Planner {
            name: &name,
            earlier: &planned,
            stage: &stage,
            folder: &file.folder,
            incumbent: incumbent.as_ref().filter(|_| stage.is_of_gate),
            submitter,
            scratch,
            output: context.output,
            needs: Vec::new(),
            warned: HashSet::new(),
        };
        let work = async {
            stage.needs().iter().try_for_each(|name| planner.wait_for(name))?;
            if stage.eval.is_none() && stage.options.max_new_tokens.is_some() {
                planner.warn("`max_new_tokens` belongs to `eval`, and has no effect here");
            }
            if stage.options.has_empty_stop() {
                planner.warn("an empty `stop` ends no completion; write a text, such as \"\\n\"");
            }
            let Some(mut disk) = recipe else {
                return Box::pin(planner.merge_or_evaluations(context)).await;
            };
            args.apply(&mut disk.file);
            let allows_other_base = disk.file.allows_other_base();
            let (work, result) = Box::pin(planner.training(context, disk)).await?;
            if !allows_other_base {
                planner.refuse_other_base(&result.base)?;
            }
            Ok(vec![planner.work(None, work, result)])
        };
        let (all, mut templates) = (Box::pin(work).await, Vec::new());
        for one in all.map_err(|it| planner.located(it))? {
            let Planned { suffix, needs, mut work, result, trials } = one;
            templates
                .extend(trials.map(|trials| TestTemplate { stage: planned.len() as u32, trials }));
            let own = suffix.map_or_else(|| name.clone(), |suffix| format!("{name}-{suffix}"));
            if own != name && file.stages.iter().any(|(other, _)| *other == own) {
                let why =
                    format!("it makes a stage `{own}`, so rename the other stage of that name");
                return Err(of_stage(&name, refused(why)));
            }
            let title = format!("{}-{own}", file.name);
            match &mut work {
                StageWork::Job { spec } => {
                    spec.name = title.chars().take(100).collect();
                    spec.priority = args.send.priority.unwrap_or(spec.priority);
                }
                StageWork::Sweep { spec } => spec.name = title,
                StageWork::Register { .. } => {}
            }
            let spec = StageSpec { needs, name: own, work };
            for folder in &result.outlines {
                submitter.checker.add_outline(folder, spec.result_name());
            }
            planned.push(PlannedStage { written_name: name.clone(), spec, result });
        }
        if !templates.is_empty() {
            let tests = TrialTests { templates, no_base: stage.options.no_base };
            submitter.further_stages.trial_tests.push(tests);
        }
    }
    let from = incumbent.map(|it| it.number);
    let register = file.register.as_ref().map(|last| last.after(&planned, from)).transpose()?;
    if let Some(last) = &file.register {
        context.output.note(&sanitize_line(&last.disclosure()));
    }
    let stages = planned.into_iter().map(|stage| stage.spec).chain(register).collect();
    Ok(PipelineSpec { name: file.name.clone(), user: String::new(), stages })
}

/// Returns the version that the gate of the last stage tests against; `None` without a gate, and for a new alias.
async fn incumbent_of(
    context: &Context,
    file: &PipelineFile,
) -> Result<Option<VersionId>, Failure> {
    let Some(last) = file.register.as_ref().filter(|it| !it.gate.is_empty()) else {
        return Ok(None);
    };
    let models = Models(&context.client()?).list().await?;
    let model = models.into_iter().find(|it| it.name == last.model);
    let number = model.and_then(|it| it.aliases.get(last.aliases.first()?).copied());
    Ok(number.map(|number| VersionId { name: last.model.clone(), number }))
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
    let [set, flags] = [set, stage.changes.clone()].map(|changes| match stage.sweep {
        Some(_) => changes.with_searched_lists(output),
        None => changes,
    });
    disk.file = set.apply(&disk.file)?.announced(output);
    disk.change(&flags, output)?;
    if stage.sweep.is_some() {
        sweep::fix_changed_keys(&mut disk.file, &flags, output);
    }
    Ok(disk)
}

/// One of the stages that a stage of the file stands for.
struct Planned {
    /// End of its name, if there are several.
    suffix: Option<String>,
    needs: Vec<StageNeed>,
    work: StageWork,
    result: StageResult,
    /// For a template of `trials: all`, the values of the trials that it is made for.
    trials: Option<Vec<Values>>,
}

/// Planner of one stage of the file.
struct Planner<'a, 'b> {
    name: &'a str,
    earlier: &'a [PlannedStage],
    stage: &'a StageFile,
    /// Folder of the pipeline's file.
    folder: &'a Path,
    /// Version that this evaluation of a gate tests too.
    incumbent: Option<&'a VersionId>,
    submitter: &'b mut Submitter,
    scratch: &'a Path,
    output: Output,
    needs: Vec<StageNeed>,
    /// Warnings that were given for an earlier trial or base.
    warned: HashSet<String>,
}

impl<'a> Planner<'a, '_> {
    fn find(&self, name: &str) -> Result<(u32, &'a PlannedStage), Failure> {
        let found = (0..).zip(self.earlier).find(|(_, stage)| stage.written_name == name);
        found.ok_or_else(|| refused(format!("no stage is named `{name}`")))
    }

    /// Records that the stage needs the result of an earlier one.
    fn need(&mut self, name: &str, role: InputRole) -> Result<&'a PlannedStage, Failure> {
        let (stage, parent) = self.find(name)?;
        parent.require_known_result()?;
        self.needs.push(StageNeed { stage, role: Some(role) });
        Ok(parent)
    }

    /// Records that it begins only after all stages of this name in the file have succeeded.
    fn wait_for(&mut self, name: &str) -> Result<(), Failure> {
        self.find(name)?;
        let all = (0..).zip(self.earlier).filter(|(_, stage)| stage.written_name == name);
        self.needs.extend(all.map(|(stage, _)| StageNeed { stage, role: None }));
        Ok(())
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
            let parent = self.need(&name, role)?;
            parent.require_role(role, &disk.file)?;
            disk.provided.insert(parent.spec.result_name(), parent.result.folder());
            if role == InputRole::Adapter
                && let Some(trained) = recipe_of_stage(&parent.spec)
            {
                disk.continue_stage(trained, &self.output);
            }
            let has_adapter =
                disk.file.init_adapter.is_some() || disk.file.swept("init_adapter").is_some();
            if role == InputRole::Adapter || (role == InputRole::Model && !has_adapter) {
                disk.continue_tools(parent.result.tools.clone(), true, &self.output)?;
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

    /// Refuses a stage that continues the adapter of one that does not train on `base`.
    fn refuse_other_base(&self, base: &Base) -> Result<(), Failure> {
        if let Some(parent) = self.provider(InputRole::Adapter).map(|at| &self.earlier[at as usize])
            && parent.result.base.differs_from(base)?
        {
            let why = format!(
                "`init_adapter: {}` is trained on another base; a model that already has this \
                 adapter merged in would apply it twice",
                parent.spec.result_name()
            );
            return Err(Failure::new("input", why).hint(
                "remove `init_adapter`, name the adapter's base, or set `allow_other_base: true`",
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
        let mut failure = self.submitter.checker.error_with_names(failure);
        if self.stage.eval.is_some() {
            // The reader of rows names the key of a recipe and the flag, and such a stage takes neither.
            let (of_reader, own) =
                ("`dataset_encoding` (`eval --encoding`)", "`encoding` in this stage");
            failure = failure.reworded(|message| message.replace(of_reader, own));
        }
        of_stage(self.name, failure)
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
        let [of_adapter, of_model] = [InputRole::Adapter, InputRole::Model].map(|role| {
            let parent = self.provider(role).map(|stage| &self.earlier[stage as usize]);
            parent.map(|it| it.result.prompting.clone()).unwrap_or_default()
        });
        let inherited = of_adapter.over(&of_model);
        let (mut first, mut outlines, mut row_tokens) = (None, Vec::new(), None);
        let (mut seen, mut compared, mut by_values) = (HashSet::new(), HashSet::new(), Vec::new());
        let mut is_partial = true;
        let mut lacks_prompts = parents.iter().any(|it| it.result.partly_outlined.is_some());
        let mut visit = |values: &Values,
                         run: ResolvedRecipe,
                         verdict: Result<Option<Checked>, Failure>| {
            require_one_base(parents, &run, model, &mut compared)?;
            let known = seen.len();
            seen.extend(values.iter().map(|(key, value)| format!("{key}={value}")));
            let is_new = (first.is_none() || seen.len() > known) && outlines.len() < OUTLINES_MAX;
            let checked = verdict?.filter(|_| is_new);
            if lacks_prompts && run.needs_all_prompts()? {
                parents.iter().try_for_each(|it| it.complete_outline())?;
                lacks_prompts = false;
            }
            let mut result = StageResult::of(&run, model, inherited.clone(), &disk.folder)?;
            if let Some(checked) = checked {
                let folder = new_folder(scratch)?;
                checked.write_outline(&folder)?;
                result.outlines.push(folder.clone());
                outlines.push(folder);
                row_tokens = row_tokens.max(checked.generated_tokens_max());
                is_partial = checked.is_partial();
            }
            by_values.push((values.clone(), result));
            first.get_or_insert(run);
            Ok(())
        };
        let work = if self.stage.sweep.is_some() {
            let spec = Box::new(sweep::specify(self.submitter, disk, visit)?);
            StageWork::Sweep { spec }
        } else {
            let run = ResolvedRecipe::new(disk, disk.recipe()?)?;
            visit(&Values::new(), run.clone(), self.submitter.check(&run))?;
            StageWork::Job { spec: Box::new(run.job(&mut self.submitter.uploads)?) }
        };
        let run = &first.ok_or_else(|| refused("it has no trial".into()))?;
        self.warn_of_long_rows(run, parents);
        if run.recipe.kind().makes_rows() && outlines.is_empty() {
            // Without checks, a later stage only needs to find a file.
            let folder = new_folder(scratch)?;
            std::fs::write(folder.join(FileName::of_rows(0).as_str()), "{}\n")
                .map_err(|error| Failure::io(&folder, &error))?;
            outlines.push(folder);
        }
        let mut of_first = by_values[0].1.clone();
        if run.recipe.kind().makes_rows() && is_partial {
            of_first.partly_outlined = Some(Box::new(run.order(PathBuf::new(), Device::Cpu)?));
        }
        of_first.tools =
            common_tools(&Vec::from_iter(by_values.iter().map(|(_, it)| it.tools.clone())));
        let mut text_readings = Vec::from_iter(by_values.iter().map(|(_, it)| it.text_readings[0]));
        let mut distinct = HashSet::new();
        text_readings.retain(|it| distinct.insert(*it));
        Ok((work, StageResult { outlines, row_tokens, text_readings, by_values, ..of_first }))
    }

    fn merge(&mut self, name: &str) -> Result<Planned, Failure> {
        let parent = &self.find(name)?.1.result;
        if parent.kind != ArtifactKind::Adapter {
            return Err(refused(format!("`{name}` makes no adapter to merge")));
        }
        self.need(name, InputRole::Adapter)?;
        self.needs.extend(parent.base.need());
        let files = parent.base.files()?;
        let outlines = self.merged(parent)?;
        let work = Work::Merge(MergeSpec { adapter_of: None });
        let inputs = self.submitter.uploads.add(files);
        let spec = Box::new(JobSpec::new(String::new(), work, inputs, parent.base.spec.clone()));
        let result = parent.followed_by(ArtifactKind::Model, outlines);
        Ok(self.work(None, StageWork::Job { spec }, result))
    }

    /// Returns the stages of a merge or an evaluation.
    async fn merge_or_evaluations(&mut self, context: &Context) -> Result<Vec<Planned>, Failure> {
        let name = self.stage.subject().unwrap_or_default();
        let parent = self.find(name)?.1;
        if parent.makes_rows() {
            return Err(refused(format!("`{name}` generates rows, and has no weights")));
        }
        match &self.stage.eval {
            Some(rows) => Box::pin(self.evaluations(context, name, rows)).await,
            None => Ok(vec![self.merge(name)?]),
        }
    }

    /// Returns a stage with the needs so far.
    fn work(&self, suffix: Option<String>, work: StageWork, result: StageResult) -> Planned {
        Planned { suffix, needs: self.needs.clone(), work, result, trials: None }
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
}

fn new_folder(scratch: &Path) -> Result<PathBuf, Failure> {
    Ok(tempfile::tempdir_in(scratch).map_err(|error| Failure::io(scratch, &error))?.keep())
}

/// Moves the text of `chat_template_path` into the recipe. It cannot travel as a file
/// of a model that another stage provides.
fn embed_template(disk: &mut RecipeOnDisk) -> Result<(), Failure> {
    if let (Some(path), None) = (&disk.file.chat_template_path, &disk.file.chat_template) {
        let text = crate::recipe::read_template(&disk.resolve(path))?;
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
