//! Mistakes that people make, one by one.

use std::fs;

use fleetune_shared::{MergeOnto, MergeOrder, TrainOrder};
use fleetune_train::preflight::Preflight;
use fleetune_train::tasks::{Candidate, EvalOptions, evaluate};
use serde_json::{Value, json};

use super::{Files, assert_refused, grpo, tiny, with};
use crate::{Watch, fixture};

const POINTER: &[u8] = b"version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 9\n";
const WEIGHTS: &str = "model.safetensors";

#[test]
fn weights_must_be_those_of_the_configuration() {
    let files = Files::new();
    let read = |name| fs::read(tiny().join(name)).unwrap();
    let config = |keys| {
        with(serde_json::from_slice(&read("config.json")).unwrap(), &keys).to_string().into_bytes()
    };
    let mut integers = read(WEIGHTS);
    let dtype = integers.windows(5).position(|it| it == b"\"F32\"").unwrap();
    integers[dtype + 1] = b'I';
    for (name, content, cause) in [
        (WEIGHTS, read(WEIGHTS)[..20_000].to_vec(), "truncated"),
        (WEIGHTS, POINTER.to_vec(), "model.safetensors: a pointer of Git LFS"),
        (WEIGHTS, integers, "has dtype I32"),
        ("tokenizer.json", POINTER.to_vec(), "tokenizer.json: a pointer of Git LFS"),
        ("config.json", config(json!({"intermediate_size": 96})), "mlp"),
        ("config.json", config(json!({"num_hidden_layers": 3})), "layers.2"),
    ] {
        let model = files.copy(&tiny());
        fs::write(model.join(name), content).unwrap();
        files.refuses(&json!({"model_name_or_path": model}), cause);
    }
    let gguf = fs::read(fixture("models/tiny-gemma2.gguf")).unwrap();
    for (content, cause) in [(POINTER, "a pointer of Git LFS"), (&gguf[..50_000], "m.gguf: ")] {
        fs::write(files.path("m.gguf"), content).unwrap();
        files.refuses(&json!({"model_name_or_path": "m.gguf", "dataset_name": "ids"}), cause);
    }

    let model = files.copy(&tiny());
    fs::remove_file(model.join(WEIGHTS)).unwrap();
    let keys = json!({"model_name_or_path": model});
    files.refuses(&keys, "has no model.safetensors");
    files.notes(&with(json!({"use_peft": false}), &keys));
    let mut preflight = Preflight::default();
    preflight.without_weights(&model);
    preflight.training(&files.order(&keys).unwrap()).unwrap();
    let index = json!({"weight_map": {"lm_head.weight": "2.safetensors"}});
    fs::write(model.join("model.safetensors.index.json"), index.to_string()).unwrap();
    files.refuses(&keys, "\"2.safetensors\", which is missing");
}

#[test]
#[ignore = "slow"]
fn rows_must_fit_the_task_and_the_lengths() {
    let files = Files::new();
    let tasks = |keys| with(json!({"test_split_size": 2, "eval_tasks": "questions"}), &keys);
    let mixed = json!({"dataset_name": ["questions", "long"], "dataset_probabilities": [0.5, 0.5], "over_length": "drop"});
    for (keys, cause) in [
        (json!({"max_length": 8}), "longer than `max_length` 8"),
        (json!({"task": "dpo"}), "chats: line 1"),
        (json!({"dataset_name": "pairs"}), "preference pairs"),
        (json!({"eval_dataset": "pairs"}), "pairs: line 1"),
        (json!({"dataset_columns": {"messages": "turns"}}), "`dataset_columns`"),
        (json!({"test_split_size": 6}), "`test_split_size`"),
        (json!({"chat_template": "llama3"}), "llama3"),
        (json!({"dataset_encoding": "runes"}), "`dataset_encoding`"),
        (json!({"use_peft": false, "unfrozen_parameters": ["nothing"]}), "unfrozen_parameters"),
        (json!({"use_dora": true, "lora_bias": true}), "`lora_bias` is true"),
        (json!({"init_lora_weights": "olora", "r": 48}), "`r` is 48"),
        (json!({"init_lora_weights": "olora", "load_in_4bit": true}), "init_lora_weights"),
        (tasks(json!({"max_length": 64, "dataset_name": "texts"})), "`eval_max_new_tokens`"),
        (tasks(json!({"eval_tasks": "unanswered"})), "measures nothing"),
        (
            tasks(json!({"eval_tasks": "choices", "metric_for_best_model": "exact_match"})),
            "`eval_tasks`",
        ),
        (grpo(&json!({"per_device_train_batch_size": 16})), "one generation takes 8"),
        (grpo(&json!({"rewards": [{"numeric": "solution"}]})), "no column `solution`"),
        (grpo(&json!({"eval_dataset": "unanswered"})), "validation"),
        (
            grpo(&json!({"max_completion_length": 508})),
            "`max_completion_length` 508 leaves of the model's 512",
        ),
        (grpo(&json!({"max_length": 6})), "`max_completion_length` 2 leaves of `max_length` 6"),
        (grpo(&mixed), "data set 2 of `dataset_name`"),
    ] {
        files.refuses(&keys, cause);
    }
}

#[test]
fn equal_errors_share_a_line_and_name_the_column_of_the_file() {
    let files = Files::new();
    let columns = json!({"instruction": "text", "output": "category"});
    let order = files.order(&json!({"dataset_name": "classes", "dataset_columns": columns}));
    assert_refused(
        Preflight::default().training(&order.unwrap()),
        "line 1: column `category` is `0`, expected text; store the column as text, or name labels \
         in `id2label` (likewise lines 2, 3, 4, 5, 6)",
    );
}

#[test]
fn keys_without_effect_and_a_missing_end_are_warnings() {
    let files = Files::new();
    assert!(!files.notes(&json!({})).contains("warning"));
    for (keys, warning) in [
        (json!({"dataset_text_field": "body"}), "`body` in `dataset_text_field` has no effect"),
        (
            json!({"dataset_columns": {"system": "role"}}),
            "`role` in `dataset_columns` has no effect",
        ),
        (json!({"dataset_name": "ids"}), "does not learn to stop"),
    ] {
        assert!(files.notes(&keys).contains(warning), "{keys}");
    }
}

#[test]
fn an_adapter_and_its_outline_must_fit_the_next_stage() {
    let (files, mut preflight) = (Files::new(), Preflight::default());
    let first = json!({"r": 4, "target_modules": ["q_proj"]});
    let (adapter, outline) = (files.trained(&first), files.fresh());
    preflight.training(&files.order(&first).unwrap()).unwrap().write_outline(&outline).unwrap();
    preflight.without_weights(&outline);
    let mut after_outline = |keys: &Value| {
        preflight.training(&files.order(&with(json!({"init_adapter": outline}), keys))?)
    };
    after_outline(&first).unwrap();
    for (keys, cause) in [
        (json!({"r": 8}), "its `r` is 4, the recipe's is 8"),
        (json!({"target_modules": ["v_proj"]}), "`target_modules`"),
        (json!({"use_dora": true}), "`use_dora`"),
        (json!({"task": "dpo"}), "chats: line 1"),
    ] {
        files.refuses(&with(json!({"init_adapter": adapter}), &keys), cause);
        assert_refused(after_outline(&keys), cause);
    }
    let long = files.evaluation(tiny(), Some(outline), "long");
    assert_refused(preflight.check_evaluation(&long, &EvalOptions::default()), "long: line 1");
    fs::write(adapter.join("adapter_model.safetensors"), POINTER).unwrap();
    files.refuses(&json!({"init_adapter": adapter}), "a pointer of Git LFS");
}

#[test]
fn adapters_of_peft_pass_by_their_shapes() {
    let (files, mut count) = (Files::new(), 0);
    for family in fs::read_dir(fixture("families")).unwrap().map(|it| it.unwrap().path()) {
        let (model, adapter) = (family.join("model"), family.join("adapter"));
        if adapter.is_dir() {
            files.notes(&json!({"model_name_or_path": model, "init_adapter": adapter, "dataset_name": "ids"}));
            files.refuses(&json!({"init_adapter": adapter}), "init_adapter");
            count += 1;
        }
    }
    assert!(count >= 3);
}

#[test]
fn reward_models_and_merges_need_their_own_base() {
    let (files, mut preflight) = (Files::new(), Preflight::default());
    let (adapter, other) = (files.trained(&json!({})), files.trained(&json!({"use_peft": false})));
    let scorer = files.trained(&json!({"task": "reward", "dataset_name": "pairs"}));
    let scored = grpo(&json!({"rewards": [{"model": scorer}]}));
    files.notes(&scored);
    files.refuses(&with(scored, &json!({"model_name_or_path": other})), "another base");
    files.refuses(&grpo(&json!({"rewards": [{"model": adapter}]})), "no `score`");
    files.refuses(&json!({"init_adapter": scorer}), "it is a reward model");

    let (onto, out) = (MergeOnto::AsStored, files.fresh());
    let mut merge = MergeOrder { model: other, adapter, out, onto, other_base: false };
    assert_refused(preflight.merge(&merge), "another base");
    merge.model = tiny();
    preflight.write_merge_outline(&merge, &merge.out).unwrap();
    preflight.without_weights(&merge.out);
    preflight.training(&files.order(&json!({"model_name_or_path": merge.out})).unwrap()).unwrap();
    merge.adapter = files.trained(&json!({"lora_bias": true}));
    assert_refused(preflight.merge(&merge), "no bias to merge it into");
}

#[test]
fn new_work_takes_an_adapter_of_another_base_only_if_asked() {
    let (files, mut preflight) = (Files::new(), Preflight::default());
    let (adapter, other) = (files.trained(&json!({})), files.trained(&json!({"use_peft": false})));
    let crossed = json!({"model_name_or_path": other, "init_adapter": adapter});
    files.refuses(&crossed, "`allow_other_base: true`");
    for keys in [json!({"allow_other_base": true}), json!({"defaults_edition": 1})] {
        files.notes(&with(crossed.clone(), &keys));
        files.trained(&with(crossed.clone(), &keys));
    }

    let order = files.evaluation(other, Some(adapter), "questions");
    let mut options = EvalOptions::default();
    assert_refused(preflight.check_evaluation(&order, &options), "--allow-other-base");
    assert_refused(evaluate(&order, &mut Watch::default()), "--allow-other-base");
    options.allow_other_base = true;
    preflight.check_evaluation(&order, &options).unwrap();
    Candidate::read_all(&order, &options, std::slice::from_ref(&order.adapter)).unwrap();
}

#[test]
fn evaluations_are_refused_before_they_generate() {
    let (files, mut preflight, mut options) =
        (Files::new(), Preflight::default(), EvalOptions::default());
    let [good, long] = ["questions", "long"].map(|rows| files.evaluation(tiny(), None, rows));
    assert_refused(preflight.check_evaluation(&long, &options), "the model's context");
    assert_refused(evaluate(&long, &mut Watch::default()), "the model's context");
    let recipe = |column| {
        Some(files.order(&grpo(&json!({"rewards": [{"numeric": column}]}))).unwrap().recipe)
    };
    options.recipe = recipe("answer");
    preflight.check_evaluation(&good, &options).unwrap();
    options.recipe = recipe("solution");
    assert_refused(preflight.check_evaluation(&good, &options), "no column `solution`");
    assert_refused(Candidate::read_all(&good, &options, &[None]), "no column `solution`");
}

#[test]
fn the_state_of_a_checkpoint_tells_whether_it_resumes() {
    let (files, mut preflight) = (Files::new(), Preflight::default());
    let (run, state) = (files.trained(&json!({"save_steps": 1})), files.fresh());
    fs::copy(run.join("checkpoint-1/state.json"), state.join("state.json")).unwrap();
    let mut resume = |keys| {
        preflight.training(&TrainOrder { resume_from: Some(state.clone()), ..files.order(&keys)? })
    };
    resume(json!({})).unwrap();
    assert_refused(resume(json!({"learning_rate": 0.5})), "`learning_rate`");
    assert_refused(resume(json!({"dataset_name": "texts"})), "the data was");
    let other = fixture("models/tiny-llama-tied");
    assert_refused(resume(json!({"model_name_or_path": other})), "the base model");
}

#[test]
fn trials_read_their_rows_once() {
    let (files, mut preflight) = (Files::new(), Preflight::default());
    let mut check = |keys| preflight.training(&files.order(&keys)?);
    check(json!({"max_length": 128})).unwrap();
    assert_refused(check(json!({"max_length": 8})), "`max_length` 8");
    fs::remove_file(files.path("chats")).unwrap();
    check(json!({"max_length": 128, "learning_rate": 0.1})).unwrap();
    check(json!({"max_length": 128, "r": 2, "seed": 1, "per_device_train_batch_size": 3})).unwrap();
}
