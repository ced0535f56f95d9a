//! Submission of the job that a script's training client stands for.

use std::collections::BTreeMap;

use fleetune_shared::recipe::{FinetuningTask, RecipeFile};
use fleetune_shared::{JobId, JobSpec, LoopLora, LoopStart, Submission};
use serde_json::{Map, Value, json};

use super::args::TrainingArgs;
use super::submitter::{Submitter, check_resumes};
use crate::Failure;
use crate::context::Context;
use crate::fleet::JobWeights;
use crate::hub::ModelFiles;
use crate::recipe::{Changes, RecipeOnDisk, ResolvedRecipe, recipe_of};

/// Tinker's `lora_alpha` at any rank.
const LORA_ALPHA: f64 = 32.0;

/// Checks, uploads and submits a loop. `changes` take precedence over the script's settings.
pub(crate) async fn submit_loop(
    context: &Context,
    start: LoopStart,
    user_metadata: BTreeMap<String, String>,
    changes: &Changes,
    args: &TrainingArgs,
) -> Result<JobId, Failure> {
    if changes.touches("task") {
        return Err(Failure::usage("--set task: the task of a script is always `loop`"));
    }
    let client = context.client()?;
    let mut submitter = Submitter::for_script(&args.send, &context.output);
    let mut changes = changes.clone();
    if !user_metadata.is_empty() {
        changes = script_key("user_metadata", json!(user_metadata))?.then(changes);
    }
    let submission = match start {
        LoopStart::Base { model, lora } => {
            let run = Box::pin(new_adapter(context, model, lora, &changes, args)).await?;
            Submission::Jobs(vec![JobSpec {
                sweep_keys: changes.listed(),
                ..submitter.training(&run)?
            }])
        }
        LoopStart::Saved { path, with_optimizer } => {
            let job = JobWeights::of_saved(&client, path.clone()).await?.job;
            if !with_optimizer {
                changes = changes.then(script_key("init_adapter", json!(path))?);
            }
            let (spec, _) =
                submitter.derived(context, &job, &recipe_of(&job)?, &changes, args).await?;
            if with_optimizer {
                check_resumes(&job, &spec)?;
                Submission::ResumeSaved { path, spec: Box::new(spec) }
            } else {
                Submission::Jobs(vec![spec])
            }
        }
    };
    Ok(Box::pin(submitter.send(&client, submission)).await?.ids()[0])
}

fn script_key(key: &str, value: Value) -> Result<Changes, Failure> {
    Changes::of_keys("the script", &Map::from_iter([(key.to_owned(), value)]))
}

/// Returns the run of a new adapter on `model`, whose layers decide its targets.
async fn new_adapter(
    context: &Context,
    model: String,
    lora: LoopLora,
    changes: &Changes,
    args: &TrainingArgs,
) -> Result<ResolvedRecipe, Failure> {
    // An adapter that `--set` names has its own scale and targets.
    let is_new = !changes.touches("init_adapter");
    let file = RecipeFile {
        name: Some("loop".into()),
        task: Some(FinetuningTask::Loop),
        model_name_or_path: Some(model),
        r: Some(lora.rank),
        lora_alpha: is_new.then_some(LORA_ALPHA),
        seed: lora.seed,
        ..RecipeFile::default()
    };
    let mut disk = RecipeOnDisk::in_memory(args.changed(&file, changes, &context.output)?);
    let recipe = disk.recipe()?;
    disk.fetch(context, ModelFiles::ListedWeights).await?;
    if is_new && disk.file.target_modules.is_none() {
        disk.file.target_modules = Some(lora.targets(&ResolvedRecipe::new(&disk, recipe)?.spec));
    }
    ResolvedRecipe::new(&disk, disk.recipe()?)
}
