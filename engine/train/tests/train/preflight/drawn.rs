//! Recipes drawn at random, valid and not. `FLEETUNE_DRAWS` sets their number.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use fleetune_shared::recipe::keys::Key;
use fleetune_shared::{FailureKind, TrainOrder};
use fleetune_train::preflight::Preflight;
use fleetune_train::tasks::{EvalOptions, evaluate};
use fleetune_train::{EngineError, train};
use serde_json::{Value, json};

use super::{Files, tiny, with};
use crate::{OPTIMIZERS, Watch, fixture};

/// Random numbers of one draw.
struct Dice(blake3::OutputReader);

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % end
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    /// Adds up to `most` of the `groups` of keys, each key with one of its values.
    fn add(&mut self, keys: &mut Value, most: usize, groups: &Value) {
        for _ in 0..self.below(most + 1) {
            for (key, values) in self.pick(groups.as_array().unwrap()).as_object().unwrap() {
                keys[key] = self.pick(values.as_array().unwrap());
            }
        }
    }
}

/// Adapter of an earlier draw.
#[derive(Clone)]
struct Earlier {
    base: PathBuf,
    result: PathBuf,
    outline: PathBuf,
    scores: bool,
}

fn models() -> Vec<PathBuf> {
    let within = |folder| fs::read_dir(fixture(folder)).unwrap().map(|it| it.unwrap().path());
    let folders = within("families").chain(within("families/formats"));
    let families =
        folders.flat_map(|it| [it.join("model"), it]).filter(|it| it.join("config.json").exists());
    let mut all = Vec::from_iter(within("models").chain(families));
    all.sort();
    all
}

fn draw(dice: &mut Dice, models: &[PathBuf], earlier: &[Earlier]) -> Value {
    let start = (!earlier.is_empty() && dice.below(4) == 0).then(|| dice.pick(earlier));
    let model = match &start {
        Some(start) if dice.below(6) > 0 => start.base.clone(),
        _ if dice.below(3) == 0 => tiny(),
        _ => dice.pick(models),
    };
    let task = dice.pick(&[
        "sft",
        "sft",
        "sft",
        "dpo",
        "kto",
        "orpo",
        "cpo",
        "reward",
        "grpo",
        "rloo",
        "online_dpo",
        "ppo",
    ]);
    let layouts = match task {
        "sft" => ["ids", dice.pick(&["chats", "texts"])],
        "kto" => ["judged_ids", "judged"],
        "dpo" | "orpo" | "cpo" | "reward" => ["pair_ids", "pairs"],
        _ => ["prompt_ids", "questions"],
    };
    let rows = layouts[usize::from(model.join("tokenizer.json").exists())];
    let mut keys = json!({
        "task": task, "model_name_or_path": model, "dataset_name": rows,
        // An outline has no fingerprint, so only the trainer could tell another base.
        "allow_other_base": start.is_some().then_some(true),
        // Nor can a preflight measure a gradient.
        "allow_imprecise_gradient": true,
        "per_device_train_batch_size": 2, "init_adapter": start.map(|it| it.result),
    });
    if layouts[0] == "ids" {
        keys["dataset_format"] = json!((rows == "ids").then_some("tokenized"));
    } else if layouts[0] == "prompt_ids" {
        let scorer =
            earlier.iter().rfind(|it| it.scores && (it.base == model || dice.below(9) == 0));
        keys["rewards"] = match scorer.filter(|_| dice.below(2) == 0) {
            Some(scorer) => json!([{"model": scorer.result}]),
            None => json!([{"exact_match": "answer"}]),
        };
        keys["num_generations"] = json!(["grpo", "rloo"].contains(&task).then_some(2));
        keys["max_completion_length"] = 2.into();
        keys["max_prompt_length"] = 48.into();
        dice.add(&mut keys, 1, &sampling());
    }
    let other =
        dice.pick(&["chats", "classes", "pairs", "judged", "unanswered", "long", "high_ids"]);
    for groups in [methods(), data(rows, other), training()] {
        dice.add(&mut keys, 2, &groups);
    }
    keys
}

fn sampling() -> Value {
    json!([
        {"rewards": [["json"], [{"numeric": "solution"}], [{"expression": "completion|length"}]]},
        {"max_completion_length": [1, 8, 600], "max_prompt_length": [1, 30]},
        {"beta": [0.1], "sync_ref_model": [null, true]},
        {"top_k": [0, 1, 9999], "temperature": [0.01, 5], "min_p": [null, 1]},
        {"max_num_seqs": [1, 3], "num_generations_eval": [null, 1, 3]},
        {"dynamic_sampling": [true, null], "mask_truncated_completions": [true]},
    ])
}

fn methods() -> Value {
    json!([
        {"r": [1, 3, 16, 40], "use_rslora": [null, true]},
        {"init_lora_weights": ["pissa", "olora", "orthogonal", "gaussian", "loftq", false], "r": [2, 3, 16]},
        {"target_modules": [["q_proj"], ["lm_head", "v_proj"], ["embed_tokens"], ".*mlp.*", ["query"]]},
        {"modules_to_save": [["lm_head"], ["embed_tokens"], ["norm"], ["q_proj"]]},
        {"target_parameters": [["experts.down_proj"], ["q_proj.weight"]], "target_modules": [["v_proj"]]},
        {"layers_to_transform": [[0], [1], [99]]},
        {"use_dora": [true]},
        {"lora_dropout": [0.1]},
        {"bias": ["all", "lora_only"], "lora_bias": [null, true]},
        {"peft_type": ["IA3"]},
        {"use_peft": [false], "freeze_trainable_layers": [null, null, 1, -1]},
        {"use_peft": [false], "unfrozen_parameters": [["norm"], ["lm_head"], ["embed"]]},
        {"dtype": ["bfloat16", "float32"]},
        {"load_in_4bit": [true], "bnb_4bit_use_double_quant": [null, true]},
        {"load_in_8bit": [true]},
    ])
}

fn data(rows: &str, other: &str) -> Value {
    json!([
        {"dataset_name": [other, [rows, other], [rows, rows]]},
        {"dataset_name": [[rows, rows], [rows, other]], "dataset_probabilities": [[0.5, 0.5]]},
        {"max_length": [2, 3, 8, 40], "max_prompt_length": [null], "over_length": [null, "drop", "truncate"]},
        {"max_length": [3, 24], "over_length": ["truncate"], "truncation_mode": ["keep_end"]},
        {"packing": [true], "packing_strategy": ["bfd", "wrapped"], "max_length": [2, 32]},
        {"max_samples": [1, 2, 5]},
        {"test_split_size": [0.3, 1, 5, 6], "eval_on_start": [null, true]},
        {"eval_dataset": [rows, rows, other], "load_best_model_at_end": [null, true]},
        {"eval_dataset": [rows], "metric_for_best_model": ["loss", "accuracy", "reward", "rewards/margins"]},
        {"eval_dataset": [rows], "eval_tasks": ["questions", "choices", other], "eval_max_new_tokens": [2, 2, 500]},
        {"chat_template": ["chatml", "llama3", null], "system_prompt": [null, "Be brief."]},
        {"dataset_encoding": ["utf-8", "windows-1252", "runes"], "dataset_quoting": [null, true]},
    ])
}

fn training() -> Value {
    json!([
        {"optim": OPTIMIZERS},
        {"per_device_train_batch_size": [1, 4, 16], "gradient_accumulation_steps": [1, 2]},
        {"gradient_checkpointing": [true, false]},
        {"neftune_noise_alpha": [5]},
        {"optimizer_in_backward": [true], "max_grad_norm": [0], "use_peft": [false]},
        {"loraplus_lr_ratio": [4]},
        {"save_steps": [1], "seed": [1, 2]},
        {"max_steps": [null], "num_train_epochs": [0.01]},
    ])
}

fn assert_names_key_or_row(error: &EngineError) {
    let text = error.to_string();
    eprintln!("refused: {text}");
    // Keys of one word, such as `task`, count only in backticks.
    let names =
        |key: &str| text.contains(&format!("`{key}`")) || key.contains('_') && text.contains(key);
    let places = [": line ", "row 1)", "reward model /", ".gguf: key"];
    let is_named =
        Key::all().map(Key::name).any(names) || places.iter().any(|it| text.contains(it));
    assert!(error.kind() == FailureKind::Input && is_named, "names no key or row: {text}");
}

enum Verdict {
    Invalid,
    Refused,
    Accepted,
}

fn compare(
    files: &Files,
    keys: &Value,
    preflight: &mut Preflight,
    earlier: &mut Vec<Earlier>,
) -> Verdict {
    let Ok(mut order) = files.order(keys).inspect_err(assert_names_key_or_row) else {
        return Verdict::Invalid;
    };
    let checked = preflight.training(&order);
    if let Some(start) = earlier.iter().find(|it| Some(&it.result) == order.init_adapter.as_ref()) {
        let staged = files.order(&with(keys.clone(), &json!({"init_adapter": start.outline})));
        let (staged, real) = (preflight.training(&staged.unwrap()).err(), checked.as_ref().err());
        assert_eq!(staged.is_some(), real.is_some(), "outline: {staged:?}, result: {real:?}");
    }
    let spec = fleetune_model::spec_of(&order.model).unwrap();
    order.recipe =
        order.recipe.clone().with_default_dtype(&spec, order.device).unwrap_or(order.recipe);
    let trained = train(&order, &mut Watch::default());
    let checked = match checked {
        Ok(checked) => checked,
        Err(error) => {
            assert!(trained.is_err(), "refused, but trains: {error}");
            assert_names_key_or_row(&error);
            return Verdict::Refused;
        }
    };
    assert_eq!(trained.expect("an accepted recipe trains").steps, 1);
    let TrainOrder { recipe, model: base, out: result, .. } = order;
    if recipe.method.makes_adapter() {
        fleetune_model::adapter::load(&result).expect("its result loads");
        let evaluation = files.evaluation(base.clone(), Some(result.clone()), "questions");
        let refusal = preflight.check_evaluation(&evaluation, &EvalOptions::default()).err();
        let failure = evaluate(&evaluation, &mut Watch::default()).err();
        assert_eq!(refusal.is_some(), failure.is_some(), "evaluation: {refusal:?}, {failure:?}");
        let outline = files.fresh();
        checked.write_outline(&outline).unwrap();
        preflight.without_weights(&outline);
        earlier.push(Earlier { base, result, outline, scores: keys["task"] == "reward" });
    }
    Verdict::Accepted
}

#[test]
#[ignore = "slow"]
fn a_recipe_trains_a_step_or_is_refused_by_key_or_row() {
    let draws: u64 = std::env::var("FLEETUNE_DRAWS").map_or(40, |it| it.parse().unwrap());
    let (files, models, mut preflight) = (Files::new(), models(), Preflight::default());
    let (mut earlier, mut counts, mut failed) = (Vec::new(), [0; 3], Vec::new());
    for seed in 0..draws {
        let dice = &mut Dice(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof());
        let mut keys = draw(dice, &models, &earlier);
        if files.order(&keys).is_err() {
            // A second chance, so that most recipes reach the preflight.
            keys = draw(dice, &models, &earlier);
        }
        eprintln!("draw {seed}: {keys}");
        match catch_unwind(AssertUnwindSafe(|| {
            compare(&files, &keys, &mut preflight, &mut earlier)
        })) {
            Ok(verdict) => counts[verdict as usize] += 1,
            Err(_) => failed.push(seed),
        }
    }
    eprintln!("invalid, refused by the preflight, accepted: {counts:?}");
    assert!(failed.is_empty() && !counts.contains(&0), "failed draws: {failed:?}");
}
