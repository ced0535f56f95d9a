//! Conversion of a pipeline file to its specification, with uploaded files.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};

use fleetune_data::RECIPE_TEMPLATE;
use fleetune_proto::Client;
use fleetune_shared::recipe::{FinetuningTask, Online, Prompting, RecipeFile};
use fleetune_shared::{
    ArtifactKind, BlobHash, ByteSize, EvalSpec, Input, InputRole, JobSpec, MergeSpec, PipelineSpec,
    Recipe, StageNeed, StageSpec, StageWork, Work,
};
use fleetune_train::tasks::{EvalOptions, TaskSet};

use super::base::Base;
use super::file::{JOB, PipelineFile, StageFile, refused, sorted};
use super::references::references;
use crate::Failure;
use crate::commands::training::sweep;
use crate::context::Context;
use crate::hub::ModelFiles;
use crate::output::Output;
use crate::recipe::{
    AS_ADAPTER, Changes, DataSets, InputFile, ON_SAME_BASE, RecipeOnDisk, ResolvedRecipe,
    WITH_TASK_REWARD, upload,
};

/// Default limit of a generated answer, in tokens.
const MAX_NEW_TOKENS: u32 = 64;

/// Stage with everything that is read from disk.
pub(super) struct PlannedStage {
    name: String,
    needs: Vec<StageNeed>,
    work: PlannedWork,
    /// Model that the result belongs to, or that it is.
    base: Base,
    /// Kind of the result.
    kind: ArtifactKind,
    /// The way in which the result is asked; for a sweep, that of its first trial.
    prompting: Prompting,
}

enum PlannedWork {
    Train(Box<ResolvedRecipe>, RecipeFile),
    Sweep(Box<RecipeOnDisk>, RecipeFile),
    Merge,
    Eval { rows: PathBuf, spec: EvalSpec },
}

/// Reads the recipes of a pipeline, and finds the stages that each stage needs.
pub(super) async fn plan(
    context: &Context,
    file: &PipelineFile,
) -> Result<Vec<PlannedStage>, Failure> {
    let mut read = Vec::new();
    for (name, stage) in &file.stages {
        let recipe = match stage.recipe_path() {
            Some(path) => Some(read_recipe(&file.folder.join(path), name, stage, &context.output)?),
            None => None,
        };
        read.push((name.clone(), (stage.clone(), recipe)));
    }
    let needs = |(stage, recipe): &(StageFile, Option<RecipeOnDisk>)| {
        let used = recipe.iter().flat_map(|recipe| references(&recipe.file)).map(|(name, _)| name);
        let named = [&stage.merge, &stage.of].into_iter().flatten().cloned();
        named.chain(used).chain(stage.needs()).collect::<Vec<_>>()
    };
    let data = DataSets::new(&file.folder, context.output);
    let mut planned: Vec<PlannedStage> = Vec::new();
    for (name, (stage, recipe)) in sorted(read, needs)? {
        let next = match recipe {
            Some(recipe) => Box::pin(plan_recipe(context, &planned, &name, &stage, recipe)).await?,
            None => plan_other(&planned, &name, &stage, &data)?,
        };
        planned.push(next);
    }
    Ok(planned)
}

fn read_recipe(
    path: &Path,
    name: &str,
    stage: &StageFile,
    output: &Output,
) -> Result<RecipeOnDisk, Failure> {
    let mut disk = RecipeOnDisk::read(path)?;
    let set = Changes::of_keys(&format!("`set` of stage `{name}`"), &stage.set)?;
    disk.file = set.apply(&disk.file)?.announced(output);
    disk.change(&stage.changes, output)?;
    if stage.sweep.is_some() {
        sweep::fix_changed_keys(&mut disk.file, &stage.changes, output);
    }
    Ok(disk)
}

fn position(planned: &[PlannedStage], name: &str) -> Result<u32, Failure> {
    let found = planned.iter().position(|stage| stage.name == name);
    found.map(|index| index as u32).ok_or_else(|| refused(format!("no stage is named `{name}`")))
}

/// Returns the position of a stage whose result is used. Its base and its kind must be known now.
fn provider(planned: &[PlannedStage], name: &str) -> Result<u32, Failure> {
    let index = position(planned, name)?;
    if let PlannedWork::Sweep(disk, _) = &planned[index as usize].work
        && let Some(key) =
            ["model_name_or_path", "use_peft"].iter().find(|it| disk.file.swept(it).is_some())
    {
        return Err(refused(format!(
            "stage `{name}` sweeps `{key}`, so no stage can use its result; run that sweep first"
        )));
    }
    Ok(index)
}

fn order_only(planned: &[PlannedStage], stage: &StageFile) -> Result<Vec<StageNeed>, Failure> {
    let need = |name: &String| Ok(StageNeed { stage: position(planned, name)?, role: None });
    stage.needs().iter().map(need).collect()
}

async fn plan_recipe(
    context: &Context,
    planned: &[PlannedStage],
    name: &str,
    stage: &StageFile,
    mut disk: RecipeOnDisk,
) -> Result<PlannedStage, Failure> {
    let mut needs = order_only(planned, stage)?;
    let (mut model, written) = (None, disk.file.clone());
    for (parent, role) in references(&disk.file) {
        let index = provider(planned, &parent)?;
        needs.push(StageNeed { stage: index, role: Some(role) });
        if role == InputRole::Reward {
            planned[index as usize].require_reward_model(name)?;
            disk.reward_models.provided.insert(format!("{JOB}{parent}"));
            continue;
        }
        let (key, expected) = match role {
            InputRole::Adapter => ("init_adapter", ArtifactKind::Adapter),
            _ => ("model_name_or_path", ArtifactKind::Model),
        };
        if planned[index as usize].kind != expected {
            let hint = "an adapter is continued by `init_adapter`, or becomes a model by `merge`";
            return Err(refused(format!(
                "stage `{name}`: `{key}: job:{parent}` has the wrong kind of result; {hint}"
            )));
        }
        if role == InputRole::Adapter {
            disk.file.init_adapter = None;
            disk.is_adapter_provided = true;
        } else {
            let base = &planned[index as usize].base;
            disk.file.model_name_or_path = Some(absolute(&base.model.path));
            disk.reward_models.is_policy_provided = true;
            embed_template(&mut disk, name)?;
            model = Some(index);
        }
    }
    disk.fetch(context, ModelFiles::ListedWeights).await?;
    let is_sweep = stage.sweep.is_some();
    let refused_sweep =
        |error: fleetune_scheduler::sweep::SweepError| refused(format!("stage `{name}`: {error}"));
    let runs: Vec<ResolvedRecipe> = if is_sweep {
        sweep::prepare_recipe(&mut disk.file, &context.output).map_err(refused_sweep)?;
        sweep::plan(&disk)?.into_iter().map(|(_, trial)| trial).collect()
    } else {
        vec![ResolvedRecipe::new(&disk, disk.recipe()?)?]
    };
    require_one_base(planned, name, &runs, model)?;
    // The recipe of a sweep may be incomplete without the values of a trial.
    let resolved = runs.into_iter().next();
    let resolved = resolved.ok_or_else(|| refused(format!("stage `{name}` has no trial")))?;
    let makes_adapter = resolved.recipe.method.makes_adapter();
    let own = Base::of(&resolved, model);
    let provided = |role| {
        let need = needs.iter().find(|need| need.role == Some(role));
        need.map(|need| planned[need.stage as usize].prompting.clone()).unwrap_or_default()
    };
    let prompting =
        resolved.prompting(provided(InputRole::Adapter).over(&provided(InputRole::Model)))?;
    let work = if is_sweep {
        PlannedWork::Sweep(Box::new(disk), written)
    } else {
        PlannedWork::Train(Box::new(resolved), written)
    };
    let kind = if makes_adapter { ArtifactKind::Adapter } else { ArtifactKind::Model };
    Ok(PlannedStage { name: name.to_owned(), needs, work, base: own, kind, prompting })
}

/// Moves the text of `chat_template_path` into the recipe of stage `name`. It cannot travel as a file
/// of a model that another stage provides.
fn embed_template(disk: &mut RecipeOnDisk, name: &str) -> Result<(), Failure> {
    if let (Some(path), None) = (&disk.file.chat_template_path, &disk.file.chat_template) {
        let path = disk.resolve(path);
        let text = std::fs::read_to_string(&path).map_err(|error| Failure::io(&path, &error))?;
        (disk.file.chat_template, disk.file.chat_template_path) = (Some(text), None);
    }
    if disk.file.chat_template_path.is_some() || disk.file.swept("chat_template_path").is_some() {
        return Err(refused(format!(
            "stage `{name}`: with the model of another stage, `chat_template_path` cannot be swept or \
             stand beside `chat_template`; give the templates as `chat_template`"
        )));
    }
    Ok(())
}

/// Returns an error if a run of stage `name` has a reward model from a stage with another base.
/// `model` is the stage whose result the runs train.
fn require_one_base(
    planned: &[PlannedStage],
    name: &str,
    runs: &[ResolvedRecipe],
    model: Option<u32>,
) -> Result<(), Failure> {
    let mut compared = HashSet::new();
    for run in runs {
        let used = run.recipe.objective.online().into_iter().flat_map(Online::reward_models);
        let used: Vec<&str> = used.filter_map(|name| name.strip_prefix(JOB)).collect();
        for parent in planned.iter().filter(|stage| used.contains(&stage.name.as_str())) {
            if compared.insert((&parent.name, &run.model.path))
                && parent.base.differs_from(&Base::of(run, model))?
            {
                let why = "is trained on another base";
                return Err(parent.refused_as_reward_model(name, why).hint(ON_SAME_BASE));
            }
        }
    }
    Ok(())
}

fn absolute(path: &Path) -> String {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).to_string_lossy().into_owned()
}

/// Plans a merge or an evaluation of another stage's result.
fn plan_other(
    planned: &[PlannedStage],
    name: &str,
    stage: &StageFile,
    data: &DataSets,
) -> Result<PlannedStage, Failure> {
    let mut needs = order_only(planned, stage)?;
    let parent_name = stage.merge.as_ref().or(stage.of.as_ref()).cloned().unwrap_or_default();
    let index = provider(planned, &parent_name)?;
    let parent = &planned[index as usize];
    let mut base = parent.base.clone();
    match parent.kind {
        ArtifactKind::Adapter => {
            needs.push(StageNeed { stage: index, role: Some(InputRole::Adapter) });
            needs.extend(base.stage.map(|stage| StageNeed { stage, role: Some(InputRole::Model) }));
        }
        ArtifactKind::Model if stage.eval.is_some() => {
            needs.push(StageNeed { stage: index, role: Some(InputRole::Model) });
            base.stage = Some(index);
        }
        _ => {
            let message = format!("stage `{name}`: `{parent_name}` makes no adapter to merge");
            return Err(refused(message));
        }
    }
    let (work, kind) = match &stage.eval {
        Some(rows) => {
            let rows = data.held_out(rows.as_ref(), None)?;
            // A row that cannot be read is reported before anything is computed.
            let tasks = TaskSet::preview(&rows, &parent.prompting, &EvalOptions::default())?;
            let task_tokens = Some(tasks.tokens_of_longest());
            let max_new_tokens = stage.max_new_tokens.unwrap_or(MAX_NEW_TOKENS);
            let spec = EvalSpec { max_new_tokens, task_tokens, ..EvalSpec::default() };
            (PlannedWork::Eval { rows, spec }, ArtifactKind::Report)
        }
        None => (PlannedWork::Merge, ArtifactKind::Model),
    };
    Ok(PlannedStage {
        name: name.to_owned(),
        needs,
        work,
        base,
        kind,
        prompting: parent.prompting.clone(),
    })
}

/// Files that were uploaded before, by path.
type UploadedFiles = HashMap<PathBuf, (BlobHash, ByteSize)>;

/// Uploads all files of a pipeline and returns its specification.
pub(super) async fn specify(
    client: &Client,
    name: &str,
    user: &str,
    planned: &[PlannedStage],
    output: &Output,
) -> Result<PipelineSpec, Failure> {
    let mut sent = UploadedFiles::new();
    let mut stages = Vec::new();
    for stage in planned {
        let work = stage.specify(client, name, &mut sent, output).await?;
        stages.push(StageSpec { name: stage.name.clone(), needs: stage.needs.clone(), work });
    }
    Ok(PipelineSpec { name: name.to_owned(), user: user.to_owned(), stages })
}

impl PlannedStage {
    /// Returns an error unless its result is a reward model for the stage `user`.
    fn require_reward_model(&self, user: &str) -> Result<(), Failure> {
        let task = match &self.work {
            PlannedWork::Train(_, written) | PlannedWork::Sweep(_, written) => {
                written.task.filter(|_| written.swept("task").is_none())
            }
            PlannedWork::Merge | PlannedWork::Eval { .. } => None,
        };
        let (why, hint) = match (self.kind, task) {
            (ArtifactKind::Adapter, Some(FinetuningTask::Reward)) => return Ok(()),
            (ArtifactKind::Model, _) => ("is a whole model, expected an adapter", AS_ADAPTER),
            _ => ("does not come from `task: reward`", WITH_TASK_REWARD),
        };
        Err(self.refused_as_reward_model(user, why).hint(hint))
    }

    fn refused_as_reward_model(&self, user: &str, why: &str) -> Failure {
        refused(format!("stage `{user}`: reward model `{JOB}{}` {why}", self.name))
    }

    /// Whether another stage provides this file. Of several reward models, some may be uploaded, and
    /// so is the recipe's template.
    fn is_provided(&self, role: InputRole, name: &str) -> bool {
        role != InputRole::Reward
            && name != RECIPE_TEMPLATE
            && self.needs.iter().any(|need| need.role == Some(role))
    }

    async fn specify(
        &self,
        client: &Client,
        pipeline: &str,
        sent: &mut UploadedFiles,
        output: &Output,
    ) -> Result<StageWork, Failure> {
        let own = |files: Vec<InputFile>| -> Vec<InputFile> {
            files
                .into_iter()
                .filter(|file| !self.is_provided(file.role, file.name.as_str()))
                .collect()
        };
        let (work, inputs) = match &self.work {
            PlannedWork::Sweep(disk, written) => {
                let mut spec = sweep::specify(client, disk, sent, output).await?;
                for inputs in &mut spec.inputs {
                    inputs.files.retain(|it| !self.is_provided(it.role, it.file.name.as_str()));
                }
                spec.name = format!("{pipeline}-{}", self.name);
                spec.recipe.model_name_or_path.clone_from(&written.model_name_or_path);
                spec.recipe.init_adapter.clone_from(&written.init_adapter);
                return Ok(StageWork::Sweep { spec: Box::new(spec) });
            }
            PlannedWork::Train(resolved, written) => {
                let inputs = upload(client, &own(resolved.inputs()?), sent, output).await?;
                let Work::Train { recipe } = resolved.job(Vec::new())?.work else {
                    return Err(Failure::new("internal", "the recipe is not a training run"));
                };
                let file = RecipeFile {
                    model_name_or_path: written.model_name_or_path.clone(),
                    init_adapter: written.init_adapter.clone(),
                    ..recipe.file().clone()
                };
                let recipe = Recipe::try_from(file)?.fit_model(&self.base.spec)?;
                (Work::Train { recipe: Box::new(recipe) }, inputs)
            }
            PlannedWork::Merge => {
                let inputs =
                    upload(client, &own(InputFile::of_model(&self.base.model)?), sent, output)
                        .await?;
                (Work::Merge(MergeSpec { adapter_of: None }), inputs)
            }
            PlannedWork::Eval { rows, spec } => {
                let mut files = own(InputFile::of_model(&self.base.model)?);
                files.push(InputFile::new(InputRole::Data, rows.clone(), None)?);
                let inputs = upload(client, &files, sent, output).await?;
                (Work::Eval(*spec), inputs)
            }
        };
        Ok(StageWork::Job { spec: Box::new(self.job(pipeline, work, inputs)) })
    }

    fn job(&self, pipeline: &str, work: Work, inputs: Vec<Input>) -> JobSpec {
        let priority = match &work {
            Work::Train { recipe } => recipe.priority,
            Work::Merge(_) | Work::Eval(_) | Work::Serve(_) => 0,
        };
        JobSpec {
            name: format!("{pipeline}-{}", self.name).chars().take(100).collect(),
            priority,
            user: String::new(),
            sweep: None,
            sweep_keys: BTreeMap::new(),
            estimates: fleetune_estimate::estimate_work(&work, &self.base.spec),
            work,
            inputs,
            model: self.base.spec.clone(),
        }
    }
}
