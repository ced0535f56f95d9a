//! The metrics that runs report, with their meanings. `fleetune docs metrics` shows this table.
//!
//! The trainer's tests fail for a reported name that it lacks, and the manual's tests for a
//! direction that sweeps and comparisons do not use.

use crate::recipe::SweepGoal;

/// Name of the number of GPUs whose rows a step has counted.
pub const GPUS: &str = "gpus";
/// Name of the gain from those GPUs.
pub const GPU_SPEEDUP: &str = "gpu_speedup";

/// Metrics with a common subject.
#[derive(Debug)]
pub struct MetricGroup {
    /// Heading in the manual.
    pub title: &'static str,
    /// Markdown that says which runs report them.
    pub scope: &'static str,
    /// Its rows.
    pub metrics: &'static [KnownMetric],
}

/// One metric, or several that one sentence explains.
#[derive(Debug)]
pub struct KnownMetric {
    /// Names in `metrics.jsonl`. A part in capitals stands for a name that the user chooses.
    pub names: &'static [&'static str],
    /// Direction in which it improves; `None` if it only describes the run.
    pub goal: Option<SweepGoal>,
    /// Meaning, in Markdown.
    pub meaning: &'static str,
}

impl KnownMetric {
    /// Finds a metric by its reported name, which may begin with `eval_` or `initial_eval_`.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        let find = |name: &str| {
            let mut all = METRIC_GROUPS.iter().flat_map(|group| group.metrics);
            all.find(|metric| metric.names.iter().any(|pattern| fits(name, pattern)))
        };
        let name = name.strip_prefix("initial_").unwrap_or(name);
        find(name).or_else(|| find(name.strip_prefix("eval_")?))
    }
}

fn fits(name: &str, pattern: &str) -> bool {
    let is_chosen = |part: &str| part.starts_with(char::is_uppercase);
    // Lists ask this for each score of each job, and most patterns differ in their first letter.
    if name.bytes().next() != pattern.bytes().next() && !is_chosen(pattern) {
        return false;
    }
    let mut parts = name.splitn(pattern.split('/').count(), '/');
    pattern
        .split('/')
        .all(|expected| parts.next().is_some_and(|part| is_chosen(expected) || part == expected))
}

const fn higher(names: &'static [&'static str], meaning: &'static str) -> KnownMetric {
    KnownMetric { names, goal: Some(SweepGoal::Maximize), meaning }
}

const fn lower(names: &'static [&'static str], meaning: &'static str) -> KnownMetric {
    KnownMetric { names, goal: Some(SweepGoal::Minimize), meaning }
}

const fn neutral(names: &'static [&'static str], meaning: &'static str) -> KnownMetric {
    KnownMetric { names, goal: None, meaning }
}

/// All metrics, in the order of the manual.
#[rustfmt::skip]
pub static METRIC_GROUPS: &[MetricGroup] = &[
    MetricGroup {
        title: "Every step",
        scope: "Every task reports these.",
        metrics: &[
            neutral(&["step"], "Number of the optimizer step, from 1. `generate` counts prompts."),
            lower(&["loss"], "Training loss of the step. For `sft` it is the mean over the supervised tokens, in nats. For tasks with `rewards` it says nothing about quality."),
            neutral(&["grad_norm"], "L2 norm of all gradients before clipping."),
            neutral(&["learning_rate"], "Learning rate of the step."),
            neutral(&["supervised_tokens"], "Tokens of the step that have a label."),
            neutral(&["tokens_per_second"], "Processed tokens per second, with or without a label."),
            neutral(&["epoch"], "Completed epochs, including the fraction of the current one."),
        ],
    },
    MetricGroup {
        title: "Evaluation",
        scope: "A step that an evaluation follows reports these. All but `eval_loss` need `eval_tasks`, `predict_with_generate` or `scorers`.",
        metrics: &[
            lower(&["eval_loss"], "Loss on the validation set. Tasks with `rewards` report `eval_reward` instead."),
            higher(&["eval_acc"], "Share of the multiple-choice rows whose right choice is the most likely one."),
            higher(&["eval_acc_norm"], "The same, with each choice's log-probability divided by its length in characters."),
            higher(&["eval_exact_match"], "Share of the rows whose completion matches the expected answer or pattern."),
            higher(&["eval_macro_f1"], "Mean F1 score of the classes, if the answers are labels."),
            higher(&["eval_NAME"], "Mean score of the entry `NAME` of `scorers`, over the rows that it scores; `bleu`, `chrf` and `label_f1` give [the score of all rows together](scores.md). Lower is better if the name ends in `loss`."),
            lower(&["eval_tasks_loss"], "Loss for each token on the rows of `eval_tasks`. It is left out if it would repeat `eval_loss`."),
        ],
    },
    MetricGroup {
        title: "Precision",
        scope: "The first step reports these if [bfloat16 spoils the gradient](evaluation.md#precision) of the base, or if `int8_matmul` has an effect.",
        metrics: &[
            neutral(&["bf16_gradient_error"], "Norm of the difference between the gradients in bfloat16 and float32, relative to the latter."),
            neutral(&["int8_gradient_error"], "Norm of the difference between the gradients with INT8 and float products, relative to the latter."),
        ],
    },
    MetricGroup {
        title: "Common prompts",
        scope: "A run reports these if its rows [compute a common prompt once](sft-and-adapters.md#common-prompts).",
        metrics: &[
            neutral(&["shared_tokens"], "Tokens of the step that were taken from another row. `tokens_per_second` includes them."),
            neutral(&["computed_tokens"], "All other tokens of the step."),
            neutral(&["shared_tokens_total"], "Sum of `shared_tokens` up to this step."),
        ],
    },
    MetricGroup {
        title: "Several GPUs",
        scope: "A job reports these if it [trains on idle GPUs](job-rules.md#training-on-several-gpus).",
        metrics: &[
            neutral(&[GPUS], "GPUs whose rows the step has counted."),
            neutral(&[GPU_SPEEDUP], "Time that the job's own GPU needs for as many tokens in steps that it computes alone, divided by the time of this step. Both leave out the optimizer."),
        ],
    },
    MetricGroup {
        title: "Mixture of experts",
        scope: "`sft` reports this while it balances the experts of a model.",
        metrics: &[
            lower(&["aux_loss"], "Load-balancing loss without its weight `router_aux_loss_coef`. With even use of the experts it is the number of experts per token."),
        ],
    },
    MetricGroup {
        title: "Preferences",
        scope: "`dpo`, `kto`, `orpo`, `cpo`, `simpo` and `online_dpo` report these.",
        metrics: &[
            higher(&["rewards/chosen"], "Mean implicit reward of the chosen completions: `beta` times their log-probability, relative to the reference model if the task has one. `orpo` and `simpo` take the mean over tokens."),
            lower(&["rewards/rejected"], "The same for the rejected completions."),
            higher(&["rewards/margins"], "Mean difference between these two rewards."),
            higher(&["rewards/accuracies"], "Share of the pairs whose chosen completion has the higher reward. `kto` has no pairs, and does not report it."),
            neutral(&["logps/chosen", "logps/rejected"], "Mean log-probability of the chosen and of the rejected completions."),
            lower(&["nll_loss"], "Negative log-likelihood for each token of the chosen completions, where the loss has such a term."),
            higher(&["log_odds_chosen"], "`orpo`: log of the odds ratio between the chosen and the rejected completion."),
            higher(&["log_odds_ratio"], "`orpo`: log-sigmoid of `log_odds_chosen`."),
        ],
    },
    MetricGroup {
        title: "Reward models",
        scope: "The task `reward` reports these.",
        metrics: &[
            higher(&["accuracy"], "Share of the pairs whose chosen completion has the higher score."),
            higher(&["margin"], "Mean score of the chosen completions less that of the rejected ones."),
            neutral(&["mean_reward"], "Mean score of all completions."),
            neutral(&["min_reward", "max_reward"], "Lowest and highest score of a micro-batch, averaged over the micro-batches."),
        ],
    },
    MetricGroup {
        title: "Rewards",
        scope: "`grpo`, `rloo`, `online_dpo` and `ppo` report these, and `generate` reports `reward`. `NAME` is the name of a reward.",
        metrics: &[
            higher(&["reward"], "Mean of the weighted sum of the rewards, over all sampled completions."),
            neutral(&["reward_std"], "Standard deviation of that sum."),
            higher(&["eval_reward"], "Mean reward on the validation set. The other metrics of rewards and lengths also appear with the prefix `eval_`, and so do `kl` and `objective/kl` if there is a reference model."),
            higher(&["rewards/NAME/mean"], "Mean of one reward."),
            neutral(&["rewards/NAME/std"], "Standard deviation of one reward."),
            neutral(&["rewards/NAME/METRIC"], "Mean of the values that a Python reward gave to `log_metric`."),
            neutral(&["frac_reward_zero_std"], "Share of the groups whose rewards are all equal, which teach nothing. With `scale_rewards: batch` or `normalize_then_sum`, all completions count as one group."),
            neutral(&["steps_without_signal"], "Steps in a row that taught nothing, because the compared completions had equal rewards or none, or were masked. It is present only if these are all steps so far, or at least 8 generations."),
            neutral(&["dynamic_sampling/replaced_groups"], "Groups that `dynamic_sampling` sampled in vain."),
        ],
    },
    MetricGroup {
        title: "Completions",
        scope: "`grpo`, `rloo`, `online_dpo` and `ppo` report these. `generate` reports `completions/mean_length` and `completions/clipped_ratio`.",
        metrics: &[
            neutral(&["completions/mean_length", "completions/min_length", "completions/max_length"], "Mean, smallest and largest number of tokens in a completion."),
            neutral(&["completions/mean_terminated_length", "completions/min_terminated_length", "completions/max_terminated_length"], "The same for the completions that ended, or 0 if none did."),
            neutral(&["completions/clipped_ratio"], "Share of the completions that did not end within `max_completion_length`."),
            neutral(&["num_tokens"], "Tokens of all sampled prompts and completions so far."),
            neutral(&["step_time"], "Seconds that the step took, including sampling and rewards."),
        ],
    },
    MetricGroup {
        title: "Tools",
        scope: "`grpo`, `rloo` and `generate` report these if they have `tools` or an `environment_factory`. Any validation that answers with tools reports them with the prefix `eval_`.",
        metrics: &[
            neutral(&["tools/call_frequency"], "Mean number of calls in a completion."),
            lower(&["tools/failure_frequency"], "Share of the calls that were malformed, raised an exception, exceeded their time or named no tool; 0 without any call."),
            neutral(&["tools/turns"], "Mean number of the model's turns in a completion."),
            lower(&["tools/unanswered_ratio"], "Share of the completions whose last calls got no results, because of `max_tool_calling_iterations` or the limit of tokens."),
        ],
    },
    MetricGroup {
        title: "Generated pairs",
        scope: "`generate` with `keep: pairs` reports these numbers of prompts.",
        metrics: &[
            neutral(&["pairs/equal_rewards"], "Prompts without a pair, because no other completion has a lower reward than the best."),
            neutral(&["pairs/below_min_reward"], "Prompts without a pair, because the best completion is below `min_reward`."),
            neutral(&["pairs/unusable"], "Prompts without a pair, because too many completions are empty, cut off or without a reward."),
            neutral(&["pairs/expected_chosen"], "Pairs whose `chosen` is the row's expected answer."),
        ],
    },
    MetricGroup {
        title: "Policy",
        scope: "`grpo`, `rloo`, `online_dpo` and `ppo` report these.",
        metrics: &[
            lower(&["kl"], "KL divergence from the reference model for each token, in nats, if there is a reference. `kto` reports its own estimate under this name."),
            neutral(&["entropy"], "Entropy of the next token, in nats."),
            neutral(&["sampling/sampling_logp_difference/mean", "sampling/sampling_logp_difference/max"], "Mean and largest difference between the log-probabilities of sampling and of training, in nats."),
            neutral(&["sampling/computed_ratio"], "With tools, the tokens that the decoder has computed for each token of the conversations. Above 1, turns were computed again because the prefix cache had lost them."),
        ],
    },
    MetricGroup {
        title: "GRPO and RLOO",
        scope: "The shares of clipped probability ratios are 0 if a generation serves only one step.",
        metrics: &[
            neutral(&["clip_ratio/low_mean", "clip_ratio/high_mean", "clip_ratio/region_mean"], "Share of the probability ratios that were clipped at the lower bound, at the upper bound, and at either."),
            neutral(&["clip_ratio/low_min", "clip_ratio/high_max"], "Smallest share at the lower bound and largest share at the upper bound in any one completion."),
            neutral(&["cispo_clip_ratio"], "`loss_type: cispo`: share of the ratios that were above `epsilon_high` with a positive advantage."),
            neutral(&["vespo/phi_seq_mean"], "`loss_type: vespo`: mean weight of a completion."),
            neutral(&["entropy_coef"], "Current weight of the entropy bonus, if there is one."),
            neutral(&["policy_loss"], "The loss without the entropy bonus, if there is one."),
        ],
    },
    MetricGroup {
        title: "Online DPO and PPO",
        scope: "`online_dpo` and `ppo` report these, as means over completions.",
        metrics: &[
            higher(&["objective/scores"], "Reward of a completion."),
            lower(&["objective/kl"], "KL divergence from the reference model for each completion, in nats. With `eval_do_sample`, other tasks report `eval_objective/kl`."),
            neutral(&["objective/non_score_reward"], "The KL penalty, as a negative reward."),
            higher(&["objective/rlhf_reward"], "The reward less the KL penalty, which is what PPO raises."),
            neutral(&["objective/entropy"], "Negative log-probability of a completion, in nats."),
            neutral(&["objective/scores_margin"], "`online_dpo`: difference between the rewards of the better and the worse completion."),
            neutral(&["val/contain_eos_token"], "`online_dpo`: share of the completions that ended."),
            neutral(&["beta"], "`online_dpo`: the value of the key `beta`."),
        ],
    },
    MetricGroup {
        title: "PPO",
        scope: "Only `ppo` reports these. The ratio and the shares of clipped tokens show how far the model has moved since the generation.",
        metrics: &[
            neutral(&["loss/policy_avg", "loss/value_avg"], "Losses of the policy and of the value model."),
            neutral(&["policy/approxkl_avg"], "Estimate of the KL divergence between the model and its state at the generation."),
            neutral(&["policy/clipfrac_avg", "val/clipfrac_avg"], "Share of the tokens whose probability ratio was clipped, and of those whose value was."),
            neutral(&["val/ratio"], "Mean probability ratio of a token."),
            neutral(&["policy/entropy_avg"], "TRL's other name of `entropy`."),
            neutral(&["val/num_eos_tokens"], "Number of the completions that ended."),
            neutral(&["episode"], "Completions that were sampled for training so far."),
        ],
    },
    MetricGroup {
        title: "Own training loops",
        scope: "The task `loop` reports this.",
        metrics: &[
            neutral(&["loss_sum"], "Sum of the losses of the step. `loss` is this sum divided by the sum of the absolute weights or advantages."),
        ],
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_found_with_its_prefixes_and_chosen_names() {
        let found = |name| KnownMetric::named(name).map(|metric| metric.names[0]);
        assert_eq!(found("initial_eval_loss"), Some("eval_loss"));
        assert_eq!(found("eval_rewards/margins"), Some("rewards/margins"));
        assert_eq!(found("eval_rewards/json/mean"), Some("rewards/NAME/mean"));
        assert_eq!(found("rewards/judge/tests/passed"), Some("rewards/NAME/METRIC"));
        for unknown in ["", "eval_", "rewards", "rewards/json", "loss/other", "kl/"] {
            assert_eq!(found(unknown), None, "{unknown}");
        }
    }

    #[test]
    fn each_name_finds_its_own_row() {
        for metric in METRIC_GROUPS.iter().flat_map(|group| group.metrics) {
            for name in metric.names {
                assert!(std::ptr::eq(KnownMetric::named(name).unwrap(), metric), "{name}");
            }
        }
    }
}
