//! Submission of the job that a script's training client stands for.

use fleetune_gateway::NewJob;
use fleetune_shared::recipe::keys::Fact;
use fleetune_shared::recipe::settings::images::image_keys;
use fleetune_shared::recipe::{FinetuningTask, RecipeKeys};
use fleetune_shared::{JobId, JobSpec, LoopLora, LoopStart, Recipe, Submission};
use serde_json::{Map, Value, json};

use super::args::TrainingArgs;
use super::storage::fit_storage_to_fleet;
use super::submitter::{Submitter, check_resumes};
use crate::Failure;
use crate::context::Context;
use crate::fleet::JobWeights;
use crate::hub::ModelFiles;
use crate::recipe::{Changes, RecipeOnDisk, ResolvedRecipe, recipe_of};

/// Tinker's `lora_alpha` at any rank.
const LORA_ALPHA: f64 = 32.0;

/// Refuses changes that no job of a script can have, so that the script need not start.
pub(crate) fn check_loop_changes(changes: &Changes) -> Result<(), Failure> {
    let check = |file: RecipeKeys| {
        let changed = changes.apply(&file)?.file;
        if changed.task != file.task {
            return Err(Failure::usage("--set task: the task of a script is always `loop`"));
        }
        if changed.model_name_or_path != file.model_name_or_path {
            return Err(Failure::usage("--set model_name_or_path: a script names its own bases")
                .hint("pass the name or the folder as `base_model`"));
        }
        Recipe::try_from(changed)?;
        Ok(())
    };
    let plain = loop_on("the script's base".into());
    // A job that loads a checkpoint can inherit 4 bits, which allows more keys.
    let quantized = RecipeKeys { load_in_4bit: Some(true), ..plain.clone() };
    check(quantized).or_else(|_| check(plain))
}

fn loop_on(model: String) -> RecipeKeys {
    RecipeKeys {
        name: Some("loop".into()),
        task: Some(FinetuningTask::Loop),
        model_name_or_path: Some(model),
        ..RecipeKeys::default()
    }
}

/// Returns the changes of a job that only samples. Its weights are those that the script has named,
/// and it sends no notification.
fn for_sampling(changes: Changes) -> Result<Changes, Failure> {
    let is_of_adapter = |key: &str| key == "init_adapter" || Fact::Inherited.holds_for(key);
    Ok(changes.without(is_of_adapter).then(script_key("notify", Value::Null)?))
}

/// Checks, uploads and submits a loop. `changes` take precedence over the script's settings.
pub(crate) async fn submit_loop(
    context: &Context,
    job: NewJob,
    changes: Changes,
    args: &TrainingArgs,
) -> Result<JobId, Failure> {
    let NewJob { start, user_metadata, only_samples, .. } = job;
    let client = context.client()?;
    let mut submitter = Submitter::for_script(&args.send, &context.output);
    let mut changes = if only_samples { for_sampling(changes)? } else { changes };
    if !user_metadata.is_empty() {
        changes = script_key("user_metadata", json!(user_metadata))?.then(changes);
    }
    let submission = match start {
        LoopStart::Base { model, lora } => {
            // A script that trains with images may ask a text model to judge.
            let of_images = image_keys();
            if only_samples && of_images.iter().any(|key| changes.touches(key)) {
                let of_text = changes.clone().without(|key| of_images.contains(&key));
                let run =
                    Box::pin(new_adapter(context, model.clone(), lora, &of_text, args)).await?;
                if run.spec.features.wrapper.is_none() {
                    changes = of_text;
                }
            }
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
            submitter.resumes = with_optimizer;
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
    let file = RecipeKeys {
        r: Some(lora.rank),
        lora_alpha: is_new.then_some(LORA_ALPHA),
        seed: lora.seed,
        ..loop_on(model)
    };
    let mut disk = RecipeOnDisk::in_memory(args.changed(&file, changes, &context.output)?);
    let recipe = disk.recipe()?;
    disk.fetch(context, ModelFiles::ListedWeights).await?;
    if is_new && disk.file.target_modules.is_none() {
        disk.file.target_modules = Some(lora.targets(&ResolvedRecipe::new(&disk, recipe)?.spec));
    }
    Box::pin(fit_storage_to_fleet(context, &mut disk, false)).await?;
    ResolvedRecipe::new(&disk, disk.recipe()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(pairs: &str) -> Changes {
        Changes::parse(pairs.split_whitespace()).unwrap()
    }

    #[test]
    fn only_changes_that_no_job_can_have_are_refused_before_the_script() {
        for pairs in ["", "r=4 init_adapter=job:7", "load_in_8bit=true", "bnb_4bit_quant_type=fp4"]
        {
            check_loop_changes(&changes(pairs)).unwrap();
        }
        for (pairs, expected) in [
            ("learning_rate=1e-4", "`learning_rate` is set"),
            ("idle_seconds=0", "`idle_seconds` is 0"),
            ("task=dpo", "always `loop`"),
            ("base_model=other", "names its own bases"),
        ] {
            let failure = format!("{:?}", check_loop_changes(&changes(pairs)).unwrap_err());
            assert!(failure.contains(expected), "{failure}");
        }
    }

    #[test]
    fn a_job_that_only_samples_keeps_its_adapter_and_notifies_nobody() {
        let expected = RecipeKeys { r: Some(1), load_in_4bit: Some(true), ..loop_on("m".into()) };
        let notify = Some("https://example.org".into());
        let earlier = RecipeKeys { notify, load_in_4bit: None, ..expected.clone() };
        let changes = for_sampling(changes("init_adapter=job:7 rank=8 load_in_4bit=true")).unwrap();
        assert_eq!(changes.apply(&earlier).unwrap().file, expected);
    }
}
