//! Number of a run's evaluations, by what one costs beside the training.

use fleetune_estimate::evaluation_cost::evaluation_cost;
use fleetune_shared::recipe::is_metric_of_labels;
use fleetune_shared::{Device, Recipe};

/// Answers in a decoding pass. Short ones reach 64 on a GPU, and a CPU has 8.
const ANSWERS_PER_PASS: f64 = 16.0;
/// Part of the time of training that evaluations may add.
const SHARE: f64 = 0.1;
/// Part of the time of training above which one evaluation's answers are too slow. The base answers too.
const ANSWERS_SHARE_MAX: f64 = 0.25;
/// Decoding passes for the sample answers of one model, which a run without scored answers gives.
const SAMPLE_PASSES: f64 = 200.0;
/// Fewest evaluations of a run that has that many steps, whatever they cost: one for each of the usual
/// three epochs. With fewer, the best weights could hardly be chosen. Answers with streamed blocks are
/// the exception: each decoding pass copies the blocks, so that three evaluations could take longer than the training.
const FEWEST: u64 = 3;
/// Time of sampling a completion, as a part of the time of sampling it and training on it.
const SAMPLING_SHARE: f64 = 0.5;
/// Evaluations that make a good curve. Cheap ones are up to 2.5 times as many, for a round interval.
const ENOUGH: u64 = 10;

/// Sizes of the rows that an evaluation reads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Validation {
    pub(super) rows: u64,
    /// Rows that get an answer, if the recipe generates any: those above, or those of `eval_tasks`.
    pub(super) tasks: u64,
    /// Mean tokens of a row. Training rows have as many.
    pub(super) row_tokens: f64,
    /// Mean tokens of its answer.
    pub(super) answer_tokens: f64,
    /// Whether a few rows of small classes decide macro F1.
    pub(super) has_few_of_small_classes: bool,
}

impl Validation {
    /// Returns the tokens of training that take as long as one evaluation of `recipe`.
    fn cost(&self, recipe: &Recipe, device: Device, answer_factor: f64) -> f64 {
        let tokens = self.rows as f64 * self.row_tokens;
        let Some(tasks) = &recipe.evaluation.tasks else {
            return evaluation_cost(device, tokens, 0.0);
        };
        // The last passes wait for the longest answer.
        let passes =
            self.tasks as f64 * self.answer_tokens / ANSWERS_PER_PASS + tasks.max_new_tokens as f64;
        evaluation_cost(
            device,
            tokens + self.tasks as f64 * self.row_tokens,
            answer_factor * passes,
        )
    }

    /// Returns the tokens that `steps` steps of `recipe` train.
    fn trained_tokens(&self, recipe: &Recipe, steps: u64) -> f64 {
        let step_rows = (recipe.batching.micro_batch * recipe.batching.accumulation) as f64;
        steps as f64 * step_rows * self.row_tokens
    }

    /// Returns whether streamed blocks make one evaluation of `recipe` slow beside its `steps`, and slower than
    /// the sample answers that the run would give instead.
    pub(super) fn has_slow_answers(
        &self,
        recipe: &Recipe,
        device: Device,
        answer_factor: f64,
        steps: u64,
    ) -> bool {
        let samples = evaluation_cost(device, 0.0, answer_factor * SAMPLE_PASSES);
        let most = samples.max(ANSWERS_SHARE_MAX * self.trained_tokens(recipe, steps));
        answer_factor > 1.0 && self.cost(recipe, device, answer_factor) > most
    }

    /// Returns the steps between two evaluations of a run of `recipe` that has `steps` steps. Streamed blocks
    /// make a decoding pass cost `answer_factor` times as many tokens of training.
    ///
    /// For example, 900 rows of 200 tokens train 540,000 tokens in three epochs. The loss of 100 more rows
    /// costs 8,000, so the run gets six evaluations.
    pub(super) fn interval(
        &self,
        recipe: &Recipe,
        device: Device,
        answer_factor: f64,
        steps: u64,
    ) -> u64 {
        if let Some(generation) = recipe.objective.online().map(|online| online.generation) {
            let allowed = SHARE * steps as f64 * generation.step_answers as f64;
            let cost = SAMPLING_SHARE * self.rows.max(1) as f64 * generation.group_eval as f64;
            return steps
                .div_ceil(((allowed / cost) as u64).max(FEWEST))
                .max(round_interval(steps));
        }
        // One lucky row would choose the weights, often those of an early step at a high learning rate.
        if is_metric_of_labels(&recipe.evaluation.best.metric) && self.has_few_of_small_classes {
            return steps;
        }
        let mut allowed = SHARE * self.trained_tokens(recipe, steps);
        let generates = recipe.evaluation.tasks.is_some();
        if !generates {
            // The copies for the sample answers of the base and of the result.
            allowed -= evaluation_cost(device, 0.0, (answer_factor - 1.0) * 2.0 * SAMPLE_PASSES);
        }
        let affordable = (allowed / self.cost(recipe, device, answer_factor).max(1.0)) as u64;
        let fewest = if generates && answer_factor > 1.0 { 1 } else { FEWEST };
        steps.div_ceil(affordable.max(fewest)).max(round_interval(steps))
    }
}

/// Returns the longest interval of 1, 2 or 5 times a power of ten that gives [`ENOUGH`] evaluations.
fn round_interval(steps: u64) -> u64 {
    let most = (steps / ENOUGH).max(1);
    let unit = 10_u64.pow(most.ilog10());
    [5, 2].into_iter().map(|times| times * unit).find(|it| *it <= most).unwrap_or(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validation(rows: u64) -> Validation {
        Validation {
            rows,
            tasks: rows,
            row_tokens: 200.0,
            answer_tokens: 140.0,
            ..Validation::default()
        }
    }

    fn interval(rows: u64, keys: &str, steps: u64) -> u64 {
        let start = "model_name_or_path: m\ndataset_name: d\ntest_split_size: 1";
        let text = format!("{start}\nper_device_train_batch_size: 15\n{keys}");
        validation(rows).interval(&Recipe::read(&text).unwrap(), Device::Cuda, 1.0, steps)
    }

    #[test]
    fn cheap_evaluations_give_a_curve() {
        let steps = [3, 63, 189, 640, 62_500];
        assert_eq!(steps.map(|steps| interval(1, "", steps)), [1, 5, 10, 50, 5000]);
    }

    #[test]
    fn answers_of_streamed_blocks_may_leave_one_evaluation() {
        let keys = "model_name_or_path: m\ndataset_name: d\ntest_split_size: 1\npredict_with_generate: true";
        let validation = validation(100);
        let recipe = Recipe::read(keys).unwrap();
        let interval = |factor| validation.interval(&recipe, Device::Cuda, factor, 180);
        assert_eq!([1.0, 25.0].map(interval), [60, 180]);
    }

    #[test]
    fn macro_f1_of_a_few_rows_chooses_no_step() {
        let keys = "model_name_or_path: m\ndataset_name: d\ntest_split_size: 1\npredict_with_generate: true";
        let interval = |(metric, has_few_of_small_classes)| {
            let recipe = Recipe::read(&format!("{keys}\nmetric_for_best_model: {metric}")).unwrap();
            let validation = Validation { has_few_of_small_classes, ..validation(100) };
            validation.interval(&recipe, Device::Cuda, 1.0, 180)
        };
        let cases = [("macro_f1", true), ("macro_f1", false), ("exact_match", true)];
        assert_eq!(cases.map(interval), [180, 60, 60]);
    }

    #[test]
    fn dear_evaluations_are_rare_but_never_fewer_than_three() {
        let answered = "predict_with_generate: true\neval_max_new_tokens: 512";
        assert_eq!(interval(100, "", 180), 30);
        assert_eq!(interval(100, answered, 180), 60);
        assert_eq!(interval(100, answered, 1800), 150);
        assert_eq!(interval(100, answered, 2), 1);
    }
}
