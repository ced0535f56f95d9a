//! Configs with rewards and the recipes that they become.

use std::fs;

use fleetune_rewards::Builtins;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{Recipe, RewardInput, RewardRequest};
use serde_json::{Value, json};

use crate::Expected;
use crate::imported::{Imported, import};
use crate::online_keys::trl_rule;
use crate::tests::{assert_refused, assert_values, changed, configs};

const GRPO: &str =
    "model_name_or_path: m; dataset_name: lab/a; reward_funcs: [think_format_reward]";
const ONLINE_DPO: &str = "model_name_or_path: m; dataset_name: lab/a; reward_model_path: lab/judge";
const PPO: &str =
    "model_name_or_path: m; dataset_name: lab/a; reward_model_path: lab/judge; kl_coef: 0.1";
const AXOLOTL: &str = "base_model: m; rl: grpo; micro_batch_size: 8; datasets: [{path: lab/a}]; trl: {reward_funcs: [a.b]}";

fn read(config: &Value, expected: Expected) -> Imported {
    import(&config.to_string(), &configs(), expected).unwrap().unwrap()
}

/// Returns the fields of a class of the tools.
fn fields(class: &str) -> Vec<String> {
    let text = fs::read_to_string(configs().join("fields.txt")).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(class)?.strip_prefix(": "));
    line.unwrap().split(' ').map(str::to_owned).collect()
}

/// Asserts that a value of `field` is translated, or is named as ignored, different or refused.
fn assert_known(field: &str, with: impl Fn(Value) -> Imported) {
    let before = with(Value::Null);
    let is_told = |value: Value| {
        let after = with(value);
        // A value of the wrong type is refused under the recipe's key.
        let is_refused = after.refused != before.refused;
        let said = [after.ignored, after.warnings, after.refused].concat();
        assert!(!said.iter().any(|text| text.contains("is unknown to")), "{field}: {said:?}");
        let names = |text: &String| text.split(['`', ':', '.']).any(|word| word == field);
        is_refused || after.recipe != before.recipe || said.iter().any(names)
    };
    assert!([json!("no"), json!(2)].into_iter().any(is_told), "{field} is lost");
}

#[test]
#[ignore = "slow"]
fn every_field_of_trls_configs_is_translated_or_named() {
    for (task, class) in [
        ("grpo", "GRPOConfig"),
        ("rloo", "RLOOConfig"),
        ("online_dpo", "OnlineDPOConfig"),
        ("ppo", "PPOConfig"),
    ] {
        let mut all = fields(class);
        assert!(all.len() > 30, "{class}");
        if task == "grpo" {
            all.extend(fields("TrainingArguments"));
        }
        for field in all {
            assert_known(&field, |value| {
                let mut config = json!({
                    "model_name_or_path": "m", "dataset_name": "lab/a", "reward_model_path": "lab/b",
                    "eval_strategy": "steps",
                });
                config[&field] = value;
                read(&config, Expected::Trl(task))
            });
            let is_dropped = matches!(trl_rule(&field), Some(("ignore" | "warn" | "refuse", _)));
            assert!(!(is_dropped && RecipeKeys::is_key(&field)), "{field}");
        }
    }
}

#[test]
fn every_field_of_axolotls_section_is_translated_or_named() {
    for field in fields("TRLConfig") {
        assert_known(&field, |value| {
            let mut config = json!({
                "base_model": "m", "rl": "grpo", "datasets": [{"path": "lab/a"}],
                "trl": {"reward_funcs": ["a.b"]},
            });
            config["trl"][&field] = value;
            read(&config, Expected::Any)
        });
    }
}

#[test]
fn configs_for_grpo_and_rloo_become_valid_recipes() {
    assert_values(
        GRPO,
        &[
            (
                "use_vllm: true; vllm_mode: server; top_k: -1; num_completions_to_print: 99",
                "task: grpo; use_peft: false; learning_rate: 0.000001; max_prompt_length: 2048; \
                 over_length: null; top_k: 0; num_completions_to_print: 16",
            ),
            ("reward_clip_range: [-1.5, 1.5]", "task: rloo; reward_clip_range: [-1.5, 1.5]"),
            (
                "max_prompt_length: 9",
                "max_prompt_length: 9; over_length: truncate; truncation_mode: keep_end",
            ),
            ("top_p: 0.9; generation_kwargs: {top_p: 0.5}", "top_p: 0.5"),
            (
                "system_prompt: Think.",
                "system_prompt: Think.; dataset_columns: {instruction: prompt}",
            ),
            ("num_generations: '4'", "num_generations: 4"),
            (
                "shuffle_dataset: false; scale_rewards: false",
                "shuffle_dataset: false; scale_rewards: false",
            ),
            (
                "reward_model_name_or_path: lab/judge; reward_funcs: [local.rules.kind]; reward_weights: [2, 0.5]",
                "rewards: [{model: lab/judge, weight: 2}, \
                 {command: [python3, reward.py, 'local.rules:kind'], name: kind, weight: 0.5}]",
            ),
            (
                "reward_funcs: [repetition_penalty]; repetition_n_grams: 4; dataset_prompt_column: problem",
                "rewards: [{get_repetition_penalty_reward: {ngram_size: 4, max_penalty: -1}}]; \
                 dataset_format: alpaca; dataset_columns: {instruction: problem}",
            ),
            (
                "reward_funcs: [accuracy, soft_overlong_punishment, trl.rewards.reasoning_accuracy_reward]",
                "dataset_columns: {instruction: prompt}",
            ),
        ],
    );
    assert_refused(
        GRPO,
        &[
            ("reward_funcs: [ioi_code]", "`reward_funcs: \"ioi_code\"` (no built-in reward"),
            ("reward_funcs: ['a b.c']", "no built-in reward"),
            ("reward_funcs: []; num_generations: 4", "must name its rewards"),
            ("reward_weights: [1, 2]", "expected 1, one for each reward"),
            ("vllm_structured_outputs_regex: a+", "`vllm_structured_outputs_regex: "),
            ("generation_kwargs: {num_beams: 4}", "`generation_kwargs.num_beams: 4`"),
            ("num_generations: 7", "a multiple of `num_generations`"),
        ],
    );
}

#[test]
fn a_refused_reward_takes_its_weight_along() {
    let config = json!({"reward_funcs": ["code", "think_format_reward"], "reward_weights": [1, 3]});
    let recipe = read(&config, Expected::Any).recipe;
    assert_eq!(json!(recipe.rewards), json!([{"think_format_reward": {}, "weight": 3}]));
}

#[test]
fn the_format_of_open_r1_scores_as_there() {
    let imported = changed(GRPO, "reward_funcs: [format, tag_count]").unwrap();
    let recipe = Recipe::try_from(imported.recipe).unwrap();
    let builtins = Builtins::new(&recipe.objective.online().unwrap().rewards).unwrap();
    let whole = "<think>\na\nb\n</think>\n<answer>\n4\n</answer>";
    for (answer, expected) in [
        (whole.to_owned(), [1.0, 1.0]),
        (format!("{whole}\nmore"), [1.0, 1.0]),
        (format!("So\n{whole}"), [0.0, 1.0]),
        ("<think>\n<think>\na\n</think>\n4".to_owned(), [0.0, 0.25]),
    ] {
        let input = RewardInput { completion: answer.clone(), ..RewardInput::default() };
        let request = RewardRequest { answers: vec![input], ..RewardRequest::default() };
        let scores = [0, 1].map(|index| builtins.score(index, &request).unwrap()[0]);
        assert_eq!(scores, expected.map(Some), "{answer}");
    }
}

#[test]
fn configs_for_online_dpo_become_valid_recipes() {
    let expected = "task: online_dpo; beta: 0.2; learning_rate: 0.0000005; max_length: 512; \
                    max_completion_length: 64; rewards: [{model: lab/judge}]";
    assert_values(ONLINE_DPO, &[("beta: [0.2]", expected)]);
    assert_refused(
        ONLINE_DPO,
        &[("beta: [0.2, 0.1]", "one for all epochs"), ("judge: pair_rm", "`judge: ")],
    );
}

#[test]
fn ppo_keeps_the_answers_of_a_generation_and_of_a_step() {
    for (keys, batch, step_answers) in [
        ("num_mini_batches: 1; gradient_accumulation_steps: 4", 32, 32),
        ("num_mini_batches: 2; gradient_accumulation_steps: 4", 32, 32),
        ("num_mini_batches: 4", 8, 2),
        ("num_mini_batches: 4; gradient_accumulation_steps: 2", 16, 8),
    ] {
        let recipe = Recipe::try_from(changed(PPO, keys).unwrap().recipe).unwrap();
        let generation = recipe.objective.online().unwrap().generation;
        assert_eq!((generation.batch, generation.step_answers), (batch, step_answers), "{keys}");
    }
    assert_values(
        PPO,
        &[
            (
                "total_episodes: 80; num_train_epochs: 1; max_steps: 5; sft_model_path: lab/tuned",
                "task: ppo; total_episodes: 80; max_steps: null; max_grad_norm: 0; model_name_or_path: lab/tuned",
            ),
            ("num_mini_batches: 2; num_ppo_epochs: 3; warmup_steps: 5", "warmup_steps: 30"),
        ],
    );
    assert_refused(
        PPO,
        &[
            ("num_mini_batches: 3; gradient_accumulation_steps: 2", "would differ in size"),
            ("num_mini_batches: 0", "`num_mini_batches` is 0"),
            ("value_model_path: lab/other", "the value model is an adapter"),
        ],
    );
}

#[test]
fn configs_of_axolotl_for_grpo_become_valid_recipes() {
    let section = |keys| format!("trl: {{reward_funcs: [lab/judge.v2], {keys}}}");
    assert_values(
        AXOLOTL,
        &[
            (
                "max_steps: 5000",
                "beta: null; warmup_ratio: 0.03; max_length: null; max_prompt_length: 512",
            ),
            ("datasets: [{path: data/chat.jsonl}]; rl_beta: 0.5", "max_steps: null; beta: 0.5"),
            ("rl: gdpo", "task: grpo; multi_objective_aggregation: normalize_then_sum"),
            (&section("beta: 0.5"), "beta: 0.5; rewards: [{model: lab/judge.v2}]"),
            (
                "trl: {reward_funcs: [a.b], beta: 0.1, sync_ref_model: true}",
                "ref_model_mixup_alpha: 0.9; ref_model_sync_steps: 64",
            ),
        ],
    );
    assert_refused(
        AXOLOTL,
        &[
            ("datasets: [{path: lab/a, type: mine.transform}]", "no transform runs here"),
            (&section("rollout_func: mine.play"), "`trl.rollout_func: "),
            ("trl: null", "`trl.reward_funcs: null`"),
        ],
    );
}

#[test]
fn tools_are_named_as_rewards_are() {
    let read = |keys: &str| {
        let config =
            format!("model_name_or_path: m\ndataset_name: lab/a\nreward_funcs: []\n{keys}");
        import(&config, &configs(), Expected::Config).unwrap().unwrap()
    };
    let found = read(
        "tools: [local_rewards.query]\nenvironment_factory: local_rewards.Game\nmax_tool_calling_iterations: 3",
    );
    assert_eq!(found.refused, [""; 0]);
    let keys = json!(fleetune_shared::recipe::validate::tools::ToolKeys::of(&found.recipe));
    let expected = json!({
        "tools": ["local_rewards.py:query"],
        "environment_factory": "local_rewards.py:Game",
        "max_tool_calling_iterations": 3,
    });
    assert_eq!(keys, expected);
    for (keys, part) in [
        ("max_tool_calling_iterations: 3", "must also name its `tools`"),
        ("tools: [absent.query]", "a Python file beside the config"),
        ("teacher_model_name_or_path: t", "on-policy distillation"),
    ] {
        let refused = read(keys).refused.join("\n");
        assert!(refused.contains(part), "{keys}: {refused}");
    }
}
