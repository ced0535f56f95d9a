//! End of a run: its summary, and its result or the checkpoint of its pause.

use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::eval_metric_name;
use fleetune_shared::result_check::ResultCheck;
use fleetune_shared::{Notice, TrainSummary, TrainerEvent};
use serde::Serialize;

use super::progress::Run;
use super::summary::summary;
use crate::checkpoint::state::State;
use crate::training_labels::TrainingLabels;
use crate::{Observer, Result, best, checkpoint, report, result};

/// Content of a result's `report.json`.
#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    summary: TrainSummary,
    /// Tokens that common prompts saved in training, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    shared_tokens: Option<u64>,
}

impl Run<'_> {
    /// Ends a run that has no further step.
    pub(super) fn finish(mut self, observer: &mut dyn Observer) -> Result<TrainSummary> {
        if self.pauses() {
            let summary = self.summary();
            if let Some(occasion) = self.occasion() {
                self.save(occasion, observer)?;
            } else {
                self.write_checkpoint()?;
            }
            let folder = checkpoint::name_of(self.state.step);
            observer.event(TrainerEvent::Paused { folder, summary: summary.clone() });
            return Ok(summary);
        }
        self.choose_result(observer)?;
        self.answer_samples(observer);
        let training_answers = self.answer_training_rows(observer);
        let summary = self.summary();
        let Self { order, setup, model, .. } = &self;
        let shared_tokens = self.inputs.shared_prompts.map(|it| it.tokens).filter(|it| *it > 0);
        if let Some(saved) = shared_tokens {
            let message = format!(
                "common prompts saved {saved} of {} tokens, because rows that begin alike compute that \
                 beginning once",
                summary.tokens
            );
            observer.event(TrainerEvent::Log { message });
        }
        let Report { summary, .. } = report::publish(&order.out, |folder| {
            let _phase = Phase::begin("writing the result", 0);
            result::save(folder, order, setup, model)?;
            self.answers.write(folder)?;
            TrainingLabels::write(&training_answers, folder)?;
            Ok(Report { summary, shared_tokens })
        })?;
        best::remove(&order.out)?;
        observer.event(TrainerEvent::Finished { summary: summary.clone() });
        Ok(summary)
    }

    /// Logs an early stop, and restores the best model if the recipe requests it.
    fn choose_result(&mut self, observer: &mut dyn Observer) -> Result<()> {
        let State { step, steps_total, best_metric, .. } = self.state;
        let mut log = |message| observer.event(TrainerEvent::Log { message });
        let settings = &self.setup.recipe.evaluation;
        let Some(mark) = best_metric.best else { return Ok(()) };
        let name = eval_metric_name(&settings.best.metric);
        if step < steps_total {
            log(format!(
                "ended early after step {step} of {steps_total}: {} evaluations without a better {name} than {:.4} after \
                 step {}",
                best_metric.evaluations_without_improvement, mark.value, mark.step
            ));
        }
        if settings.best.load_at_end && mark.step != step {
            best::restore(&self.order.out, &mut self.model, &mut self.answers)?;
            log(format!(
                "the result is the model after step {}, {name} {:.4}",
                mark.step, mark.value
            ));
        }
        Ok(())
    }

    /// Answers the sample prompts with the result. Neither a stop nor a failure may cost that result,
    /// whose steps no checkpoint may have.
    fn answer_samples(&mut self, observer: &mut dyn Observer) {
        let Some(samples) = &self.setup.sample_answers else { return };
        let (recipe, base) = (&self.setup.recipe, self.answers.base.as_bytes());
        let needs_more = |lines: &str| ResultCheck::needs_more(recipe, lines.as_bytes(), base);
        let lines = &mut self.answers.current;
        if let Err(halt) = samples.of_result(&self.model, lines, needs_more, observer) {
            let why = halt.into_error(self.state.step);
            let lack = if lines.is_empty() { "no" } else { "only its first" };
            observer
                .notice(Notice::warning(format!("the result has {lack} sample answers: {why}")));
        }
    }

    /// Returns a classifier's answers to training rows if the check of its result is in doubt, and else nothing.
    /// A stop or a failure costs only these answers.
    fn answer_training_rows(&self, observer: &mut dyn Observer) -> String {
        let (own, base) = (self.answers.current.as_bytes(), self.answers.base.as_bytes());
        let labels = self.setup.training_labels.as_ref();
        let Some(labels) =
            labels.filter(|_| ResultCheck::doubts_learning(&self.setup.recipe, own, base))
        else {
            return String::new();
        };
        labels.answer(&self.model, observer).unwrap_or_else(|halt| {
            let why = halt.into_error(self.state.step);
            observer.notice(Notice::warning(format!(
                "the check of the result has no answers to training rows: {why}"
            )));
            String::new()
        })
    }

    /// Returns the summary for the current weights. It has the values of the last evaluation only if
    /// no step followed it.
    pub(super) fn summary_so_far(&self) -> TrainSummary {
        let best_metric = self.state.best_metric;
        let is_current = best_metric.step_last == Some(self.state.step);
        TrainSummary {
            eval_loss_last: best_metric.eval_loss_last.filter(|_| is_current),
            eval_metric: best_metric.metric_last.filter(|_| is_current),
            ..self.summary()
        }
    }

    fn summary(&self) -> TrainSummary {
        let Self { order, setup, model, source, state, timing, .. } = self;
        let (recipe, spec, plan) = (&setup.sized, model.spec(), setup.plan);
        let mut measured_batch = (source.largest_batch())
            .and_then(|largest| largest.measured_batch(spec, recipe, order.device, plan));
        // If the decoder of the tasks makes the peak, that tells nothing about a batch of training.
        measured_batch.take_if(|ran| setup.answering_beyond(ran.estimate).is_some());
        TrainSummary {
            seconds_waited_for_data: source.waited().as_secs_f64(),
            measured_batch,
            ..summary(order, setup, model, state, *timing)
        }
    }
}
