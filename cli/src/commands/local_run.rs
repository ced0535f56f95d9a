//! Runs of a recipe on this machine, for `train` and `generate`.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use fleetune_agent::TrainerOutcome;
use fleetune_agent::local::train_locally;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::{Samples, TrainOrder, TrainSummary, TrainerEvent};

use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{format_evaluation, format_metrics, shutdown_signal};
use crate::output::{Mode, Output, Progress, SamplePacer, first_samples};
use crate::recipe::served_models;

/// Shows the progress of a run and stops it on Ctrl-C.
pub(super) struct Watcher {
    progress: Progress,
    output: Output,
    total: u64,
    pacer: SamplePacer,
    /// Latest sample answers.
    pub(super) samples: Option<Samples>,
    /// Whether the run has completed a step.
    pub(super) has_trained: bool,
}

impl Watcher {
    pub(super) fn new(output: &Output, name: &str) -> Self {
        let (progress, pacer) = (Progress::steps(output, name), SamplePacer::default());
        Self { progress, output: *output, total: 0, pacer, samples: None, has_trained: false }
    }

    /// Trains in a child process, because input files may be untrusted and a crash must not end
    /// this process. The programs of rewards run in `recipe_folder`.
    pub(super) fn follow(
        &mut self,
        context: &Context,
        order: TrainOrder,
        recipe_folder: &Path,
    ) -> Result<TrainSummary, Failure> {
        let start = |error: std::io::Error| Failure::new("io", format!("the trainer: {error}"));
        let resumed_by =
            if order.recipe.kind().makes_rows() { "the same command" } else { "--resume latest" };
        let models = served_models(context, order.recipe.all_scorers())?;
        // A script reads only the error.
        let is_log_shown = self.output.mode == Mode::Table;
        let program = fleetune_agent::own_program();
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
            let training = train_locally(
                &program,
                order,
                recipe_folder,
                models,
                is_log_shown,
                stop,
                &mut on_event,
            );
            tokio::select! {
                ending = training => ending.map_err(start),
                () = twice_interrupted() => Err(Failure::Interrupted(None)),
            }
        })?;
        match ending {
            // A run on this machine has no order to pause.
            TrainerOutcome::Finished(summary) | TrainerOutcome::Paused { summary, .. } => {
                self.progress.clear();
                self.show_last_samples();
                Ok(*summary)
            }
            TrainerOutcome::Stopped => Err(Failure::Interrupted(Some(format!(
                "stopped after a checkpoint; {resumed_by} continues"
            )))),
            TrainerOutcome::Failed { kind, message } => Err(Failure::from_trainer(kind, message)),
        }
    }

    /// Prints the first completions of the last generation, unless the run has printed some already.
    fn show_last_samples(&self) {
        let samples = self.samples.as_ref().filter(|_| !self.output.is_verbose());
        if let Some(text) = samples.and_then(|it| first_samples(it, self.output.style_notes())) {
            self.output.note(&text);
        }
    }

    fn event(&mut self, event: TrainerEvent) {
        match event {
            TrainerEvent::Log { message } => self.output.log_line(&message),
            TrainerEvent::Started { step, steps_total } => {
                self.total = steps_total;
                self.progress.at(step, steps_total, "");
            }
            TrainerEvent::Step(metrics) => {
                self.has_trained |= metrics.step > 0;
                if let Some(text) = format_evaluation(&metrics) {
                    self.progress
                        .evaluated(metrics.step, &format!("step {}: {text}", metrics.step));
                }
                self.progress.at(metrics.step, self.total, &format_metrics(&metrics));
            }
            TrainerEvent::Samples { step, answers } => {
                let samples = self.samples.insert(Samples { step, answers });
                let style = self.output.style_notes();
                if self.output.is_verbose()
                    && let Some(text) = self.pacer.text(samples, style, Instant::now())
                {
                    self.progress.note(&text);
                }
            }
            TrainerEvent::Checkpoint { step, folder } => {
                if self.output.is_watched() && self.output.is_verbose() {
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
