//! Behaviour and result files of training runs.

use fleetune_compute::EngineError;
use fleetune_compute::tensor::Tensor;
use fleetune_model::adapter;
use fleetune_model::adapter::{Layer, LoraLayer};
use fleetune_model::{Model, ModelFingerprint};
use fleetune_shared::{StepMetrics, TrainSummary, TrainerEvent};
use serde_json::json;

use crate::{Scenario, fixture};

#[test]
fn k_micro_batches_of_b_are_b_of_k() {
    // The twenty rows differ in length and labels, so a mean of means would give another result.
    let run = |rows: u64, accumulation: u64| {
        Scenario::tiny(json!({
            "per_device_train_batch_size": rows,
            "gradient_accumulation_steps": accumulation,
            "learning_rate": 1e-2,
            "num_train_epochs": 2,
        }))
        .steps()
    };
    let whole = run(4, 1);
    assert_eq!(whole.len(), 10);
    for (rows, accumulation) in [(1, 4), (2, 2), (3, 2)] {
        let parts = run(rows, accumulation);
        if rows == 3 {
            assert_ne!(whole[0].loss, parts[0].loss, "another batch must show");
            continue;
        }
        for (a, b) in whole.iter().zip(&parts) {
            assert_eq!(a.supervised_tokens, b.supervised_tokens);
            assert!((a.loss - b.loss).abs() < 1e-5, "{a:?} {b:?}");
            assert!((a.grad_norm - b.grad_norm).abs() < 1e-5, "{a:?} {b:?}");
        }
    }
}

#[test]
fn large_micro_batch_is_split_into_sub_batches() {
    let run = |rows: u64, accumulation: u64| {
        let mut scenario = Scenario::tiny(json!({
            "packing": true,
            "max_length": 512,
            "per_device_train_batch_size": rows,
            "gradient_accumulation_steps": accumulation,
            "lora_dropout": 0.1,
            "max_steps": 3,
        }));
        // GPUs process a micro-batch as a whole.
        scenario.order.device = fleetune_shared::Device::Cpu;
        let (summary, watch) = scenario.run();
        let summary = summary.unwrap();
        assert!(summary.tokens > 3 * 1024, "more than one sub-batch");
        let numbers = |step: &StepMetrics| (step.loss, step.grad_norm, step.supervised_tokens);
        let steps: Vec<_> = watch.steps().into_iter().map(numbers).collect();
        (summary.measured_batch.unwrap(), steps)
    };
    assert_eq!(run(3, 1), run(2, 2));
}

#[test]
fn an_adapter_run_leaves_an_adapter_metrics_and_a_report() {
    let recipe = json!({
        "r": 4, "max_steps": 3, "learning_rate": 1e-2, "per_device_train_batch_size": 20, "max_length": 51,
        "over_length": "truncate",
    });
    let scenario = Scenario::tiny(recipe);
    let (summary, watch) = scenario.run();
    let summary = summary.unwrap();
    assert_eq!(summary.steps, 3);
    assert!(summary.loss_last < summary.loss_first);
    // A micro-batch of all rows is the largest possible one, and is processed as a whole.
    let (ran, estimate) = (summary.measured_batch.unwrap(), summary.estimate.unwrap());
    let shared = watch.steps()[0].extra.get("shared_tokens").map_or(0, |it| *it as u64);
    assert_eq!((ran.rows, 3 * (ran.tokens + shared)), (summary.rows, summary.tokens));
    assert!(ran.estimate.total() <= estimate.total());
    assert!(watch.logged(&format!("{} rows", summary.rows)));
    let told = watch.events.iter().filter(|e| !matches!(e, TrainerEvent::Log { .. }));
    let told: Vec<_> = told.collect();
    assert!(matches!(told[0], TrainerEvent::Started { step: 0, steps_total: 3 }));
    assert!(matches!(told[3], TrainerEvent::Step(m) if m.step == 3 && m.epoch == 3.0));
    assert_eq!(told[4], &TrainerEvent::Finished { summary: summary.clone() });

    let report: TrainSummary = serde_json::from_slice(&scenario.bytes("report.json")).unwrap();
    assert_eq!((report.steps, report.tokens), (3, summary.tokens));
    assert_eq!(report.estimate, summary.estimate);
    let lines = String::from_utf8(scenario.bytes("metrics.jsonl")).unwrap();
    let lines: Vec<StepMetrics> = lines.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    for (line, told) in lines.iter().zip(watch.steps()) {
        assert_eq!((line.step, line.supervised_tokens), (told.step, told.supervised_tokens));
        assert!((line.loss - told.loss).abs() < 1e-12);
    }
    assert_eq!(lines.len(), 3);
    let adapter = adapter::load(&scenario.order.out).unwrap();
    assert_eq!(adapter.config().base_model_name_or_path.as_deref(), Some("base"));
    assert_eq!(adapter.base(), Some(&ModelFingerprint::of(&scenario.order.model).unwrap()));
    let Some(Layer::Lora(LoraLayer { b, .. })) = adapter.layer("model.layers.1.mlp.down_proj")
    else {
        panic!("no pair beside down_proj");
    };
    assert!(numbers(b).iter().any(|x| *x != 0.0), "lora_B begins as zeros");
}

#[test]
fn a_full_run_leaves_a_model() {
    let scenario =
        Scenario::tiny(json!({"use_peft": false, "max_steps": 2, "learning_rate": 1e-2}));
    scenario.steps();
    for file in ["config.json", "tokenizer.json", "tokenizer_config.json", "report.json"] {
        assert!(scenario.has(file), "{file}");
    }
    let (before, after) = (
        Model::load(&fixture("models/tiny-llama")).unwrap(),
        Model::load(&scenario.order.out).unwrap(),
    );
    for ((name, a), (_, b)) in before.weights().zip(after.weights()) {
        assert_ne!(numbers(a), numbers(b), "{name} learned nothing");
    }
}

#[test]
fn only_unfrozen_parameters_are_trained() {
    let learned = |keys: serde_json::Value| -> Vec<String> {
        let mut recipe = json!({"use_peft": false, "max_steps": 2, "learning_rate": 1e-2});
        recipe.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        let scenario = Scenario::tiny(recipe);
        scenario.steps();
        let before = Model::load(&fixture("models/tiny-llama")).unwrap();
        let after = Model::load(&scenario.order.out).unwrap();
        let pairs = before.weights().zip(after.weights());
        let moved = pairs.filter(|((_, a), (_, b))| numbers(a) != numbers(b));
        moved.map(|((name, _), _)| name.to_owned()).collect()
    };
    let last = learned(json!({"freeze_trainable_layers": 1}));
    assert!(last.len() == 9 && last.iter().all(|name| name.contains("layers.1.")), "{last:?}");
    let first = learned(json!({"freeze_trainable_layers": -1}));
    assert!(first.iter().all(|name| name.contains("layers.0.")), "{first:?}");
    let named = learned(json!({"unfrozen_parameters": ["^lm_head", "0\\.mlp\\.up_proj"]}));
    assert_eq!(named, ["model.layers.0.mlp.up_proj.weight", "lm_head.weight"]);
    let nothing = Scenario::tiny(json!({"use_peft": false, "unfrozen_parameters": ["c_attn"]}));
    assert!(nothing.refusal().contains("`c_attn` is found in no tensor's name"));
}

#[test]
fn run_saves_the_configured_adapter_type() {
    let scenario =
        Scenario::tiny(json!({"peft_type": "IA3", "max_steps": 2, "learning_rate": 1e-2}));
    scenario.steps();
    let adapter = adapter::load(&scenario.order.out).unwrap();
    let modules: Vec<&str> = adapter.layers().map(|(module, _)| module).collect();
    let last = |name: &str| modules.iter().filter(|module| module.ends_with(name)).count();
    assert_eq!((modules.len(), last("k_proj"), last("v_proj"), last("down_proj")), (6, 2, 2, 2));

    let keys = json!({"init_lora_weights": "pissa", "r": 4, "lora_alpha": 8, "max_steps": 2});
    let scenario = Scenario::tiny(keys);
    scenario.steps();
    let config = adapter::load(&scenario.order.out).unwrap().config().clone();
    // A plain adapter of twice the rank, which fits the original base.
    assert_eq!((config.r, config.lora_alpha), (8, 16.0));
    assert!(!config.init_lora_weights.changes_base());

    let untied = Scenario::new(
        &fixture("models/tiny-llama-tied"),
        &fixture("train/tiny-llama/rows.jsonl"),
        json!({"modules_to_save": ["embed_tokens"], "target_modules": ["q_proj"], "max_steps": 1}),
    );
    let (summary, watch) = untied.run();
    summary.unwrap();
    assert!(watch.logged("the head was tied to the embedding"));
}

#[test]
fn initial_adapter_mismatch_names_the_key() {
    let begin = |keys: serde_json::Value| {
        let mut scenario = Scenario::tiny(keys);
        scenario.order.init_adapter = Some(fixture("train/tiny-llama/dora.init"));
        scenario
    };
    for (keys, part) in [
        (json!({"use_dora": false}), "its `use_dora` is true, the recipe's is false"),
        (json!({"peft_type": "IA3"}), "its `peft_type` is LORA, the recipe's is IA3"),
        (json!({"target_modules": ["q_proj"]}), "its `target_modules` is for"),
        (json!({"modules_to_save": ["lm_head"]}), "its `modules_to_save` is null"),
    ] {
        let refused = begin(keys).refusal();
        assert!(refused.contains(part), "{refused}");
    }
    // Dropout is not a trained value, so the recipe may change it.
    let scenario = begin(json!({"lora_dropout": 0.5, "max_steps": 1}));
    scenario.steps();
    assert_eq!(adapter::load(&scenario.order.out).unwrap().config().lora_dropout, 0.5);
}

fn numbers(value: &Tensor) -> Vec<f32> {
    value.flatten_all().unwrap().to_vec1().unwrap()
}

#[test]
fn padding_embedding_gets_no_gradient() {
    // As in transformers, the embedding row of the padding token gets no gradient. Its row in an
    // untied head does.
    let folder = tempfile::tempdir().unwrap();
    let rows = folder.path().join("rows.jsonl");
    let row = json!({"input_ids": [5, 0, 6, 0, 7], "labels": [5, 0, 6, 0, 7]});
    std::fs::write(&rows, row.to_string()).unwrap();
    let recipe = json!({"use_peft": false, "max_steps": 1, "learning_rate": 1e-2});
    let scenario = Scenario::new(&fixture("models/tiny-llama"), &rows, recipe);
    scenario.steps();
    let path = scenario.order.out.join("model.safetensors");
    let after = candle_core::safetensors::load(path, &candle_core::Device::Cpu).unwrap();
    let path = fixture("models/tiny-llama/model.safetensors");
    let before = candle_core::safetensors::load(path, &candle_core::Device::Cpu).unwrap();
    let name = "model.embed_tokens.weight";
    let row = |table: &candle_core::Tensor, id: usize| -> Vec<f32> {
        table.get(id).unwrap().to_vec1().unwrap()
    };
    for (id, learns) in [(0, false), (5, true), (6, true), (9, false)] {
        let same = row(&before[name], id) == row(&after[name], id);
        assert_eq!(!same, learns, "{id}");
    }
}

#[test]
fn a_configuration_alone_is_trained_from_scratch() {
    let base = tempfile::tempdir().unwrap();
    for name in ["config.json", "tokenizer.json"] {
        std::fs::copy(fixture("models/tiny-llama").join(name), base.path().join(name)).unwrap();
    }
    let rows = fixture("train/tiny-llama/rows.jsonl");
    let recipe = json!({"use_peft": false, "max_steps": 2, "seed": 7});
    let run = || {
        let scenario = Scenario::new(base.path(), &rows, recipe.clone());
        let (summary, watch) = scenario.run();
        summary.unwrap();
        assert!(watch.logged("no weights: they are initialised randomly with seed 7"));
        assert!(scenario.has("tokenizer.json"));
        scenario.bytes("model.safetensors")
    };
    assert_eq!(run(), run());

    let refused = Scenario::new(base.path(), &rows, json!({"max_steps": 2})).refusal();
    assert!(refused.contains("has no model.safetensors"), "{refused}");
}

#[test]
fn a_run_that_diverges_publishes_nothing() {
    let base = tempfile::tempdir().unwrap();
    let tiny = fixture("models/tiny-llama");
    std::fs::copy(tiny.join("config.json"), base.path().join("config.json")).unwrap();
    let path = tiny.join("model.safetensors");
    let mut weights = candle_core::safetensors::load(path, &candle_core::Device::Cpu).unwrap();
    weights.insert(
        "model.norm.weight".into(),
        candle_core::Tensor::full(1e38f32, 64, &candle_core::Device::Cpu).unwrap(),
    );
    candle_core::safetensors::save(&weights, base.path().join("model.safetensors")).unwrap();

    let rows = fixture("train/tiny-llama/rows.jsonl");
    let scenario = Scenario::new(base.path(), &rows, json!({"max_steps": 3}));
    let error = scenario.run().0.unwrap_err();
    assert!(matches!(error, EngineError::Diverged { step: 1, what: "loss", .. }), "{error}");
    for advice in ["start a new run", "`fleetune docs faq#the-loss-is-nan`"] {
        assert!(error.to_string().contains(advice), "{error}");
    }
    assert!(!scenario.has("adapter_model.safetensors") && !scenario.has("report.json"));
}

#[test]
fn a_recipe_that_contradicts_its_initial_adapter_is_refused() {
    for (recipe, part) in [
        (json!({"r": 4}), "its `r` is 8, the recipe's is 4"),
        (json!({"lora_alpha": 8}), "its `lora_alpha` is 16, the recipe's is 8"),
        (json!({"use_rslora": true}), "its `use_rslora` is false, the recipe's is true"),
        (json!({"target_modules": ["q_proj"]}), "its `target_modules` is for down_proj, gate_proj"),
    ] {
        let mut scenario = Scenario::tiny(recipe);
        scenario.order.init_adapter = Some(fixture("train/tiny-llama/lora.init"));
        let refused = scenario.refusal();
        assert!(refused.contains(part), "{refused}");
    }
}

/// The result contains the chat template used in training, because inference needs the same one.
#[test]
fn a_template_of_the_recipe_is_saved_with_the_result() {
    let rows = tempfile::tempdir().unwrap();
    let file = rows.path().join("rows.jsonl");
    std::fs::write(&file, r#"{"instruction": "Add 1+1", "output": "2"}"#).unwrap();
    for use_peft in [true, false] {
        let recipe = json!({
            "dataset_format": "auto", "max_steps": 1, "chat_template": "zephyr", "use_peft": use_peft,
        });
        let scenario = Scenario::new(&fixture("models/tiny-llama"), &file, recipe);
        scenario.run().0.unwrap();
        let template = String::from_utf8(scenario.bytes("chat_template.jinja")).unwrap();
        assert!(template.contains("'<|assistant|>\\n'"), "{template}");
    }
}

/// A base model's configuration names the end of a text; other programs would never stop after an answer.
#[test]
fn chat_model_lists_its_end_of_turn_token() {
    let folder = tempfile::tempdir().unwrap();
    let base = folder.path();
    for file in ["model.safetensors", "tokenizer.json", "tokenizer_config.json", "config.json"] {
        let bytes = std::fs::read(fixture("models/tiny-llama").join(file)).unwrap();
        std::fs::write(base.join(file), bytes).unwrap();
    }
    std::fs::write(base.join("generation_config.json"), r#"{"eos_token_id": 0}"#).unwrap();
    let (chats, texts) = (base.join("chats.jsonl"), base.join("texts.jsonl"));
    std::fs::write(&chats, r#"{"instruction": "Add 1+1", "output": "2"}"#).unwrap();
    std::fs::write(&texts, r#"{"input_ids": [5, 6, 0]}"#).unwrap();
    for (rows, format, ends) in [(chats, "auto", json!([2, 0])), (texts, "tokenized", json!(0))] {
        let recipe = json!({"dataset_format": format, "max_steps": 1, "use_peft": false});
        let scenario = Scenario::new(base, &rows, recipe);
        scenario.run().0.unwrap();
        let config: serde_json::Value =
            serde_json::from_slice(&scenario.bytes("generation_config.json")).unwrap();
        assert_eq!(config["eos_token_id"], ends, "{format}");
    }
    let scenario = Scenario::new(
        base,
        &base.join("chats.jsonl"),
        json!({"dataset_format": "auto", "max_steps": 1}),
    );
    assert!(scenario.run().1.logged("answers will end with `<|im_end|>`"));
    assert!(
        scenario.has("chat_template.jinja"),
        "the adapter is merged and asked as it was taught"
    );
}

#[test]
fn held_out_rows_are_evaluated_and_not_trained_on() {
    let scenario = Scenario::tiny(
        json!({"max_steps": 4, "test_split_size": 5, "eval_strategy": "steps", "eval_steps": 2}),
    );
    let (summary, watch) = scenario.run();
    let summary = summary.unwrap();
    let all = Scenario::tiny(json!({"max_steps": 1})).run().0.unwrap();
    assert_eq!(summary.rows + 5, all.rows);
    assert!(summary.eval_loss_last.is_some_and(|loss| loss > 0.0));
    let steps = watch.steps();
    let asked = |step: &&&StepMetrics| format!("{step:?}").contains("eval_loss");
    assert_eq!(steps.iter().filter(asked).map(|step| step.step).collect::<Vec<_>>(), [2, 4]);
}

#[test]
fn a_paused_run_continues_as_if_it_had_never_paused() {
    let recipe = json!({
        "max_steps": 9, "test_split_size": 4, "r": 4, "eval_strategy": "steps", "eval_steps": 100,
        "lr_scheduler_type": "cosine", "load_best_model_at_end": false,
    });
    let whole = Scenario::tiny(recipe.clone());
    let (summary, watch) = whole.run();
    let (summary, steps) = (summary.unwrap(), watch.steps().into_iter().cloned());
    let mut scenario = Scenario::tiny(recipe);
    let mut seen = Vec::new();
    for (part, step) in [(1.0 / 9.0, 1), (1.0 / 3.0, 3), (1.0, 9)] {
        scenario.order.pause_at = Some(part);
        let (found, watch) = scenario.run();
        let found = found.unwrap();
        seen.extend(watch.steps().into_iter().cloned());
        assert_eq!(found.steps, step);
        assert!(found.eval_metric.is_some(), "evaluated although no evaluation was due");
        let paused = |event: &_| matches!(event, TrainerEvent::Paused { folder, .. } if *folder == format!("checkpoint-{step}"));
        assert_eq!(watch.events.iter().any(paused), step < 9);
        assert_eq!(found.eval_metric == summary.eval_metric, step == 9);
        scenario.order.resume_from = Some(scenario.order.out.clone());
    }
    let losses = |steps: &[StepMetrics]| steps.iter().map(|it| it.loss).collect::<Vec<_>>();
    assert_eq!(losses(&seen), losses(&steps.collect::<Vec<_>>()));
}

#[test]
#[ignore = "slow"]
fn the_announced_parameters_are_those_that_are_trained() {
    let rows = tempfile::NamedTempFile::with_suffix(".jsonl").unwrap();
    let row =
        json!({"input_ids": [1, 2, 3], "prompt_ids": [1], "chosen_ids": [2], "rejected_ids": [3]});
    std::fs::write(&rows, row.to_string()).unwrap();
    let methods = [
        json!({}),
        json!({"use_dora": true, "rank_pattern": {"o_proj": 2}, "layers_to_transform": [1]}),
        json!({"target_modules": ["embed_tokens", "o_proj"], "bias": "lora_only"}),
        json!({"modules_to_save": ["lm_head", "norm"], "bias": "all", "lora_bias": true}),
        json!({"target_modules": ["down_proj"], "modules_to_save": ["o_proj"]}),
        json!({"peft_type": "IA3"}),
        json!({"use_peft": false}),
        json!({"use_peft": false, "freeze_trainable_layers": 1, "unfrozen_parameters": ["head|norm"]}),
    ];
    for model in ["tiny-llama-tied", "tiny-qwen3-biased", "tiny-phi3", "tiny-gemma2"] {
        let model = fixture("models").join(model);
        let spec = fleetune_model::spec_of(&model).unwrap();
        for (task, format) in [("sft", "tokenized"), ("reward", "preference")] {
            let compare = |method: &serde_json::Value, init_adapter| {
                let mut keys = json!({"task": task, "dataset_format": format, "max_steps": 1, "max_length": 8});
                keys.as_object_mut().unwrap().extend(method.as_object().unwrap().clone());
                let mut scenario = Scenario::new(&model, rows.path(), keys);
                scenario.order.init_adapter = init_adapter;
                let order = &scenario.order;
                let announced = fleetune_train::TrainedPart::of(
                    &order.recipe,
                    &spec,
                    order.init_adapter.as_deref(),
                );
                let case = format!("{model:?} {task} {method}");
                let trained = scenario.run().0.expect(&case).trainable_parameters;
                assert_eq!(announced.unwrap().parameters, trained, "{case}");
                scenario
            };
            let runs = methods.each_ref().map(|method| compare(method, None));
            compare(&json!({}), Some(runs[1].order.out.clone()));
        }
    }
}
