//! `fleetune train`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_card::ModelCard;
use fleetune_convert::vocabulary::SpareRows;
use fleetune_estimate::estimate_training;
use fleetune_estimate::streaming::Streaming;
use fleetune_shared::result_check::{ResultCheck, RunRecords};
use fleetune_shared::result_files::{TRAINING_ANSWERS_FILE, VALIDATION_ROWS_FILE};
use fleetune_shared::{
    Artifact, BestEvaluation, ByteSize, Device, ResultScores, Samples, StepMetrics, TrainOrder,
    TrainSummary,
};
use fleetune_train::locked_memory::require_host_memory;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::commands::check::data::check_local_run;
use crate::commands::local_run::Watcher;
use crate::commands::options::device::{DeviceArg, memory_for_weights};
use crate::commands::options::overwrite::OverwriteArgs;
use crate::context::{Context, block_on_to_the_end};
use crate::hub::ModelFiles;
use crate::model_card::{add_card, card_of_folder};
use crate::output::{
    JobHistory, Output, first_answer, local_run_card, quantity, sanitize_line, seconds,
    shown_answers, to_json,
};
use crate::recipe::{
    EarlierStages, QuantizedTraining, RecipeOnDisk, ResolvedRecipe, SetArgs, name_on_hub,
    named_path, size_of_model,
};

/// First version whose added tokens start as the mean in a padded table too.
const REPLACES_SPARE_ROWS: [u32; 3] = [0, 7, 0];

/// Train a recipe on this machine, without a fleet.
///
/// Ctrl-C, SIGTERM and a closed terminal write a checkpoint before it stops.
#[derive(Debug, Args)]
pub(crate) struct Train {
    /// The recipe, or - for standard input; paths in it are relative to its folder
    recipe: PathBuf,
    #[command(flatten)]
    set: SetArgs,
    /// Folder for the result, metrics, report and checkpoints
    #[arg(long, value_name = "DIR", required_unless_present = "preview")]
    out: Option<PathBuf>,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    /// Continue from a checkpoint's folder, or with `latest` from the newest one in --out, if there
    /// is one
    ///
    /// Without this flag, the command refuses to start if --out has checkpoints. With it, the
    /// checkpoints after the resumed step are removed.
    #[arg(long, value_name = "latest|DIR")]
    resume: Option<String>,
    /// Device to compute on
    #[arg(long, default_value = "auto")]
    device: DeviceArg,
    /// Show the first N rows as the model would see them, mark the text that is trained on, and
    /// train nothing
    #[arg(long, value_name = "N")]
    preview: Option<usize>,
}

impl Train {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let mut disk = RecipeOnDisk::read(&self.recipe)?;
        disk.change(&self.set.changes()?, &context.output)?;
        disk.file.require_standalone().map_err(Failure::usage)?;
        if !disk.file.kind().trains() && self.preview.is_none() {
            return Err(Failure::usage("`task: generate` trains nothing")
                .hint("`fleetune generate --recipe FILE --out FILE` runs it"));
        }
        let files = if self.preview.is_some() { ModelFiles::Tokenizer } else { ModelFiles::All };
        if self.preview.is_none() && disk.file.layer_offloading == Some(true) {
            check_host_before_download(context, &disk, self.device)?;
        }
        block_on_to_the_end(disk.fetch(context, files))?;
        let resume_from =
            self.resume.zip(self.out.clone()).map(|(from, out)| match from.as_str() {
                "latest" => out,
                _ => PathBuf::from(from),
            });
        let begun = fleetune_train::resume::begun_run(resume_from.as_deref())?;
        disk.resumes = begun.is_some();
        if let Some(begun) = &begun {
            disk.keep_defaults_of(&begun.recipe);
        }
        if begun.as_ref().is_some_and(|it| it.version < Some(REPLACES_SPARE_ROWS)) {
            disk.spare_rows = SpareRows::Kept;
        }
        if begun.is_none() {
            block_on_to_the_end(Box::pin(disk.inherit_tools(context, false)))?;
        }
        let planned = ResolvedRecipe::new(&disk, disk.recipe()?)?;
        if let Some(rows) = self.preview {
            return crate::commands::check::preview::preview(&planned, rows, context);
        }
        let Some(out) = self.out else { return Err(Failure::usage("--out is missing")) };
        let inputs = planned.local_paths().chain([&self.recipe]);
        let folder = self.overwrite.folder_of_run(&out, inputs)?;
        // The rows of a resumed run may follow the rules of an earlier version.
        if begun.is_none() {
            check_local_run(&planned, &context.output)?;
        }
        planned.notes().for_each(|note| context.output.note(&note));
        let device = self.device.resolve(&context.output);
        let (written, mut fallback) = (planned.clone(), None);
        let mut planned = match begun {
            Some(begun) => planned.resuming(&begun.recipe)?,
            None => {
                fallback = block_on_to_the_end(Box::pin(disk.fallback_storage(context)))?;
                planned.for_device(device)?
            }
        };
        let quantized = |trained: QuantizedTraining, reason: &str| {
            let mut file = written.recipe.keys().clone();
            trained.apply(&mut file, reason, &context.output);
            written.clone().with_keys(file)?.for_device(device)
        };
        if fallback.is_some()
            && least_weights(&planned, device)? > memory_for_weights(device)?
            && let Some(trained) = fallback.take()
        {
            planned = quantized(trained, "as stored, the weights exceed the memory")?;
        }
        planned.describe(true).iter().for_each(|text| context.output.aside(text));
        let order = TrainOrder { resume_from, ..planned.order(out.clone(), device)? };
        let mut watcher = Watcher::new(&context.output, &order.recipe.name);
        let loads_best = order.recipe.evaluation.best.load_at_end;
        // The files are hashed while the trainer starts, since they may change during a long run.
        let mut recipe = planned.recipe.clone();
        let stages = block_on_to_the_end(EarlierStages::read(context, &disk.folder, &recipe))?;
        let architecture = planned.spec.clone();
        let hashing =
            recipe.kind().trains().then(|| std::thread::spawn(move || planned.hashed_inputs()));
        let summary = folder.write(&context.output, || {
            // With short rows a run can fit although its estimate does not, so only a try tells.
            let ending = watcher.follow(context, order, &disk.folder);
            let is_too_large =
                !watcher.has_trained && ending.as_ref().is_err_and(Failure::is_out_of_memory);
            let Some(trained) = fallback.filter(|_| is_too_large) else { return ending };
            let run = quantized(trained, "with its base as stored, the run is out of memory")?;
            recipe = run.recipe.clone();
            watcher.follow(context, run.order(out.clone(), device)?, &disk.folder)
        })?;
        let metrics = read_metrics(&out)?;
        let steps = finite_steps(&metrics);
        let scores = ResultScores::of(&summary, loads_best, None).with_steps(&steps);
        let check = ResultCheck::of(RunRecords {
            recipe: &recipe,
            result: &scores,
            steps: &steps,
            answers: &read_if_kept(&out, Artifact::EVAL_ANSWERS)?,
            base_answers: &read_if_kept(&out, Artifact::BASE_ANSWERS)?,
            training_answers: &read_if_kept(&out, TRAINING_ANSWERS_FILE)?,
            validation_rows: &read_if_kept(&out, VALIDATION_ROWS_FILE)?,
        });
        if let Some(hashing) = hashing {
            let inputs = hashing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            let card = inputs.and_then(|inputs| {
                let mut card = ModelCard::of_training(&recipe, &inputs)
                    .with_architecture(&architecture)
                    .with_scores(scores.clone(), &steps);
                card.set_summary(&summary, &inputs);
                card.set_warnings(check.warnings.clone());
                stages.add_to(&mut card, &recipe, &inputs);
                card_of_folder(&out, card, recipe.method.makes_adapter())
            });
            add_card(&out, card, &context.output);
        }
        // A script that joins both streams finds the path in the last line.
        let leads_with_result = context.output.has_brief_result();
        let text = if leads_with_result {
            let history = JobHistory::new(&steps, None);
            local_run_card(&summary, &scores, &history, &out, context.output.style())
        } else {
            show_check(&check, &context.output);
            format!("{}\n{}", describe(&summary, &scores), out.display())
        };
        context.output.wrote(&out, &text, || {
            let (shared_tokens, samples) = (shared_tokens(&metrics), watcher.samples.as_ref());
            to_json(&Trained {
                path: &out,
                summary: &summary,
                scores: &scores,
                check: &check,
                shared_tokens,
                samples,
            })
        })?;
        if leads_with_result {
            show_check(&check, &context.output);
        }
        Ok(())
    }
}

/// `train` prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Trained<'a> {
    /// The folder of the result.
    path: &'a Path,
    /// [The totals of the run](#summary-of-a-run).
    summary: &'a TrainSummary,
    /// The `step` of the kept weights, and the `metrics` of their evaluation.
    #[schemars(with = "Value")]
    scores: &'a ResultScores,
    /// [The check of the result](evaluation.md#the-check-of-a-result), with `warnings` and
    /// `answers` as in a job.
    #[schemars(with = "Value")]
    check: &'a ResultCheck,
    /// The tokens that common prompts saved, only if rows shared one.
    #[serde(skip_serializing_if = "Option::is_none")]
    shared_tokens: Option<u64>,
    /// The latest [sample completions](#sample-completions), only for a run that learns from
    /// rewards.
    #[serde(skip_serializing_if = "Option::is_none")]
    samples: Option<&'a Samples>,
}

/// Prints the sample answers of a result, and the findings about it.
fn show_check(check: &ResultCheck, output: &Output) {
    let answers = if output.has_brief_notes() { first_answer } else { shown_answers };
    if let Some(answers) = answers(check, output.style_notes()) {
        output.note(&answers);
    }
    check.notes.iter().for_each(|text| output.note(&sanitize_line(text)));
    check.warnings.iter().for_each(|text| output.warn(&sanitize_line(text)));
}

/// Reads the lines of all steps of a finished run, also those from before it was resumed.
fn read_metrics(out: &Path) -> Result<String, Failure> {
    let path = out.join("metrics.jsonl");
    std::fs::read_to_string(&path)
        .map_err(|error| Failure::new("io", format!("{}: {error}", path.display())))
}

/// Returns the content of a file of the result in a result; nothing if the run has kept none.
fn read_if_kept(out: &Path, name: &str) -> Result<Vec<u8>, Failure> {
    let path = out.join(name);
    match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(|error| Failure::io(&path, &error)),
    }
}

fn finite_steps(metrics: &str) -> Vec<StepMetrics> {
    // A value that is not finite is written as `null`, and its step gives no scores.
    metrics.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Returns the tokens that common prompts saved, if the last step states them.
fn shared_tokens(metrics: &str) -> Option<u64> {
    let last: serde_json::Value = serde_json::from_str(metrics.lines().next_back()?).ok()?;
    Some(last[fleetune_shared::shared_tokens::SHARED_TOKENS_TOTAL].as_f64()? as u64)
}

/// Describes a finished training in one line.
fn describe(s: &TrainSummary, scores: &ResultScores) -> String {
    let (name, first, last, evaluated) = match s.rewards {
        Some(it) => ("reward", it.reward_first, it.reward, scores.reward()),
        None => ("loss", s.loss_first, s.loss_last, scores.loss()),
    };
    let held_out = evaluated.map(|value| format!(", validation {value:.4}"));
    let best = s.best.as_ref().map(|BestEvaluation { step, metric, value }| {
        format!(" (best {metric} {value:.4} after step {step}; the result is step {})", scores.step)
    });
    let held_out: String = held_out.into_iter().chain(best).collect();
    format!(
        "{} in {}, {name} {first:.4} → {last:.4}{held_out}, {:.0} tokens/s, {} at its peak",
        quantity(s.steps, "step"),
        seconds(s.seconds),
        s.tokens_per_second,
        s.memory_bytes_peak,
    )
}

/// Refuses a run that would stream more than this machine can lock, by the configuration of its base. The
/// trainer checks again, and reports what is wrong with the recipe.
fn check_host_before_download(
    context: &Context,
    disk: &RecipeOnDisk,
    device: DeviceArg,
) -> Result<(), Failure> {
    let (Some(name), Ok(recipe)) = (&disk.file.model_name_or_path, disk.recipe()) else {
        return Ok(());
    };
    let device = device.resolve(&context.output.silent());
    // The adapter that a run continues may still decide the storage of the base.
    let is_open = disk.file.init_adapter.is_some() && !recipe.quantization.quantizes();
    if device == Device::Cpu || is_open || name_on_hub(&disk.folder, name).is_none() {
        return Ok(());
    }
    let path = named_path(context, &disk.folder, name.as_ref(), ModelFiles::Configuration)?;
    let spec = fleetune_model::spec_of(&path)?;
    let recipe = recipe.with_default_dtype(&spec, device)?;
    let Some(levels) = Streaming::of_run(&spec, &recipe, device) else { return Ok(()) };
    Ok(require_host_memory(&levels.within(memory_for_weights(device)?).host)?)
}

/// Returns the least memory that the weights of a run take on `device`.
fn least_weights(run: &ResolvedRecipe, device: Device) -> Result<ByteSize, Failure> {
    if device == Device::Cpu {
        return size_of_model(&run.model.path);
    }
    let offloaded = run.recipe.offloaded_by_auto(device);
    Ok(estimate_training(&run.spec, offloaded.as_ref().unwrap_or(&run.recipe), device).weights)
}
