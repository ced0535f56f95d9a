//! Tests of the rows against the schema and the validation of recipes.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::*;
use crate::recipe::spelling::{forms_at, words};
use crate::recipe::{Recipe, RecipeKeys, schema};

/// Recipes such that each key has an effect in one of them.
const BASES: [&str; 21] = [
    "",
    "dataset_probabilities: [1], over_length: truncate, packing: true, load_in_4bit: true",
    "eval_dataset: e, eval_tasks: t, early_stopping_patience: 9, optim: adamw_anyprecision",
    "use_peft: false, optim: sgd, max_grad_norm: 0, lr_scheduler_type: polynomial",
    "peft_type: IA3, task: reward, max_steps: 7",
    "task: dpo, loss_type: discopop, f_divergence_type: alpha_divergence, init_adapter: i",
    "task: kto, warmup_ratio: 0.1",
    "task: simpo",
    "test_split_size: 2",
    "task: grpo, rewards: [json], use_adaptive_entropy: true, dynamic_sampling: true",
    "task: grpo, rewards: [json], loss_type: sapo, use_peft: false, beta: 1, sync_ref_model: true",
    "task: grpo, rewards: [json], loss_type: vespo",
    "task: rloo, rewards: [json]",
    "task: online_dpo, rewards: [json]",
    "task: ppo, rewards: [json]",
    "task: generate, rewards: [json], num_generations: 2",
    "task: generate, rewards: [json], num_generations: 2, keep: pairs, dataset_format: text",
    "task: generate, use_idle_gpus: true",
    "task: generate, tools: ['a.py:f']",
    "task: loop",
    "sweep: {parameters: {}}",
];

fn file(keys: &str) -> RecipeKeys {
    let data = if keys == "task: loop" { "" } else { "dataset_name: d" };
    RecipeKeys::read(&format!("model_name_or_path: m\n{data}\n{}", keys.replace(", ", "\n")))
        .unwrap()
}

fn bases() -> [Recipe; BASES.len()] {
    BASES.map(|keys| Recipe::try_from(file(keys)).unwrap())
}

/// Returns values of the key's type.
fn samples(key: &Key) -> Vec<Value> {
    let any = json!([true, false, 0, 0.25, 2, 16, 600, "a", "ipo", "https://example.org/a",
        "momentum_dtype=bfloat16", ["a"], [2], [1, 2], ["numeric"], {"a": 2}, {"power": 2},
        {"prompt": "a"}, {"role": "a"}, {"user": "a"}, {"parameters": {}}, {"type": "json_object"},
        {"a": {"follows": "r"}}]);
    let words = forms_at(&[key.name]).into_iter().flat_map(words).map(Value::from);
    let is_read =
        |value: &Value| serde_json::from_value::<RecipeKeys>(json!({key.name: value})).is_ok();
    let own = match key.name {
        "max_soft_tokens" => Some(json!(70)),
        "vision" => Some(json!(crate::vision::tests::fixture("qwen3_5"))),
        "tools" => Some(json!(["a.py:g"])),
        "environment_factory" => Some(json!("a.py:E")),
        "sweep_visions" => Some(json!([null])),
        _ => None,
    };
    any.as_array().unwrap().iter().cloned().chain(words).chain(own).filter(is_read).collect()
}

fn with(base: &Recipe, key: &Key, value: &Value) -> Option<Recipe> {
    let mut keys = json!(base);
    keys[key.name] = value.clone();
    Recipe::try_from(serde_json::from_value::<RecipeKeys>(keys).expect(key.name)).ok()
}

#[test]
fn every_key_has_one_row() {
    let rows: BTreeSet<_> = Key::all().map(Key::name).collect();
    assert_eq!(rows.len(), Key::all().len(), "a key has two rows");
    for key in schema()["properties"].as_object().unwrap().keys() {
        assert!(
            rows.contains(key.as_str()),
            "`{key}` needs a row; see docs/contributing/recipe-keys.md"
        );
    }
}

#[test]
fn the_columns_of_a_row_agree() {
    for key in Key::all() {
        let name = key.name;
        assert!(key.rivals().iter().all(|rival| Key::named(rival).is_some()), "{name}");
        assert!(key.aliases().iter().all(|it| Key::spelled(it).unwrap().name == name), "{name}");
        assert!(!key.has(Fact::Path) || !key.slots().is_empty(), "`{name}` needs a slot");
        assert!(key.slots().is_empty() || key.shapes_rows(), "{name}");
        assert!(!key.shapes_rows() || (key.affects_check() && !key.has(Fact::Live)), "{name}");
    }
}

#[test]
fn a_key_for_the_placement_of_one_task_belongs_to_no_other() {
    let key = Key::named("first_part").unwrap();
    let accepting = bases().into_iter().filter(|base| with(base, key, &json!(1)).is_some());
    let of_idle_gpus = Vec::from_iter(accepting.map(|base| base.keys().use_idle_gpus));
    assert_eq!(of_idle_gpus, [Some(true)]);
}

#[test]
fn a_row_says_which_settings_its_key_changes() {
    let bases = bases().map(|base| (base.effective(), base));
    for key in Key::all().filter(|key| key.topic != Topic::Defaults) {
        let (name, values, mut has_effect) = (key.name, samples(key), false);
        for (before, base) in &bases {
            for changed in values.iter().filter_map(|value| with(base, key, value)) {
                let case = changed.canonical_json();
                let (after, differs) = (changed.effective(), key.differs(base, &changed));
                has_effect |= differs;
                assert!(differs || after == *before, "`{name}` reads another's setting: {case}");
                let has_same_rows =
                    changed.data == base.data && changed.evaluation.tasks == base.evaluation.tasks;
                assert!(has_same_rows || key.shapes_rows(), "`{name}` shapes rows: {case}");
                let is_placed_alike = changed.requirements == base.requirements;
                assert!(is_placed_alike || key.topic == Topic::Placement, "{name}");
                // Steps of `task: generate` are prompts, so `save_steps` has another default.
                let saves_alike = changed.checkpointing == base.checkpointing
                    || changed.keys().kind().step() != base.keys().kind().step();
                assert!(saves_alike || key.topic == Topic::Checkpoints, "{name}");
                let mut changes = Key::all().filter(|it| before.get(it.name) != after.get(it.name));
                assert!(key.changes_weights() || !changes.any(Key::changes_weights), "{name}");
            }
        }
        // As in PEFT, the base decides that key.
        assert!(
            has_effect || name == "fan_in_fan_out",
            "no value of `{name}` has an effect; extend `BASES` or `samples`"
        );
    }
}

#[test]
fn a_value_in_effect_can_be_written_out() {
    for base in bases() {
        let values = base.effective();
        for (name, value) in &values {
            // No number stands for a limit that follows from the answers.
            if value == "64 or more" {
                continue;
            }
            // Validation refuses some keys beside others.
            let Some(written) = with(&base, Key::named(name).unwrap(), value) else { continue };
            assert_eq!(written.effective(), values, "{name}");
            assert_eq!(written.keys().check_resumes(base.keys(), None), Ok(()));
        }
    }
}

#[test]
fn a_run_resumes_unless_its_result_would_change() {
    for (then, now, refused) in [
        ("", "seed: 42, name: a, save_total_limit: 9, gradient_checkpointing: true", None),
        ("eval_dataset: a, eval_tasks: a", "eval_dataset: b, eval_tasks: b", None),
        ("max_steps: 9", "max_steps: 9, num_train_epochs: 1", None),
        ("init_adapter: a", "init_adapter: b, chat_template_path: t", None),
        ("", "init_adapter: a", Some("init_adapter")),
        ("init_adapter: a", "", Some("init_adapter")),
        ("", "seed: 1", Some("seed")),
        ("image_folder: a", "image_folder: b", None),
        ("", "freeze_vision_tower: true", None),
        ("", "freeze_vision_tower: false", Some("freeze_vision_tower")),
        (
            "init_adapter: a",
            "init_adapter: a, freeze_vision_tower: true",
            Some("freeze_vision_tower"),
        ),
        ("", "image_max_pixels: 4096", Some("image_max_pixels")),
        ("", "eval_dataset: a", Some("eval_dataset")),
        ("", "add_tokens: [a]", Some("add_tokens")),
        ("warmup_ratio: 0.1", "warmup_ratio: 0.1, warmup_steps: 0", Some("warmup_steps")),
        ("init_adapter: a", "init_adapter: a, lora_dropout: 0", Some("lora_dropout")),
        ("learning_rate: 11", "learning_rate: 12", Some("learning_rate")),
    ] {
        let found = file(now).check_resumes(&file(then), None).err().map(|it| it.key);
        assert_eq!(found, refused, "{then} to {now}");
    }
}

#[test]
fn the_canonical_form_has_only_written_keys_in_the_order_of_the_file() {
    let recipe = Recipe::try_from(file("seed: 1, assistant_only_loss: true, card: A")).unwrap();
    let expected = r#"{"gpu":"A","model_name_or_path":"m","dataset_name":"d","assistant_only_loss":true,"seed":1}"#;
    assert_eq!(recipe.canonical_json(), expected);
}
