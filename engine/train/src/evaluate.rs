//! Evaluation of the model on held-out rows.

use fleetune_data::batch::TokenBatch;
use fleetune_data::{Dataset, Loader};
use fleetune_model::{Model, Trainable};
use fleetune_shared::recipe::metric::selects_by_tasks;
use fleetune_shared::recipe::{
    Batching, EvalStrategy, Evaluation, Objective, Sampling, eval_metric_name,
};
use fleetune_shared::{Recipe, TrainerEvent};

use super::Observer;
use super::objective_runner::{ObjectiveRunner, Weights};
use crate::parallel::Gpus;
use crate::passes::{Passes, Task, Totals};
use crate::result_cache::{CacheKey, ResultCache};
use crate::step_source::{GradientHook, Halt, Metrics};
use crate::{EngineError, Result};

/// Metric name of the loss per supervised token, pair or completion.
pub(super) const EVAL_LOSS: &str = "eval_loss";

/// Checks that an evaluation computes `metric_for_best_model`.
pub(super) fn check_metric(
    settings: &Evaluation,
    objective_runner: &ObjectiveRunner<'_>,
) -> Result<()> {
    let metric = eval_metric_name(&settings.best.metric);
    let measured = objective_runner.metrics().iter().map(|name| eval_metric_name(name));
    let measured: Vec<String> = std::iter::once(EVAL_LOSS.to_owned()).chain(measured).collect();
    if !(measured.contains(&metric) || settings.tasks.is_some() && selects_by_tasks(settings)) {
        return Err(EngineError::input(format!(
            "recipe: `metric_for_best_model` is {:?}, expected `{}`, which is what evaluation measures",
            settings.best.metric,
            measured.join("`, `")
        )));
    }
    Ok(())
}

/// Returns the rows of an evaluation's micro-batch, if each has at most `longest` tokens.
///
/// The memory estimate covers a micro-batch of training. So one of an evaluation has no more tokens,
/// unless it is split into sub-batches of `piece` tokens, or its size changes the loss.
fn rows_per_pass(recipe: &Recipe, longest: usize, piece: Option<usize>) -> usize {
    let most = recipe.evaluation.micro_batch;
    if piece.is_some() || recipe.objective.couples_rows() {
        return most;
    }
    let trained = recipe.batching.micro_batch;
    (trained * recipe.data.max_length / longest.max(1)).max(trained).min(most)
}

/// Evaluates a model on the held-out rows, always in the same order.
pub(super) struct Evaluator<'a> {
    data: &'a Dataset,
    rows: Loader,
    objective: &'a Objective,
    /// Objective that the evaluation computes.
    pub(super) objective_runner: ObjectiveRunner<'a>,
}

impl<'a> Evaluator<'a> {
    /// Creates an evaluator. With `shared_tokens`, it [shares prompts](share_prompts).
    ///
    /// # Errors
    /// [`EngineError::input`] for a `metric_for_best_model` that the evaluation does not compute.
    pub(super) fn new(
        recipe: &'a Recipe,
        rows: &'a Dataset,
        piece: Option<usize>,
        shared_tokens: Option<usize>,
    ) -> Result<Self> {
        let objective_runner = ObjectiveRunner::new(&recipe.objective, rows)?;
        check_metric(&recipe.evaluation, &objective_runner)?;
        let longest = (0..rows.len()).map(|i| rows.tokens_of(i)).max().unwrap_or(0);
        let micro_batch = rows_per_pass(recipe, longest, piece);
        // Rows that are too long for one micro-batch may fit one pass if they share a prompt.
        let accumulation = recipe.evaluation.micro_batch.div_ceil(micro_batch);
        let batching = Batching { micro_batch, accumulation };
        let data = rows;
        let mut rows = Loader::new(data, batching, Sampling::Sequential, 0).with_sub_batches(piece);
        if let Some(tokens) = shared_tokens {
            rows.share_prompts(tokens)?;
        }
        Ok(Self { data, rows, objective: &recipe.objective, objective_runner })
    }

    /// Returns the largest micro-batch of an evaluation, and any that has more of images.
    pub(super) fn largest(&self) -> Result<Vec<TokenBatch>> {
        Ok(std::iter::once(self.rows.longest_batch()?).chain(self.rows.image_batch()?).collect())
    }

    /// Returns the passes of a task on its rows.
    pub(super) fn passes<'p>(&'p mut self, task: Task, each: GradientHook<'p>) -> Passes<'p, 'a> {
        let runner = &mut self.objective_runner;
        Passes {
            task,
            runner,
            rows: &self.rows,
            regroups: task.regroups(self.objective, false),
            each,
        }
    }

    /// Runs a task on all rows. Returns its sums, and the units of the loss.
    fn run(
        &mut self,
        task: Task,
        model: &mut Model,
        gpus: &mut Gpus,
        observer: &mut dyn Observer,
    ) -> Result<(Totals, usize), Halt> {
        let (mut rows, mut steps) = (self.rows.clone(), self.rows.steps_per_epoch());
        let (mut totals, mut units, mut keep) = (Totals::default(), 0, |_: &mut Trainable| Ok(()));
        let mut passes = self.passes(task, &mut keep);
        while let Some(batches) = gpus.next_round(&mut rows, &mut steps)? {
            gpus.run(&mut passes, model, &batches, &mut totals, observer)?;
            units += batches.iter().map(|batch| passes.runner.units(batch)).sum::<usize>();
        }
        Ok((totals, units))
    }

    /// Keeps the references of all rows. The model must have its initial weights.
    pub(super) fn keep_references(
        &mut self,
        model: &mut Model,
        gpus: &mut Gpus,
        observer: &mut dyn Observer,
    ) -> Result<(), Halt> {
        self.run(Task::References { of_held_out: true }, model, gpus, observer).map(drop)
    }

    /// Does [`Self::evaluate`] with initial weights on one GPU, or takes its results from `cache`.
    pub(super) fn evaluate_cached(
        &mut self,
        model: &mut Model,
        recipe: &Recipe,
        cache: &ResultCache,
        observer: &mut dyn Observer,
    ) -> Result<Metrics, Halt> {
        let (mut passes, mut rows) = (CacheKey::default(), self.rows.clone());
        passes.add((&recipe.objective, self.data.hash()));
        for _ in 0..rows.steps_per_epoch() {
            rows.next_batches()?.iter().for_each(|batch| passes.add_batch(batch));
        }
        let entry = cache.metrics(passes);
        if let Some(metrics) = entry.read_metrics() {
            self.keep_references(model, &mut Gpus::default(), observer)?;
            let message = "the metrics of `eval_on_start` are from the cache".into();
            observer.event(TrainerEvent::Log { message });
            return Ok(metrics);
        }
        let metrics = self.evaluate(model, Weights::Initial, &mut Gpus::default(), observer)?;
        entry.write_metrics(&metrics);
        Ok(metrics)
    }

    /// Evaluates the model on all rows and returns the metrics.
    ///
    /// The loss is summed over all rows and divided once, by the number of supervised tokens or
    /// completions, as in training. transformers instead averages the means of micro-batches. Only
    /// one logits chunk is in memory at a time.
    pub(super) fn evaluate(
        &mut self,
        model: &mut Model,
        weights: Weights,
        gpus: &mut Gpus,
        observer: &mut dyn Observer,
    ) -> Result<Metrics, Halt> {
        let (Totals { loss, metrics }, units) =
            self.run(Task::Validation(weights), model, gpus, observer)?;
        if units == 0 {
            return Err(Halt::Error(EngineError::input(
                "none of the validation rows has a supervised token, so there is nothing to evaluate",
            )));
        }
        let more =
            metrics.means().into_iter().map(|(name, value)| (eval_metric_name(&name), value));
        Ok(more.chain([(EVAL_LOSS.into(), loss / units as f64)]).collect())
    }
}

/// Returns whether an evaluation is due after `step`. The model after the last step is always
/// evaluated, unless evaluation is disabled.
pub(super) fn is_due(settings: &Evaluation, step: u64, epoch_done: bool, last: bool) -> bool {
    match settings.strategy {
        EvalStrategy::No => false,
        EvalStrategy::Steps => last || step.is_multiple_of(settings.steps),
        EvalStrategy::Epoch => last || epoch_done,
    }
}

#[cfg(test)]
mod tests {
    fn is_due(keys: &str, epoch_ends: &[u64], total: u64) -> Vec<u64> {
        let text = format!("model_name_or_path: m\ndataset_name: d\ntest_split_size: 2\n{keys}");
        let recipe = fleetune_shared::Recipe::read(&text).unwrap();
        let settings = recipe.evaluation;
        let asked = (1..=total).filter(|step| {
            super::is_due(&settings, *step, epoch_ends.contains(step), *step == total)
        });
        asked.collect()
    }

    #[test]
    fn evaluation_follows_its_strategy() {
        assert_eq!(is_due("eval_strategy: steps\neval_steps: 3", &[5], 10), [3, 6, 9, 10]);
        assert_eq!(is_due("eval_strategy: epoch", &[4, 8], 10), [4, 8, 10]);
        assert_eq!(is_due("", &[4], 6), [4, 6], "validation rows are there to be asked");
        assert!(is_due("eval_strategy: no", &[4], 6).is_empty());
    }

    #[test]
    fn a_pass_has_no_more_tokens_than_one_of_training() {
        let rows = |keys: &str, longest: usize, piece: Option<usize>| {
            let start = "model_name_or_path: m\ndataset_name: d\nmax_length: 1000";
            let text = format!("{start}\nper_device_train_batch_size: 2\n{keys}");
            super::rows_per_pass(&fleetune_shared::Recipe::read(&text).unwrap(), longest, piece)
        };
        assert_eq!([1000, 600, 10].map(|longest| rows("", longest, None)), [2, 3, 8]);
        assert_eq!(rows("task: dpo", 2000, None), 2);
        assert_eq!([rows("", 1000, Some(1024)), rows("task: kto", 1000, None)], [8, 8]);
    }
}
