//! Whole runs of GRPO, RLOO, online DPO and PPO on answers that tiny models sample.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use fleetune_compute::{EngineError, Result};
use fleetune_shared::{BatchChange, RewardRequest, Scores, StepMetrics, TrainerEvent};
use fleetune_train::{Observer, train};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{Scenario, fixture};

/// Reward that prefers small token ids.
const SMALL_IDS: &str = "-(completion_ids|sum) / (completion_ids|length) / 100";
const DIFFERENCE: &str = "sampling/sampling_logp_difference/max";

/// A run with the folder of its data.
struct Online(Scenario, #[expect(dead_code, reason = "keeps the files")] TempDir);

fn on_rows(model: &Path, rows: impl Iterator<Item = Value>, keys: [Value; 2]) -> Online {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rows.jsonl");
    std::fs::write(&path, rows.map(|row| format!("{row}\n")).collect::<String>()).unwrap();
    let keys = keys.into_iter().flat_map(|keys| keys.as_object().unwrap().clone());
    Online(Scenario::new(model, &path, keys.collect()), folder)
}

/// Returns a run on 36 prompts of 3 to 36 tokens, whose column `number` counts them.
fn on_model(model: &Path, keys: Value) -> Online {
    let prompt =
        |row: usize| Vec::from_iter((0..3 + row % 12 * 3).map(|i| 3 + (i * i + 7 * row) % 57));
    let rows = (0..36).map(|row| json!({"input_ids": prompt(row), "number": row}));
    let mut usual = json!({
        "task": "grpo", "rewards": [{"expression": SMALL_IDS}], "max_length": 48, "max_completion_length": 6,
        "per_device_train_batch_size": 8, "max_steps": 4, "learning_rate": 1e-2, "train_sampling_strategy": "random",
    });
    if keys.get("task").is_none_or(|task| task == "rloo") {
        usual["num_generations"] = 4.into();
    }
    on_rows(model, rows, [usual, keys])
}

fn tiny(keys: Value) -> Online {
    on_model(&fixture("models/tiny-llama"), keys)
}

/// Trains a reward model that prefers small token ids.
fn reward_model() -> Online {
    let ids =
        |row: usize, first: usize| Vec::from_iter((0..5).map(|i| first + (i * 31 + row * 17) % 90));
    let pair = |row| json!({"prompt_ids": [5, 9], "chosen_ids": ids(row, 3), "rejected_ids": ids(row, 400)});
    let keys = json!({"task": "reward", "max_steps": 3, "learning_rate": 1e-2});
    let run = on_rows(&fixture("models/tiny-llama"), (0..24).map(pair), [keys, json!({})]);
    run.0.steps();
    run
}

fn weights(run: &Online) -> Vec<u8> {
    let name =
        ["adapter_model.safetensors", "model.safetensors"].into_iter().find(|it| run.0.has(it));
    run.0.bytes(name.unwrap())
}

/// Returns the lines of `metrics.jsonl` without their durations.
fn logged(run: &Online) -> Vec<StepMetrics> {
    let text = String::from_utf8(run.0.bytes("metrics.jsonl")).unwrap();
    let timeless = |line| {
        let mut metrics: StepMetrics = serde_json::from_str(line).unwrap();
        metrics.extra.remove("step_time");
        StepMetrics { tokens_per_second: 0.0, ..metrics }
    };
    text.lines().map(timeless).collect()
}

/// Observer that requests a stop when it is asked for the `patience`-th time, and scores by `judge`.
struct Judge<F> {
    patience: Cell<usize>,
    judge: F,
    events: Vec<TrainerEvent>,
}

impl<F: FnMut(&RewardRequest) -> Result<Scores>> Observer for Judge<F> {
    fn event(&mut self, event: TrainerEvent) {
        self.events.push(event);
    }

    fn stop_requested(&self) -> bool {
        self.patience.replace(self.patience.get().saturating_sub(1)) <= 1
    }

    fn external_rewards(&mut self, request: &RewardRequest) -> Result<Option<Vec<Scores>>> {
        Ok(Some(vec![(self.judge)(request)?]))
    }
}

fn judge<F: FnMut(&RewardRequest) -> Result<Scores>>(judge: F) -> Judge<F> {
    Judge { patience: Cell::new(usize::MAX), judge, events: Vec::new() }
}

fn first_tokens(request: &RewardRequest) -> Result<Scores> {
    Ok(request.answers.iter().map(|answer| Some(f64::from(answer.completion_ids[0]))).collect())
}

#[test]
#[ignore = "slow"]
fn every_task_raises_the_held_out_reward() {
    for keys in [
        json!({}),
        json!({"task": "rloo"}),
        json!({"task": "online_dpo"}),
        json!({"task": "ppo", "num_ppo_epochs": 1, "temperature": 1.0}),
    ] {
        let more = json!({
            "max_steps": 12, "per_device_train_batch_size": 32, "learning_rate": 5e-3, "lr_scheduler_type": "constant", "max_completion_length": 2, "test_split_size": 2,
            "num_generations_eval": 32, "use_peft": false, "eval_steps": 99,
            "max_length": 6, "over_length": "truncate",
        });
        let mut keys = keys;
        keys.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let run = on_model(&fixture("families/smollm3-untied/model"), keys.clone());
        // Ids that are drawn at random have a mean of 32, with a standard error of 2.
        let reward = run.0.run().0.unwrap().eval_metric.unwrap();
        assert!(reward > -0.26, "{keys}: {reward}");
    }
}

#[test]
#[ignore = "slow"]
fn the_decoder_and_the_trainer_agree_on_every_token() {
    let (llama, family) =
        (fixture("models/tiny-llama"), |name| fixture(&format!("families/{name}/model")));
    let cases: [(PathBuf, Value); 7] = [
        (llama.clone(), json!({"temperature": 0.7, "top_k": 20})),
        (llama.clone(), json!({"use_peft": false})),
        (llama.clone(), json!({"use_dora": true, "modules_to_save": ["lm_head"]})),
        (llama.clone(), json!({"init_lora_weights": "pissa", "beta": 0.1})),
        (llama, json!({"load_in_4bit": true})),
        (family("qwen3_5_moe-text"), json!({})),
        (family("gemma4-text"), json!({"use_peft": false, "temperature": 1.3})),
    ];
    for (model, mut keys) in cases {
        keys["max_steps"] = 3.into();
        for step in on_model(&model, keys.clone()).0.steps() {
            assert!(step.grad_norm > 0.0 && step.extra[DIFFERENCE] < 1e-4, "{keys}: {step:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_run_that_is_stopped_anywhere_ends_as_an_undisturbed_one() {
    let (reward, initial) = (reward_model(), tiny(json!({"max_steps": 1})));
    initial.0.steps();
    for keys in [
        json!({"num_iterations": 2, "beta": 0.1, "lora_dropout": 0.1, "disable_dropout": false, "use_adaptive_entropy": true, "entropy_target": 9}),
        json!({"task": "rloo", "steps_per_generation": 2, "test_split_size": 2, "eval_steps": 2}),
        json!({"use_peft": false, "beta": 0.1, "sync_ref_model": true, "ref_model_sync_steps": 1}),
        json!({"task": "ppo", "num_ppo_epochs": 2, "num_mini_batches": 2, "max_steps": 6, "rewards": [{"model": "m"}]}),
    ] {
        let start = || {
            let mut keys = keys.clone();
            keys["log_completions"] = true.into();
            let mut run = tiny(keys.clone());
            if keys["task"] == "ppo" {
                run.0.order.reward_models = vec![reward.0.order.out.clone()];
                run.0.order.init_adapter = Some(initial.0.order.out.clone());
            }
            run.0.order.resume_from = Some(run.0.order.out.clone());
            run
        };
        let (whole, pieces) = (start(), start());
        whole.0.steps();
        let mut stopped_after = Vec::new();
        for patience in (2..).step_by(3) {
            match train(
                &pieces.0.order,
                &mut Judge { patience: patience.into(), ..judge(first_tokens) },
            ) {
                Err(EngineError::Stopped { step }) => stopped_after.push(step),
                result => {
                    result.unwrap();
                    break;
                }
            }
        }
        assert!(stopped_after.iter().any(|step| step % 2 == 1), "{keys}: {stopped_after:?}");
        assert!(weights(&whole) == weights(&pieces), "{keys}");
        assert_eq!(logged(&whole), logged(&pieces), "{keys}");
        assert!(
            whole.0.bytes("completions.jsonl") == pieces.0.bytes("completions.jsonl"),
            "{keys}"
        );
    }
}

#[test]
fn a_run_that_resumes_in_another_folder_has_all_answers_and_its_first_reward() {
    let start = || tiny(json!({"log_completions": true, "max_steps": 3, "save_steps": 2}));
    let (whole, mut moved) = (start(), start());
    let expected = whole.0.run().0.unwrap().rewards;
    assert_eq!(expected.unwrap().reward_first, logged(&whole)[0].extra["reward"]);
    moved.0.order.resume_from = Some(whole.0.order.out.join("checkpoint-2"));
    assert_eq!(moved.0.run().0.unwrap().rewards, expected);
    assert_eq!(logged(&moved).len(), 1);
    assert!(whole.0.bytes("completions.jsonl") == moved.0.bytes("completions.jsonl"));
}

#[test]
fn answers_depend_on_neither_waves_nor_micro_batches() {
    let answers = |run: &Online| {
        let steps = run.0.steps();
        (String::from_utf8(run.0.bytes("completions.jsonl")).unwrap(), steps[0].grad_norm)
    };
    let start = |seed| {
        tiny(
            json!({"log_completions": true, "max_steps": 1, "steps_per_generation": 2, "seed": seed}),
        )
    };
    let (mut halved, (expected, norm)) = (start(1), answers(&start(1)));
    let recipe = &mut halved.0.order.recipe;
    *recipe = BatchChange::none(recipe).halved().unwrap().halved().unwrap().of(recipe).unwrap();
    let (found, other_norm) = answers(&halved);
    assert_eq!((expected.lines().count(), &found), (16, &expected));
    assert!((other_norm / norm - 1.0).abs() < 1e-5, "{other_norm} {norm}");
    assert_ne!(answers(&start(2)).0, expected);
}

/// Rewards that differ only among the answers to prompts with an even number.
fn half_flat() -> Value {
    json!([{"expression": format!("0.1 if number % 2 else {SMALL_IDS}")}])
}

#[test]
fn skipping_groups_without_an_advantage_changes_no_gradient() {
    let keys = |beta: f64| json!({"rewards": half_flat(), "beta": beta, "train_sampling_strategy": "sequential", "max_steps": 1});
    // Any `beta` computes all groups, and adds no gradient while the model equals its reference.
    let [skipped, computed] = [0.0, 0.1].map(|beta| tiny(keys(beta)).0.steps().remove(0));
    assert_eq!(skipped.extra["frac_reward_zero_std"], 0.5);
    assert!((skipped.grad_norm / computed.grad_norm - 1.0).abs() < 1e-5);
    assert!((skipped.extra["entropy"] - computed.extra["entropy"]).abs() < 1e-4);

    let watch = tiny(json!({"rewards": [{"expression": "0.1"}]})).0.run().1;
    assert!(watch.logged("the compared answers had equal rewards"));
    let flat = watch.steps();
    assert!(flat.iter().all(|step| step.grad_norm == 0.0 && !step.extra.contains_key(DIFFERENCE)));
}

#[test]
fn dynamic_sampling_replaces_groups_without_an_advantage() {
    let run = |rewards: Value| {
        let keys = json!({"dynamic_sampling": true, "log_completions": true, "train_sampling_strategy": "sequential", "max_steps": 1, "rewards": rewards});
        let run = tiny(keys);
        let step = run.0.steps().remove(0);
        let text = String::from_utf8(run.0.bytes("completions.jsonl")).unwrap();
        let taught = text
            .lines()
            .filter(|line| serde_json::from_str::<Value>(line).unwrap()["advantage"] != 0.0);
        (step.extra["dynamic_sampling/replaced_groups"], text.lines().count(), taught.count())
    };
    assert_eq!(run(half_flat()), (1.0, 8, 8));
    assert_eq!(run(json!([{"expression": "1"}])), (6.0, 8, 0), "it gives up after three rounds");
}

#[test]
fn a_failed_reward_ends_the_run_at_a_checkpoint() {
    let keys = |program: &str| json!({"rewards": [{"command": [program], "name": "judge"}]});
    let whole = tiny(keys("mended"));
    train(&whole.0.order, &mut judge(first_tokens)).unwrap();
    type Fault = fn() -> Result<Scores>;
    let faults: [(Fault, &str); 3] = [
        (|| Err(EngineError::input("it crashed")), "it crashed"),
        (|| Ok(vec![Some(f64::NAN); 8]), "reward `judge`: it gave the score NaN"),
        (|| Ok(vec![Some(1.0); 7]), "7 scores for 8 answers"),
    ];
    for (fault, expected) in faults {
        let mut run = tiny(keys("broken"));
        let mut observer =
            judge(|request| if request.step == 2 { fault() } else { first_tokens(request) });
        let error = train(&run.0.order, &mut observer).unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains("step 2 has a checkpoint"), "{error}");
        assert!(matches!(observer.events.last(), Some(TrainerEvent::Checkpoint { step: 2, .. })));

        run.0.order.resume_from = Some(run.0.order.out.clone());
        run.0.order.recipe = whole.0.order.recipe.clone();
        train(&run.0.order, &mut judge(first_tokens)).unwrap();
        assert!(weights(&run) == weights(&whole));
    }
}

#[test]
fn an_answer_without_a_score_teaches_nothing() {
    for task in ["grpo", "rloo", "online_dpo", "ppo"] {
        let (summary, watch) =
            tiny(json!({"task": task, "rewards": [{"expression": "none"}], "max_steps": 1}))
                .0
                .run();
        summary.unwrap();
        assert!(
            watch.logged("no reward scored an answer") && watch.steps()[0].grad_norm == 0.0,
            "{task}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn the_reference_is_the_model_before_training() {
    let initial = tiny(json!({}));
    initial.0.steps();
    for keys in [json!({}), json!({"use_peft": false}), json!({"init_adapter": "first"})] {
        let mut run = tiny(Value::from_iter(
            keys.as_object().unwrap().clone().into_iter().chain([("beta".into(), json!(0.1))]),
        ));
        run.0.order.init_adapter = keys.get("init_adapter").map(|_| initial.0.order.out.clone());
        let kl = Vec::from_iter(run.0.steps().iter().map(|step| step.extra["kl"]));
        assert!(kl[0] < 1e-9 && kl[3] > 1e-4, "{keys}: {kl:?}");
    }
    let keys = json!({"use_peft": false, "beta": 0.1, "sync_ref_model": true, "ref_model_sync_steps": 2, "ref_model_mixup_alpha": 1});
    let kl = Vec::from_iter(tiny(keys).0.steps().iter().map(|step| step.extra["kl"]));
    assert!(kl[1] > 1e-4 && kl[2] < 1e-9, "{kl:?}");
}

#[test]
fn a_reward_model_scores_alike_beside_an_adapter_and_a_full_model() {
    let reward = reward_model();
    let start = |use_peft: bool, folder: &Path| {
        let mut run =
            tiny(json!({"rewards": [{"model": "m"}], "use_peft": use_peft, "max_steps": 1}));
        run.0.order.reward_models = vec![folder.into()];
        run
    };
    let [adapter, full] =
        [true, false].map(|it| start(it, &reward.0.order.out).0.steps().remove(0));
    assert!(adapter.extra["reward_std"] > 0.01);
    assert!((adapter.extra["reward"] - full.extra["reward"]).abs() < 1e-5);

    let policy = tiny(json!({"max_steps": 1}));
    policy.0.steps();
    assert!(start(true, &policy.0.order.out).0.refusal().contains("it has no `score`"));
}

#[test]
fn samples_show_the_best_and_the_worst_answer_of_a_group() {
    let run = tiny(json!({"num_completions_to_print": 2, "max_steps": 1, "log_completions": true}));
    let samples = run.0.run().1.events.into_iter().find_map(|event| match event {
        TrainerEvent::Samples { step: 1, answers } => Some(answers),
        _ => None,
    });
    let found = Vec::from_iter(samples.unwrap().iter().map(|answer| answer.reward.unwrap()));
    let text = String::from_utf8(run.0.bytes("completions.jsonl")).unwrap();
    let reward = |line| serde_json::from_str::<Value>(line).unwrap()["reward"].as_f64().unwrap();
    let group = text.lines().take(4).map(reward);
    assert_eq!(found, [group.clone().fold(f64::MIN, f64::max), group.fold(f64::MAX, f64::min)]);
}

#[test]
fn too_few_prompts_are_refused() {
    let refusal = tiny(json!({"per_device_train_batch_size": 160})).0.refusal();
    assert!(refusal.contains("36 prompts to train on, and one generation takes 40"), "{refusal}");
}
