//! Metrics of evaluations, and the one by which a sweep ranks its trials.

use serde::Deserialize;

use super::enums::FinetuningTask;
use super::file::RecipeKeys;
use super::known_metrics::KnownMetric;
use super::settings::Evaluation;
use super::sweep::{SweepGoal, SweepValues};

const EVAL_LOSS: &str = "eval_loss";
const EVAL_REWARD: &str = "eval_reward";
const ACCURACIES: &str = "eval_rewards/accuracies";
const MARGINS: &str = "eval_rewards/margins";
const CHOSEN: &str = "eval_rewards/chosen";
const REJECTED: &str = "eval_rewards/rejected";

/// Metrics of `eval_tasks`, each with its name in `fleetune eval`.
pub const TASK_METRICS: [(&str, &str); 4] = [
    ("eval_acc", "acc"),
    ("eval_acc_norm", "acc_norm"),
    ("eval_exact_match", "exact_match"),
    ("eval_tasks_loss", "loss"),
];

/// Metric of tasks whose answers are labels.
const MACRO_F1: (&str, &str) = ("eval_macro_f1", "macro_f1");

/// Metrics of validation with tools. Training steps and `fleetune eval` report them without `eval_`.
pub(super) const TOOL_METRICS: [&str; 4] = [
    "eval_tools/call_frequency",
    "eval_tools/failure_frequency",
    "eval_tools/turns",
    "eval_tools/unanswered_ratio",
];

/// Iterates over [`TASK_METRICS`] and the metric of labels.
pub fn task_metrics() -> impl Iterator<Item = (&'static str, &'static str)> {
    TASK_METRICS.into_iter().chain([MACRO_F1])
}

/// Returns whether a metric, by its full name, is one of [`task_metrics`].
#[must_use]
pub fn is_task_metric(metric: &str) -> bool {
    task_metrics().any(|(name, _)| name == metric)
}

/// Returns whether a score of `fleetune eval` comes from probabilities, so that nothing is generated
/// for it.
#[must_use]
pub fn is_likelihood_score(score: &str) -> bool {
    matches!(score, "acc" | "acc_norm" | "loss" | "perplexity")
}

/// Returns whether a scorer may have this name. No other metric has it in any letter case, and no
/// key in the output of `fleetune eval`.
pub(super) fn is_free_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let of_output =
        ["adapter", "analysis", "base", "contrasts", "difference", "perplexity", "rows"];
    // Only reward models report `accuracy`, and they have no scorers.
    let is_known = name != "accuracy" && KnownMetric::named(&eval_metric_name(&name)).is_some();
    !(is_known
        || of_output.contains(&name.as_str())
        || name.starts_with("eval_")
        || name.contains('/'))
}

/// Returns whether a metric, by its full name, can be that of an entry of `scorers`.
#[must_use]
pub fn is_scorer_metric(metric: &str) -> bool {
    metric.strip_prefix("eval_").is_some_and(is_free_name)
}

/// Returns whether a metric of tasks or of a scorer selects the best model. Its values are often
/// equal, and the held-out loss then decides.
#[must_use]
pub fn selects_by_tasks(settings: &Evaluation) -> bool {
    let metric = eval_metric_name(&settings.best.metric);
    is_task_metric(&metric) || settings.tasks.is_some() && is_scorer_metric(&metric)
}

impl Evaluation {
    /// Returns whether evaluations decide which step's weights are the result.
    #[must_use]
    pub fn selects_result(&self) -> bool {
        self.best.load_at_end || self.early_stopping.is_some()
    }
}

impl FinetuningTask {
    /// Returns the metrics of an evaluation that can select the best model or trial.
    #[must_use]
    pub fn eval_metrics(self) -> &'static [&'static str] {
        match self {
            Self::Sft => &[EVAL_LOSS],
            Self::Loop => &[],
            Self::Dpo | Self::Orpo | Self::Cpo | Self::Simpo => {
                &[EVAL_LOSS, ACCURACIES, MARGINS, CHOSEN, REJECTED]
            }
            // An accuracy needs pairs.
            Self::Kto => &[EVAL_LOSS, MARGINS, CHOSEN, REJECTED],
            Self::Reward => &[EVAL_LOSS, "eval_accuracy", "eval_margin"],
            Self::Grpo | Self::Rloo | Self::OnlineDpo | Self::Ppo | Self::Generate => {
                &[EVAL_REWARD]
            }
        }
    }
}

/// Returns the full name of a metric. Like transformers, it accepts `loss` for `eval_loss`.
#[must_use]
pub fn eval_metric_name(metric: &str) -> String {
    if metric.starts_with("eval_") { metric.to_owned() } else { format!("eval_{metric}") }
}

/// Returns whether `metric` needs tasks whose answers are labels.
#[must_use]
pub fn is_metric_of_labels(metric: &str) -> bool {
    eval_metric_name(metric) == MACRO_F1.0
}

/// Returns the reward whose mean on held-out rows a metric is: `NAME` of `eval_rewards/NAME/mean`.
#[must_use]
pub fn reward_of_metric(metric: &str) -> Option<&str> {
    metric.strip_prefix("eval_rewards/")?.strip_suffix("/mean")
}

/// Returns the default of `greater_is_better`, which is that of transformers but for faults of calls.
pub(super) fn greater_is_better(metric: &str) -> bool {
    let faults = ["loss", "tools/failure_frequency", "tools/unanswered_ratio"];
    !faults.iter().any(|end| metric.ends_with(end))
}

/// Metric and direction by which the trials of a sweep are compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ranking {
    /// Full name of the metric.
    pub metric: String,
    /// Direction in which it improves.
    pub goal: SweepGoal,
}

impl Ranking {
    /// Returns a metric with the direction in which training moves it.
    #[must_use]
    pub fn by(metric: &str) -> Self {
        Self { metric: metric.into(), goal: goal(greater_is_better(metric) && metric != REJECTED) }
    }
}

fn goal(greater_is_better: bool) -> SweepGoal {
    if greater_is_better { SweepGoal::Maximize } else { SweepGoal::Minimize }
}

impl RecipeKeys {
    /// Returns the ranking that a recipe asks for. The keys of its `sweep` take precedence over
    /// `metric_for_best_model` and `greater_is_better`.
    #[must_use]
    pub fn requested_ranking(&self) -> Ranking {
        let sweep = self.sweep.as_ref();
        let own = self.metric_for_best_model.as_deref();
        let own = own.map_or_else(|| self.first_metric(), eval_metric_name);
        let metric = sweep.and_then(|sweep| sweep.metric.as_deref()).unwrap_or(&own);
        let usual = Ranking::by(&eval_metric_name(metric));
        let own_goal = if usual.metric == own { self.greater_is_better.map(goal) } else { None };
        Ranking {
            goal: sweep.and_then(|sweep| sweep.goal).or(own_goal).unwrap_or(usual.goal),
            ..usual
        }
    }

    /// Returns the ranking of the values that trials report. A stored sweep may ask for a metric
    /// that its trials do not measure; they report their loss.
    #[must_use]
    pub fn ranking(&self) -> Ranking {
        let requested = self.requested_ranking();
        if !self.holds_out_rows() {
            Ranking::by("loss")
        } else if self.can_measure(&requested.metric) {
            requested
        } else {
            Ranking::by(&self.first_metric())
        }
    }

    /// Returns the default of `metric_for_best_model`.
    #[must_use]
    pub fn first_metric(&self) -> String {
        match self.scorer_metrics().into_iter().next() {
            Some(metric) if !self.has_rewards() => metric,
            _ => self.default_metric().into(),
        }
    }

    /// Returns the default of `metric_for_best_model` without `scorers`.
    #[must_use]
    pub fn default_metric(&self) -> &'static str {
        if self.has_rewards() { EVAL_REWARD } else { EVAL_LOSS }
    }

    /// Returns whether the recipe or its sweep has `rewards`, or an environment in their place.
    #[must_use]
    pub fn has_rewards(&self) -> bool {
        let is_online = self.task.is_some_and(FinetuningTask::is_online);
        self.rewards.is_some()
            || self.swept("rewards").is_some()
            || is_online && self.has_environment()
    }

    fn has_environment(&self) -> bool {
        self.environment_factory.is_some() || self.swept("environment_factory").is_some()
    }

    /// Returns whether the recipe or its sweep has a tool or an environment.
    fn has_tools(&self) -> bool {
        let has_functions = self.tools.as_ref().is_some_and(|entries| !entries.is_empty());
        has_functions || self.swept("tools").is_some() || self.has_environment()
    }

    /// Returns whether a metric is one of [`Self::eval_metrics`], that of a scorer, or the mean of a
    /// single reward. Only the validation of a trial tells whether it has a reward of that name.
    #[must_use]
    pub fn can_measure(&self, metric: &str) -> bool {
        self.eval_metrics().contains(&metric)
            || self.scorer_metrics().iter().any(|it| it == metric)
            || (self.has_rewards() && reward_of_metric(metric).is_some())
    }

    /// Returns the values that the recipe's sweep gives to a key.
    #[must_use]
    pub fn swept(&self, key: &str) -> Option<&SweepValues> {
        self.sweep.as_ref()?.parameters.get(key)
    }

    /// Returns the seeds over whose mean the sweep ranks; none if it ranks single trials.
    #[must_use]
    pub fn averaged_seeds(&self) -> &[serde_json::Value] {
        let seeds = self.swept("seed").and_then(SweepValues::choices).unwrap_or_default();
        let by_default = self.default_since(2, seeds.len() > 1, false);
        if self.sweep_mean_over_seeds.unwrap_or(by_default) { seeds } else { &[] }
    }

    /// Returns whether the trials of the sweep get their own values of a key.
    #[must_use]
    pub fn varies(&self, key: &str) -> bool {
        let is_tied = self.sweep_tied_keys.as_ref().is_some_and(|tied| tied.contains_key(key));
        is_tied || self.swept(key).is_some()
    }

    /// Returns the recipe without its sweep and the keys beside it. If it has no sweep, those stay
    /// for validation to refuse.
    #[must_use]
    pub fn without_sweep(self) -> Self {
        if self.sweep.is_none() {
            return self;
        }
        Self {
            sweep: None,
            sweep_grow: None,
            sweep_mean_over_seeds: None,
            sweep_prune_by_loss: None,
            sweep_tied_keys: None,
            sweep_visions: None,
            ..self
        }
    }

    /// Returns whether the recipe or its sweep names rows for evaluations.
    #[must_use]
    pub fn holds_out_rows(&self) -> bool {
        self.test_split_size.is_some()
            || self.eval_dataset.is_some()
            || self.swept("test_split_size").or(self.swept("eval_dataset")).is_some()
    }

    /// Returns the metrics that all tasks of the recipe's sweep measure.
    #[must_use]
    pub fn eval_metrics(&self) -> Vec<&'static str> {
        let listed = self.swept("task").and_then(SweepValues::choices).unwrap_or_default();
        // An unknown task is reported with its trial.
        let mut tasks = listed.iter().flat_map(FinetuningTask::deserialize);
        let mut metrics = tasks.next().or(self.task).unwrap_or_default().eval_metrics().to_vec();
        tasks.for_each(|task| metrics.retain(|metric| task.eval_metrics().contains(metric)));
        let has_tasks = self.predict_with_generate == Some(true)
            || self.has_scorers()
            || self.eval_tasks.is_some()
            || self.swept("eval_tasks").is_some();
        if has_tasks {
            metrics.extend(task_metrics().map(|(name, _)| name));
        }
        if self.has_tools() && (has_tasks || self.has_rewards()) {
            metrics.extend(TOOL_METRICS);
        }
        metrics
    }

    /// Returns the recipe without its sweep, with the keys that make a trainer report and select by
    /// [`Self::ranking`]. It adds no key whose default is right, so that checkpoints still match.
    #[must_use]
    pub fn for_trials(&self) -> Self {
        let Ranking { metric, goal } = self.ranking();
        let file = self.clone().without_sweep();
        let Some(sweep) = &self.sweep else { return file };
        let greater = goal == SweepGoal::Maximize;
        let has_direction = sweep.goal.is_some()
            || file.greater_is_better.is_some()
            || greater != greater_is_better(&metric);
        let written = sweep.metric.clone().or(file.metric_for_best_model);
        Self {
            metric_for_best_model: written.filter(|name| eval_metric_name(name) == metric),
            greater_is_better: has_direction.then_some(greater),
            ..file
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SweepGoal::{Maximize, Minimize};
    use super::*;
    use crate::Recipe;

    fn file(keys: &str, sweep: &str) -> RecipeKeys {
        let base = "model_name_or_path: m\ndataset_name: d\neval_dataset: e";
        RecipeKeys::read(&format!("{base}\n{keys}\nsweep: {{{sweep} parameters: {{r: [1]}}}}"))
            .unwrap()
    }

    #[test]
    fn sweep_and_trainer_have_one_metric_and_direction() {
        for (keys, sweep, metric, goal) in [
            ("", "", EVAL_LOSS, Minimize),
            ("", "metric: loss,", EVAL_LOSS, Minimize),
            ("", "metric: rewards/accuracies,", ACCURACIES, Maximize),
            ("", "metric: rewards/rejected,", REJECTED, Minimize),
            ("", "metric: rewards/margins, goal: minimize,", MARGINS, Minimize),
            ("metric_for_best_model: eval_rewards/accuracies", "", ACCURACIES, Maximize),
            (
                "metric_for_best_model: rewards/chosen\ngreater_is_better: false",
                "",
                CHOSEN,
                Minimize,
            ),
            ("greater_is_better: false", "metric: rewards/margins,", MARGINS, Maximize),
            (
                "metric_for_best_model: rewards/margins\ngreater_is_better: true",
                "metric: eval_loss,",
                EVAL_LOSS,
                Minimize,
            ),
            ("", "metric: bleu, goal: maximize,", EVAL_LOSS, Minimize),
        ] {
            let file = file(&format!("task: dpo\n{keys}"), sweep);
            assert_eq!(file.ranking(), Ranking { metric: metric.into(), goal }, "{keys} {sweep}");
            let best = Recipe::try_from(file.for_trials()).unwrap().evaluation.best;
            assert_eq!(eval_metric_name(&best.metric), metric, "{keys} {sweep}");
            assert_eq!(best.greater_is_better, goal == Maximize, "{keys} {sweep}");
        }
    }

    const GRPO: &str = "task: grpo\nrewards: [{expression: '1', name: short}]";

    #[test]
    fn rewards_are_maximised_in_sum_or_by_name() {
        const SHORT: &str = "eval_rewards/short/mean";
        for (key, sweep, metric) in [
            ("", "", EVAL_REWARD),
            ("", "metric: reward,", EVAL_REWARD),
            ("", "metric: rewards/short/mean,", SHORT),
            ("metric_for_best_model: eval_rewards/short/mean", "", SHORT),
        ] {
            let file = file(&format!("{GRPO}\n{key}"), sweep);
            assert_eq!(file.ranking(), Ranking { metric: metric.into(), goal: Maximize });
            let best = Recipe::try_from(file.for_trials()).unwrap().evaluation.best;
            assert_eq!(eval_metric_name(&best.metric), metric);
            assert!(best.greater_is_better, "{key} {sweep}");
        }
    }

    #[test]
    fn loss_and_unknown_rewards_select_no_model_of_a_task_with_rewards() {
        for metric in ["eval_loss", "eval_rewards/long/mean", "eval_rewards/short/std"] {
            let file = file(&format!("{GRPO}\nmetric_for_best_model: {metric}"), "");
            let error = Recipe::try_from(file).unwrap_err().to_string();
            let expected = "expected `eval_reward` or `eval_rewards/short/mean`";
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn tasks_add_the_metrics_of_the_eval_command() {
        for (sweep, metric, goal) in [
            ("metric: exact_match,", "eval_exact_match", Maximize),
            ("metric: macro_f1,", "eval_macro_f1", Maximize),
            ("metric: eval_acc,", "eval_acc", Maximize),
            ("metric: tasks_loss,", "eval_tasks_loss", Minimize),
        ] {
            let with_tasks = file("eval_tasks: questions.jsonl", sweep);
            assert_eq!(with_tasks.ranking(), Ranking { metric: metric.into(), goal });
            let best = Recipe::try_from(with_tasks.for_trials()).unwrap().evaluation.best;
            assert_eq!(best.greater_is_better, goal == Maximize);
            assert!(!file("", sweep).can_measure(metric));
        }
        let error = Recipe::try_from(file("metric_for_best_model: acc", "")).unwrap_err();
        assert!(error.to_string().contains("`eval_tasks`"), "{error}");
    }

    #[test]
    fn training_loss_is_not_called_held_out_loss() {
        let file = RecipeKeys { eval_dataset: None, ..file("", "metric: loss,") };
        assert_eq!(file.ranking(), Ranking { metric: "loss".into(), goal: Minimize });
    }

    #[test]
    fn unmeasured_metric_is_refused_unless_stored_or_unused() {
        for (task, metric) in [("sft", "accuracy"), ("kto", ACCURACIES), ("reward", MARGINS)] {
            let file = file(&format!("task: {task}\nmetric_for_best_model: {metric}"), "");
            let error = Recipe::try_from(file.clone()).unwrap_err().to_string();
            assert!(error.contains(&format!("is {metric:?}, expected `eval_loss`")), "{error}");
            assert!(file.clone().into_accepted().is_ok());
            assert!(Recipe::try_from(RecipeKeys { eval_dataset: None, ..file }).is_ok());
        }
    }
}
