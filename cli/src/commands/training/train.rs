//! `fleetune train`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use clap::Args;
use fleetune_agent::{TrainerOutcome, train_locally_with};
use fleetune_shared::{
    BestEvaluation, ResultScores, Samples, StepMetrics, TrainOrder, TrainSummary, TrainerEvent,
};
use serde_json::{Value, json};

use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::earlier::EarlierArgs;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{format_evaluation, format_metrics, shutdown_signal};
use crate::hub::ModelFiles;
use crate::output::{Output, Progress, SamplePacer, Show, Style, sanitize, seconds};
use crate::recipe::{RecipeOnDisk, ResolvedRecipe, SetArgs};

/// Trains a recipe on this machine, without a fleet. Ctrl-C writes a checkpoint and stops.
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
    earlier: EarlierArgs,
    /// Continue from a checkpoint's folder, or with `latest` from the newest one in --out, if there
    /// is one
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
        let files = if self.preview.is_some() { ModelFiles::Tokenizer } else { ModelFiles::All };
        block_on_to_the_end(disk.fetch(context, files))?;
        let resume_from =
            self.resume.zip(self.out.clone()).map(|(from, out)| match from.as_str() {
                "latest" => out,
                _ => PathBuf::from(from),
            });
        let begun = fleetune_train::resumed_recipe(resume_from.as_deref())?;
        disk.resumes = begun.is_some();
        let planned = ResolvedRecipe::new(&disk, disk.recipe()?)?;
        if let Some(rows) = self.preview {
            return crate::commands::check::preview::preview(&planned, rows, context);
        }
        let Some(out) = self.out else { return Err(Failure::usage("--out is missing")) };
        if matches!((out.canonicalize(), planned.model.path.canonicalize()), (Ok(out), Ok(base)) if out == base)
        {
            context.output.note(
                "warning: --out is the base's own folder, so the result replaces files of the base, \
                 such as its chat template; name another folder to keep the base as it is",
);
        }
        // The rows of a resumed run may follow the rules of an earlier version.
        if begun.is_none() {
            crate::commands::check::data::try_rewards(&planned, &context.output)?;
        }
        let device = self.device.resolve(&context.output);
        let planned = match begun {
            Some(begun) => planned.resuming(&begun)?,
            None => planned.for_device(device)?,
        };
        planned.announce(&context.output);
        let order = TrainOrder { resume_from, ..planned.order(out.clone(), device)? };
        let mut watcher = Watcher::new(&context.output, &order.recipe.name);
        let loads_best = order.recipe.evaluation.best.load_at_end;
        let summary = self.earlier.write_folder(&out, &context.output, || {
            watcher.follow(order, &disk.folder).inspect(|_| watcher.progress.clear())
        })?;
        context.output.show(&Trained {
            out: &out,
            summary: &summary,
            scores: ResultScores::of(&summary, loads_best, None)
                .with_steps(&evaluated_steps(&out)?),
            samples: watcher.samples.take(),
        })
    }
}

/// Reads the evaluated steps of a finished run, also those from before it was resumed.
fn evaluated_steps(out: &Path) -> Result<Vec<StepMetrics>, Failure> {
    let path = out.join("metrics.jsonl");
    let text = std::fs::read_to_string(&path)
        .map_err(|error| Failure::new("io", format!("{}: {error}", path.display())))?;
    let evaluated = text.lines().filter(|line| line.contains("\"eval_"));
    // A value that is not finite is written as `null`, and its step gives no scores.
    Ok(evaluated.filter_map(|line| serde_json::from_str(line).ok()).collect())
}

/// Shows the progress of a run and stops it on Ctrl-C.
struct Watcher {
    progress: Progress,
    output: Output,
    total: u64,
    pacer: SamplePacer,
    /// Latest sample answers.
    samples: Option<Samples>,
}

impl Watcher {
    fn new(output: &Output, name: &str) -> Self {
        let (progress, pacer) = (Progress::steps(output, name), SamplePacer::default());
        Self { progress, output: *output, total: 0, pacer, samples: None }
    }

    /// Trains in a child process, because input files may be untrusted and a crash must not end
    /// this process. The programs of rewards run in `recipe_folder`.
    fn follow(&mut self, order: TrainOrder, recipe_folder: &Path) -> Result<TrainSummary, Failure> {
        let start = |error: std::io::Error| Failure::new("io", format!("the trainer: {error}"));
        let program = std::env::current_exe().map_err(start)?;
        let interrupted = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&interrupted);
        let stop = async move {
            shutdown_signal().await;
            flag.store(true, Ordering::Relaxed);
        };
        let ending = block_on_to_the_end(async {
            let mut on_event = |event| {
                self.event(event);
                if interrupted.swap(false, Ordering::Relaxed) {
                    self.progress.note("stopping after a checkpoint; Ctrl-C again ends at once");
                }
            };
            let training = train_locally_with(&program, order, recipe_folder, stop, &mut on_event);
            tokio::select! {
                ending = training => ending.map_err(start),
                () = twice_interrupted() => Err(Failure::Interrupted(None)),
            }
        })?;
        match ending {
            // A run on this machine has no order to pause.
            TrainerOutcome::Finished(summary) | TrainerOutcome::Paused { summary, .. } => {
                Ok(*summary)
            }
            TrainerOutcome::Stopped => Err(Failure::Interrupted(Some(
                "stopped after a checkpoint; --resume latest continues".into(),
            ))),
            TrainerOutcome::Failed { kind, message } => Err(Failure::from_trainer(kind, message)),
        }
    }

    fn event(&mut self, event: TrainerEvent) {
        match event {
            TrainerEvent::Log { message } => self.progress.note(&sanitize(&message)),
            TrainerEvent::Started { step, steps_total } => {
                self.total = steps_total;
                self.progress.at(step, steps_total, "");
            }
            TrainerEvent::Step(metrics) => {
                if let Some(text) = format_evaluation(&metrics) {
                    self.progress.note(&format!("step {}: {text}", metrics.step));
                }
                self.progress.at(metrics.step, self.total, &format_metrics(&metrics));
            }
            TrainerEvent::Samples { step, answers } => {
                let samples = self.samples.insert(Samples { step, answers });
                let style = self.output.style_notes();
                if let Some(text) = self.pacer.text(samples, style, Instant::now()) {
                    self.progress.note(&text);
                }
            }
            TrainerEvent::Checkpoint { step, folder } => {
                if self.output.is_watched() {
                    self.progress.note(&format!("checkpoint of step {step} in {folder}"));
                }
            }
            TrainerEvent::Progress { .. }
            | TrainerEvent::Peak { .. }
            | TrainerEvent::Paused { .. }
            | TrainerEvent::Finished { .. }
            | TrainerEvent::Failed { .. } => {}
        }
    }
}

/// Returns after the second Ctrl-C. SIGHUP does not count, because a closed terminal may send
/// several.
async fn twice_interrupted() {
    for _ in 0..2 {
        if tokio::signal::ctrl_c().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Result of a local training run.
struct Trained<'a> {
    out: &'a Path,
    summary: &'a TrainSummary,
    scores: ResultScores,
    samples: Option<Samples>,
}

impl Show for Trained<'_> {
    fn table(&self, _style: Style) -> String {
        let s = self.summary;
        let (name, first, last, evaluated) = match s.rewards {
            Some(it) => ("reward", it.reward_first, it.reward, self.scores.reward()),
            None => ("loss", s.loss_first, s.loss_last, self.scores.loss()),
        };
        let held_out = evaluated.map(|value| format!(", held-out {value:.4}"));
        let best = s.best.as_ref().map(|BestEvaluation { step, metric, value }| {
            let kept = if *step == self.scores.step { "kept" } else { "not kept" };
            format!(" (best {metric} {value:.4} after step {step}, {kept})")
        });
        let held_out: String = held_out.into_iter().chain(best).collect();
        format!(
            "{} steps in {}, {name} {first:.4} → {last:.4}{held_out}, {:.0} tokens/s, {} at its peak\n{}",
            s.steps,
            seconds(s.seconds),
            s.tokens_per_second,
            s.memory_bytes_peak,
            self.out.display()
        )
    }

    fn json(&self) -> Value {
        let mut value = json!({"path": self.out, "summary": self.summary, "scores": self.scores});
        if let Some(samples) = &self.samples {
            value["samples"] = json!(samples);
        }
        value
    }

    fn quiet(&self) -> String {
        self.out.display().to_string()
    }
}
