//! The level of an entry follows from its content.

use fleetune_shared::JobId;
use serde_json::{Value, json};

use super::{assume, job, submit};
use crate::state::{Addition, Command, State};

fn level(command: Command) -> u32 {
    State::default().decide(command).level()
}

#[test]
fn a_job_has_the_level_of_its_newest_key_or_word() {
    let second = [
        "recipe.use_dora",
        "recipe.loss_type=hinge",
        "recipe.rewards=json",
        "recipe.rewards=ignore_case",
        "recipe.optim_args=variance_dtype",
        "recipe.init_lora_weights=pissa_niter_",
        "recipe.use_rslora=true & recipe.load_in_4bit",
    ];
    assume(&[&second, &["recipe.optim=sgd"]]);
    for (keys, expected) in [
        ("", 1),
        ("use_dora: false", 2),
        ("name: use_dora\nchat_template_kwargs: {use_dora: sgd}\noptim: adafactor", 1),
        ("use_dora: true\noptim: sgd", 3),
        ("task: dpo\nloss_type: [ipo, hinge]", 2),
        ("task: dpo\nloss_type: ipo", 1),
        ("task: grpo\nrewards: [exact_match]", 1),
        ("task: grpo\nrewards: [exact_match, json]", 2),
        ("task: grpo\nrewards: [{json: {partial: 0}}]", 2),
        ("task: grpo\nrewards: [{exact_match: {ignore_case: true}}]", 2),
        ("optim: adamw_anyprecision\noptim_args: 'variance_dtype = bfloat16'", 2),
        ("init_lora_weights: pissa", 1),
        ("init_lora_weights: pissa_niter_4", 2),
        ("use_rslora: true", 1),
        ("use_rslora: false\nload_in_4bit: true", 1),
        ("use_rslora: true\nload_in_4bit: true", 2),
    ] {
        assert_eq!(level(submit(vec![job(""), job(keys)])), expected, "{keys}");
        assert_eq!(Addition::level_of(Addition::in_job(&job(keys))), expected, "{keys}");
    }
}

#[test]
fn sweeps_trials_and_stages_have_the_level_of_their_keys() {
    assume(&[&["recipe.lora_dropout", "recipe.optim=sgd", "recipe.lr_scheduler_kwargs.power"]]);
    let level = |mut command: Value| {
        command["now_ms"] = 1.into();
        level(serde_json::from_str(&command.to_string()).unwrap())
    };
    let pipeline = |kind: &str, spec: Value| {
        let stage = json!({"name": "a", "needs": [], "work": {"kind": kind, "spec": spec}});
        let spec = json!({"name": "p", "user": "", "stages": [stage]});
        level(json!({"command": "start_pipeline", "request": "r", "spec": spec}))
    };
    for (parameters, expected) in [
        (json!({"optim": ["lion"], "lr_scheduler_kwargs": [{"num_cycles": 2}]}), 1),
        (json!({"lora_dropout": {"min": 0, "max": 0.1}}), 2),
        (json!({"optim": ["lion", "sgd"]}), 2),
        (json!({"optim": {"values": ["sgd"]}}), 2),
        (json!({"r": {"values": [4], "when": {"optim": "sgd"}}}), 2),
        (json!({"lr_scheduler_kwargs": {"values": [{"power": 2}]}}), 2),
    ] {
        let recipe = json!({"sweep": {"parameters": parameters}});
        let spec = json!({"name": "s", "recipe": recipe, "inputs": []});
        let sweep = level(json!({"command": "start_sweep", "request": "r", "spec": spec}));
        assert_eq!([sweep, pipeline("sweep", spec)], [expected; 2], "{parameters}");
    }
    for (optim, expected) in [("lion", 1), ("sgd", 2)] {
        let trial = level(json!({
            "command": "begin_trial", "sweep": "s", "number": 0, "values": {"optim": optim},
            "start": {"start": "invalid", "message": ""},
        }));
        let stage = pipeline("job", json!(job(&format!("optim: {optim}"))));
        assert_eq!([trial, stage], [expected; 2]);
    }
}

#[test]
fn models_commands_and_decisions_have_levels() {
    assume(&[&["model.features.layer_scalar", "model.model_type=phi3", "command.command=cancel"]]);
    let (mut scaled, mut phi) = (job(""), job(""));
    (scaled.model.features.layer_scalar, phi.model.model_type) = (true, "phi3".into());
    assert_eq!([job("name: cancel"), scaled, phi].map(|it| level(submit(vec![it]))), [1, 2, 2]);
    assert_eq!(level(Command::Cancel { job: JobId(1), now_ms: 1 }), 2);
    assume(&[&["entry.keeps_checkpoints"], &["spec.estimates.*.weights"]]);
    assert_eq!([Command::Clock { now_ms: 1 }, submit(vec![job("")])].map(level), [2, 3]);
}

#[test]
fn the_prefilter_needs_each_name_that_a_match_spells() {
    let may_occur = |pattern, json| super::Prefilter::new(pattern).may_occur(json);
    // Every job has this file, and would be parsed for it.
    assert!(!may_occur("recipe.rewards=config", r#"{"recipe":{},"name":"config.json"}"#));
    assert!(may_occur("recipe.rewards=config", r#"{"values":{"rewards":[{"config":1}]}}"#));
    assert!(may_occur("entry.*.spec.user", r#"{"command":{"specs":[{"user":""}]}}"#));
    assert!(may_occur("sweep.recipe.r", r#"{"sweep":{"parameters":{"r":[8]}}}"#));
}
