//! Online RL on a GPU whose memory does not hold a whole micro-batch.

use std::fs;

use fleetune_estimate::estimate_training;
use fleetune_estimate::run_plan::estimate_undivided;
use fleetune_shared::{ByteSize, Device, TrainerEvent};
use serde_json::{Value, json};

use crate::full_size::with;
use crate::gpus::behind_stand_in;
use crate::{Scenario, Watch, fixture};

const ADAPTER: &str = "adapter_model.safetensors";
const SHRUNK: &str = "the run resumes with smaller passes";
/// Most tokens of a pass in the least memory.
const LEAST_TOKENS: usize = 2048;

/// Returns two steps of GRPO, or of the task in `keys`, whose micro-batches have six or more prompts of
/// about 400 tokens.
fn long_prompts(keys: &Value) -> Scenario {
    let usual = json!({
        "task": "grpo", "rewards": [{"expression": "-(completion_ids | sum) / 1000"}],
        "max_completion_length": 4, "per_device_train_batch_size": 24, "num_generations": 4,
        "max_steps": 2, "learning_rate": 1e-3, "dtype": "float32", "save_steps": 1,
    });
    let mut scenario = Scenario::tiny(with(usual, keys.clone()));
    let row = |row: usize| {
        let prompt = Vec::from_iter((0..390 + 3 * row).map(|at| 3 + (at * at + 7 * row) % 57));
        json!({"input_ids": prompt}).to_string()
    };
    let rows = scenario.out.path().join("rows.jsonl");
    fs::write(&rows, Vec::from_iter((0..12).map(row)).join("\n")).unwrap();
    scenario.order.data = rows.into();
    scenario
}

fn least(scenario: &Scenario) -> ByteSize {
    let spec = fleetune_model::spec_of(&fixture("models/tiny-llama")).unwrap();
    estimate_training(&spec, &scenario.order.recipe, Device::Cuda).total()
}

/// Runs a scenario within `budget`. Returns its events and the tokens of its largest pass.
fn run_within(scenario: &mut Scenario, budget: Option<ByteSize>) -> (Watch, usize) {
    scenario.order.memory_bytes_budget = budget;
    let (summary, watch) = scenario.run();
    let summary = summary.unwrap();
    let estimate = summary.estimate.unwrap().total();
    assert!(summary.memory_bytes_peak <= estimate, "{} of {estimate}", summary.memory_bytes_peak);
    assert!(budget.is_none_or(|budget| estimate <= budget), "{estimate}");
    let tokens = watch.events.iter().find_map(|event| {
        let TrainerEvent::Log { message } = event else { return None };
        message.split_once("the longest answers: ")?.1.split(' ').next()?.parse().ok()
    });
    (watch, tokens.unwrap())
}

/// Checks that all metrics of a run in the least memory equal those with whole micro-batches.
fn learns_the_same_in_smaller_passes(keys: &Value) {
    let (mut whole, mut divided) = (long_prompts(keys), long_prompts(keys));
    let budget = least(&divided);
    let (expected, whole_tokens) = run_within(&mut whole, None);
    let (found, tokens) = run_within(&mut divided, Some(budget));
    assert!(tokens <= LEAST_TOKENS && LEAST_TOKENS < whole_tokens, "{tokens}, {whole_tokens}");
    assert_eq!(found.steps().len(), 2);
    for (found, expected) in found.steps().into_iter().zip(expected.steps()) {
        assert!(expected.grad_norm > 0.0);
        let (found, expected) = (json!(found), json!(expected));
        for (name, expected) in expected.as_object().unwrap() {
            let (Some(found), Some(expected)) = (found[name].as_f64(), expected.as_f64()) else {
                assert_eq!(&found[name], expected, "{name}");
                continue;
            };
            let is_time = ["step_time", "tokens_per_second"].contains(&name.as_str());
            let is_near = (found - expected).abs() <= 1e-5 + 1e-4 * expected.abs();
            assert!(is_time || is_near, "{keys}: {name} is {found}, expected {expected}");
        }
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn grpo_learns_the_same_in_smaller_passes() {
    behind_stand_in(&[], || {
        for keys in [
            json!({"beta": 0.04, "entropy_coef": 0.01, "num_iterations": 2}),
            json!({"loss_type": "grpo", "importance_sampling_level": "sequence"}),
        ] {
            learns_the_same_in_smaller_passes(&keys);
        }
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn rloo_online_dpo_and_ppo_learn_the_same_in_smaller_passes() {
    behind_stand_in(&[], || {
        let six = json!({"per_device_train_batch_size": 6, "num_generations": null});
        for keys in [
            json!({"task": "rloo", "beta": 0.04}),
            with(six.clone(), json!({"task": "online_dpo"})),
            with(six, json!({"task": "ppo", "num_ppo_epochs": 2})),
        ] {
            learns_the_same_in_smaller_passes(&keys);
        }
    });
}

/// Returns a run that has paused after its first step, and will resume.
fn paused(budget: Option<ByteSize>) -> Scenario {
    let mut scenario = long_prompts(&json!({}));
    scenario.order.pause_at = Some(0.5);
    run_within(&mut scenario, budget);
    (scenario.order.pause_at, scenario.order.resume_from) =
        (None, Some(scenario.order.out.clone()));
    scenario
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_resumed_run_keeps_its_passes_unless_they_do_not_fit() {
    behind_stand_in(&[], || {
        let mut uninterrupted = long_prompts(&json!({}));
        let small = Some(least(&uninterrupted));
        let (_, expected) = run_within(&mut uninterrupted, small);

        let mut grown = paused(small);
        let (watch, tokens) = run_within(&mut grown, None);
        assert!(tokens == expected && !watch.logged(SHRUNK));
        assert!(grown.bytes(ADAPTER) == uninterrupted.bytes(ADAPTER));

        let (watch, tokens) = run_within(&mut paused(None), small);
        assert!(tokens == expected && watch.logged(SHRUNK));
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_sizes_of_a_gpu_outlast_an_attempt_on_the_cpu() {
    behind_stand_in(&[], || {
        let mut scenario = long_prompts(&json!({"max_steps": 3}));
        let small = Some(least(&scenario));
        let attempts = [(1, Device::Cuda, small), (2, Device::Cpu, None), (3, Device::Cuda, None)];
        let [first, on_cpu, last] = attempts.map(|(step, device, budget)| {
            (scenario.order.device, scenario.order.memory_bytes_budget) = (device, budget);
            assert!(!scenario.run_until(Some(step)).1.logged(SHRUNK));
            scenario.order.resume_from = Some(scenario.order.out.clone());
            let state = scenario.bytes(&format!("checkpoint-{step}/state.json"));
            serde_json::from_slice::<Value>(&state).unwrap()["rollouts"].take()
        });
        assert!(first["pass_rows"].is_u64(), "{first}");
        assert_eq!([&on_cpu, &last], [&first; 2]);
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_checkpoint_of_a_release_is_divided_only_in_a_job_that_needs_it() {
    behind_stand_in(&[], || {
        let mut scenario = paused(None);
        scenario.forget("rollouts");
        scenario.order.resume_from = Some(scenario.out.path().join("released"));
        fs::rename(scenario.order.out.join("checkpoint-1"), scenario.out.path().join("released"))
            .unwrap();
        let small = least(&scenario);

        // The prompts are shorter than the estimate assumes, so whole micro-batches fit.
        let limit = ByteSize(small.0 + (whole_estimate(&scenario).0 - small.0) * 9 / 10);
        scenario.order.memory_bytes_limit = Some(limit);
        let (watch, tokens) = run_within(&mut scenario, None);
        assert!(tokens > LEAST_TOKENS && !watch.logged(SHRUNK));
        let state = String::from_utf8(scenario.bytes("checkpoint-2/state.json")).unwrap();
        assert!(!state.contains("rollouts"));

        (scenario.order.memory_bytes_limit, scenario.order.out) =
            (None, scenario.out.path().join("job"));
        let (watch, tokens) = run_within(&mut scenario, Some(small));
        assert!(tokens <= LEAST_TOKENS && watch.logged(SHRUNK));
    });
}

fn whole_estimate(scenario: &Scenario) -> ByteSize {
    let spec = fleetune_model::spec_of(&fixture("models/tiny-llama")).unwrap();
    estimate_undivided(&spec, &scenario.order.recipe, Device::Cuda).total()
}
