//! Whole configs and the recipes that they become.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_shared::recipe::{RecipeKeys, read_values};

use serde_json::Map;

use super::*;
use crate::imported::{Imported, import};

/// Keys that do not change the weights of the result.
const WITHOUT_EFFECT: [&str; 11] = [
    "name",
    "gradient_checkpointing",
    "eval_strategy",
    "eval_steps",
    "eval_on_start",
    "per_device_eval_batch_size",
    "save_steps",
    "save_total_limit",
    "bnb_4bit_quant_type",
    "packing_strategy",
    "unfrozen_parameters",
];

pub(super) fn configs() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/imports")
}

/// Values of a recipe that differ from the defaults.
fn values(recipe: &RecipeKeys) -> Map<String, Value> {
    let Value::Object(mut values) = serde_json::to_value(recipe).unwrap() else { panic!() };
    values.retain(|key, _| !WITHOUT_EFFECT.contains(&key.as_str()));
    let defaults = json!({
        "adam_beta1": 0.9, "assistant_only_loss": true, "lora_dropout": 0, "seed": 42,
        "gradient_accumulation_steps": 1, "lr_scheduler_type": "linear", "max_grad_norm": 1,
        "num_train_epochs": 3, "per_device_train_batch_size": 8, "target_modules": "all-linear",
        "warmup_steps": 0, "weight_decay": 0, "completion_only_loss": true, "max_length": 1024,
        "bnb_4bit_use_double_quant": false, "optim": "adamw_torch", "use_peft": true,
        "task": "sft", "packing": false, "beta": 0.1, "dataset_split": "train",
    });
    values.retain(|key, value| normalize_number(value.clone()) != defaults[key]);
    values.into_iter().map(|(key, value)| (key, normalize_number(value))).collect()
}

#[test]
fn configs_of_other_tools_become_the_recipes_that_were_written_for_them() {
    let (mut compared, mut differences) = (0, Vec::new());
    for entry in fs::read_dir(configs()).unwrap().flatten() {
        let path = entry.path();
        let name = path.file_name().unwrap().to_str().unwrap();
        let is_config = |stem: &&str| !stem.ends_with(".recipe") && *stem != "public_keys";
        let Some(stem) = name.strip_suffix(".yaml").filter(is_config) else { continue };
        let text = fs::read_to_string(&path).unwrap();
        let imported = import(&text, &configs(), Expected::Any).unwrap().expect(stem);
        let more = "\nname: a\ngpu: A\nsweep: {parameters: {seed: [1, 2]}}";
        let RecipeKeys { name, gpu, sweep, .. } = RecipeKeys::read(more).unwrap();
        let swept = import(&(text + more), &configs(), Expected::Any).unwrap().unwrap();
        assert_eq!(swept.recipe, RecipeKeys { name, gpu, sweep, ..imported.recipe.clone() });
        let expected = fs::read_to_string(configs().join(format!("{stem}.recipe.yaml")));
        let expected = RecipeKeys::read(&expected.unwrap()).unwrap();
        let (found, expected) = (values(&imported.recipe), values(&expected));
        let keys = found.keys().chain(expected.keys());
        let differing = keys.filter(|key| found.get(*key) != expected.get(*key));
        for key in differing {
            let (found, expected) = (found.get(key), expected.get(key));
            differences.push(format!("{stem}: {key}: {found:?}, expected {expected:?}"));
        }
        differences.extend(imported.refused.iter().map(|key| format!("{stem}: refused {key}")));
        imported.validate(None).expect(stem);
        compared += 1;
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(compared, 20);
}

#[test]
fn no_key_is_lost_in_silence() {
    let text = "base_model: m\nlisa_n_layers: 2\nlora_on_cpu: true\ngroup_by_length: true\n\
                my_key: 1\nrelora: false\nadapter: lora\ndatasets: [{path: d, type: alpaca}]";
    let imported = import(text, Path::new(""), Expected::Any).unwrap().unwrap();
    assert_eq!(imported.refused, ["`lisa_n_layers: 2`"]);
    assert_eq!(imported.ignored, ["lora_on_cpu", "relora"]);
    let warnings = imported.warnings.join("\n");
    assert!(warnings.contains("`group_by_length` has no counterpart"), "{warnings}");
    assert!(warnings.contains("`my_key` is unknown to Axolotl"), "{warnings}");
    assert!(imported.require_all().is_err());
    assert!(
        import("model_name_or_path: m\ndataset_name: d", Path::new(""), Expected::Any)
            .unwrap()
            .is_none()
    );
}

/// Values that mean the same as an absent key.
const DEFAULTS: [(&str, &str); 3] =
    [("dataset_test_split", "test"), ("stage", "sft"), ("finetuning_type", "lora")];

#[test]
#[ignore = "slow"]
fn no_key_of_thirty_public_configs_is_lost_in_silence() {
    let text = fs::read_to_string(configs().join("public_keys.yaml")).unwrap();
    let all = read_values(&text).unwrap();
    let configs_of_others = all["configs"].as_array().unwrap();
    assert_eq!(configs_of_others.len(), 30);
    let mut lost = Vec::new();
    for one in configs_of_others {
        let known = &all["values"][one["tool"].as_str().unwrap()];
        let value = |key: &str| {
            let own = one["values"].get(key).unwrap_or(&known[key]);
            (key.to_owned(), own.clone())
        };
        let config: Map<_, _> = one["keys"].as_str().unwrap().split(' ').map(value).collect();
        let result = |config: &Map<String, Value>, lost: &mut Vec<String>| {
            let text = serde_json::to_string(config).unwrap();
            let found = import(&text, &configs(), Expected::Config)
                .map_err(|failure| format!("{failure:?}"));
            let found = found.unwrap_or_else(|why| {
                lost.push(format!("{}: {why}", one["from"]));
                None
            });
            found.map(|it| (it.recipe, it.ignored, it.warnings, it.refused))
        };
        let tool = detect::tool_of(&config, Expected::Any).unwrap();
        assert_eq!(tool.name().replace('-', "").to_lowercase(), one["tool"], "{}", one["from"]);
        let whole = result(&config, &mut lost);
        if whole.is_none() {
            continue;
        }
        for key in config.keys() {
            let rest = config.iter().filter(|(other, _)| *other != key);
            let rest = rest.map(|(key, value)| (key.clone(), value.clone())).collect();
            let is_default =
                DEFAULTS.iter().any(|(name, value)| name == key && config[key] == *value);
            if result(&rest, &mut lost) == whole && !is_default {
                lost.push(format!("{}: {key}", one["from"]));
            }
        }
    }
    assert!(lost.is_empty(), "{}", lost.join("\n"));
}

const AXOLOTL: &str =
    "base_model: m; adapter: lora; datasets: [{path: lab/a, type: chat_template}]";
const LLAMA_FACTORY: &str = "model_name_or_path: m; stage: sft; dataset: house_rules";
const TRL: &str = "model_name_or_path: m; output_dir: o; dataset_name: lab/a";
const TORCHTUNE: &str = "model: {_component_: torchtune.models.gemma.gemma_2b}; \
    checkpointer: {checkpoint_dir: /m/}; optimizer: {_component_: torch.optim.AdamW}; \
    dataset: {_component_: torchtune.datasets.slimorca_dataset}";

/// Imports a config with changes. Both have `; ` between lines, and changes replace keys.
pub(super) fn changed(config: &str, changes: &str) -> Result<Imported, String> {
    let key = |line: &str| line.split(':').next().map(str::to_owned);
    let is_kept = |line: &&str| changes.split("; ").all(|other| key(other) != key(line));
    let lines: Vec<&str> = config.split("; ").filter(is_kept).chain(changes.split("; ")).collect();
    let checked = || {
        let imported = import(&lines.join("\n"), &configs(), Expected::Config)?.unwrap();
        imported.require_all()?;
        imported.validate(None)?;
        Ok(imported)
    };
    checked().map_err(|error: ImportError| error.to_string())
}

/// Asserts values of the recipes of changed configs. `null` is an absent key.
pub(super) fn assert_values(config: &str, cases: &[(&str, &str)]) {
    for (changes, expected) in cases {
        let recipe =
            changed(config, changes).unwrap_or_else(|why| panic!("{changes}: {why}")).recipe;
        let expected = read_values(&expected.replace("; ", "\n")).unwrap();
        for (key, value) in expected.as_object().unwrap() {
            let found = normalize_number(json!(recipe)[key].clone());
            assert_eq!(found, *value, "`{key}` after {changes}");
        }
    }
}

pub(super) fn assert_refused(config: &str, cases: &[(&str, &str)]) {
    for (changes, expected) in cases {
        let why = changed(config, changes).expect_err(changes);
        assert!(why.contains(expected), "{changes}: {why}");
    }
}

#[test]
fn a_config_keeps_the_defaults_of_its_tool() {
    let absent = "load_best_model_at_end: null; split_seed: null; sample_by: null";
    assert_values(
        AXOLOTL,
        &[
            ("seed: 7", absent),
            ("val_set_size: 0.1; seed: 7", "load_best_model_at_end: false; split_seed: 7"),
            ("val_set_size: 0.1; load_best_model_at_end: true", "load_best_model_at_end: true"),
            ("datasets: [{path: book.txt, type: completion}]", "sample_by: line"),
            ("datasets: [{path: data/notes.jsonl, type: completion}]", absent),
            (
                "datasets: [{path: a.jsonl, type: completion}, {path: b.jsonl, type: alpaca}]",
                "dataset_text_field: text",
            ),
        ],
    );
}

#[test]
fn configs_of_axolotl_become_valid_recipes() {
    assert_values(
        AXOLOTL,
        &[
            ("val_set_size: 0.0; evals_per_epoch: 4", "eval_strategy: null"),
            ("eval_strategy: steps; load_best_model_at_end: true", "load_best_model_at_end: null"),
            ("val_set_size: 0.1; evals_per_epoch: 1", "eval_strategy: epoch"),
            ("unfrozen_parameters: [lm_head]", "unfrozen_parameters: null"),
            ("rl: dpo; train_on_inputs: false; reward_model: false; cpo_alpha: 1", "task: dpo"),
            (
                "max_steps: 50; save_steps: 0.25; pretrain_multipack_attn: true",
                "save_steps: 13; packing: null",
            ),
            ("learning_rate: 0.5; embedding_lr_scale: 0.5", "embedding_lr: 0.25"),
            ("chat_template_jinja: '{{ messages }}'", "chat_template: '{{ messages }}'"),
            (
                "plugins: [axolotl.integrations.liger.LigerPlugin]; liger_rope: true",
                "use_peft: null",
            ),
            (
                "datasets: [{path: lab/a, type: alpaca, split: 'train[:20%]'}]",
                "dataset_split: 'train[:20%]'",
            ),
            (
                "datasets: [{path: data/chat.jsonl, type: chat_template, split: 'train[:5]'}]",
                "max_samples: 5; max_steps: 5",
            ),
            (
                "datasets: [{path: lab/a, type: alpaca, split: 'dev[:9]'}, {path: lab/b, type: chat_template}]",
                "dataset_name: ['lab/a#dev[:9]', lab/b]; dataset_split: null; dataset_format: null",
            ),
            (
                "test_datasets: [{path: lab/a, type: chat_template}, {path: json, data_files: e.jsonl, type: chat_template}]",
                "eval_dataset: ['lab/a#test', e.jsonl]",
            ),
            (
                "datasets: [{path: data, data_files: chat.jsonl, type: alpaca}]",
                "dataset_name: data/chat.jsonl",
            ),
            (
                "datasets: [{path: lab/a, data_files: b.jsonl, type: alpaca}]",
                "dataset_name: hf://datasets/lab/a/b.jsonl",
            ),
            (
                "datasets: null; pretraining_dataset: [{path: lab/web, text_column: page}]; max_steps: 9",
                "dataset_name: lab/web; dataset_text_field: page; packing_strategy: wrapped",
            ),
            (
                "datasets: [{path: lab/a, type: chat_template, field_system: rules}]",
                "dataset_columns: {system: rules}",
            ),
            ("chat_template: chatml; default_system_message: Hi.", "system_prompt: Hi."),
            ("datasets: [{path: lab/a, type: {system_prompt: Hi.}}]", "system_prompt: Hi."),
            (
                "rl: kto; datasets: [{path: lab/a, type: llama3.ultra}]",
                "dataset_format: kto; chat_template: llama-3; dataset_columns: {instruction: prompt}",
            ),
        ],
    );
}

#[test]
fn a_byte_order_mark_is_no_part_of_dataset_info() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("data")).unwrap();
    let info = "\u{FEFF}{\"own\": {\"file_name\": \"rows.json\"}}";
    fs::write(folder.path().join("data/dataset_info.json"), info).unwrap();
    let config = "model_name_or_path: a/b\nstage: sft\nfinetuning_type: lora\ndataset: own\ndataset_dir: data";
    let imported = import(config, folder.path(), Expected::Any).unwrap().unwrap();
    assert_eq!(json!(imported.recipe.dataset_name), "data/rows.json");
}

#[test]
fn mistral_common_and_mxfp4_are_imported() {
    let warnings = |changes: &str| changed(AXOLOTL, changes).unwrap().warnings.join("\n");
    assert!(warnings("tokenizer_use_mistral_common: true").contains("replace mistral-common"));
    let mxfp4 = "model_quantization_config: Mxfp4Config";
    let with = |options: &str| format!("{mxfp4}; model_quantization_config_kwargs: {{{options}}}");
    assert!(warnings(mxfp4).contains("remove `dtype`"));
    assert_eq!(warnings(&with("dequantize: true")), warnings("seed: 1"));
    let refused = changed(AXOLOTL, &with("modules_to_not_convert: [a]")).unwrap_err();
    assert!(refused.contains("`model_quantization_config_kwargs: "), "{refused}");
}

#[test]
fn a_base_in_gptq_keeps_its_bits() {
    let storage = |changes: &str| {
        let keys = format!("bf16: true; load_in_4bit: false; load_in_8bit: false; {changes}");
        serde_json::to_value(changed(AXOLOTL, &keys).unwrap().recipe).unwrap()
    };
    for (changes, key, other) in [
        ("adapter: lora; gptq: true", "compute_dtype", "dtype"),
        ("adapter: lora; gptq: false", "dtype", "compute_dtype"),
        ("adapter: qlora; gptq: true", "dtype", "compute_dtype"),
    ] {
        let recipe = storage(changes);
        assert!(recipe[key] == "bfloat16" && recipe[other].is_null(), "{changes}: {recipe}");
    }
}

#[test]
fn configs_of_axolotl_with_another_result_are_refused() {
    assert_refused(
        AXOLOTL,
        &[
            ("diffusion: {num_diffusion_steps: 8}", "`diffusion: "),
            ("plugins: [axolotl.integrations.kd.KDPlugin]", "KDPlugin"),
            ("plugins: [house.Plugin]", "house.Plugin"),
            ("model_type: AutoModelForTokenClassification", "`model_type: "),
            ("lr_scheduler: reduce_lr_on_plateau", "reduce_lr_on_plateau"),
            ("peft: {loftq_config: {loftq_bits: 4}}", "`peft: "),
            ("adapter: null; unfrozen_parameters: ['lm_head.weight[:9]']", "whole or not at all"),
            ("adapter: null; load_in_8bit: true", "quantised weights cannot be trained"),
            ("rl: dpo; datasets: [{path: lab/a, type: mine.transform}]", "mine.transform"),
            (
                "datasets: [{path: lab/a, name: en, type: alpaca}, {path: lab/b, type: alpaca}]",
                "lab/a needs it and lab/b does not",
            ),
            (
                "datasets: [{path: lab/a, type: chat_template, field_messages: talk}, {path: lab/b, type: alpaca}]",
                "`dataset_columns.messages: \"talk\"`",
            ),
            (
                "datasets: [{path: lab/a, type: {format: '<|user|>{instruction}'}}]",
                "control tokens",
            ),
            (
                "datasets: [{path: lab/a, type: {format: '{title}'}}]",
                "only {instruction} and {input}",
            ),
            (
                "datasets: [{path: lab/a, type: {system_prompt: Hi.}}, {path: lab/b, type: alpaca}]",
                "`system_prompt: ",
            ),
            ("datasets: []", "`dataset_name` is missing"),
        ],
    );
}

#[test]
fn configs_of_llama_factory_become_valid_recipes() {
    let two = "dataset: house_rules,house_talks";
    assert_values(
        LLAMA_FACTORY,
        &[
            ("default_system: Be brief.", "system_prompt: Be brief."),
            ("max_samples: 9", "dataset_name: data/alpaca.json; max_samples: 9"),
            (
                &format!("{two}; max_samples: 9"),
                "dataset_name: ['data/alpaca.json#train[:9]', 'data/share.jsonl#train[:9]']; \
             max_samples: null; dataset_format: null",
            ),
            (
                &format!("{two}; mix_strategy: interleave_over; interleave_probs: '0.75,0.25'"),
                "stopping_strategy: all_exhausted; dataset_probabilities: [0.75, 0.25]",
            ),
            ("mix_strategy: concat; eval_dataset: house_talks", "eval_dataset: data/share.jsonl"),
            ("stage: pt; dataset: house_notes", "packing: true; max_length: 2048"),
            (
                "stage: dpo; dataset: house_choice; packing: true; train_on_prompt: true",
                "packing: null",
            ),
            ("adapter_name_or_path: earlier; create_new_adapter: false", "init_adapter: earlier"),
            ("finetuning_type: full; lora_rank: 4; lora_target: all", "r: null"),
            ("warmup_steps: 0.1; eval_strategy: steps", "warmup_ratio: 0.1; eval_strategy: null"),
            (
                "lr_scheduler_type: polynomial; lr_scheduler_kwargs: '{\"power\": 0.5}'",
                "lr_scheduler_kwargs: {power: 0.5}",
            ),
        ],
    );
    assert_refused(
        LLAMA_FACTORY,
        &[
            ("dataset: null; export_dir: merged", "exports a model"),
            ("do_predict: true", "does not train"),
            ("dataset: null; train_dataset: a.yaml", "v1 trainer"),
            ("dataset_dir: ONLINE", "expected a local folder"),
            ("adapter_name_or_path: a,b", "`fleetune merge`"),
            ("dataset: house_films", "`house_films.columns.videos: "),
        ],
    );
}

#[test]
fn a_family_that_only_the_name_suggests_is_reported() {
    for (model, guess) in [
        ("lab/distilgpt2", Some("c_attn")),
        ("lab/storyteller", Some("q_proj, v_proj")),
        ("lab/distilgpt2; lora_target_modules: [c_fc]", None),
        ("../families/gpt2/model", None),
    ] {
        let changes = format!("use_peft: true; model_name_or_path: {model}");
        let warnings = changed(TRL, &changes).unwrap().warnings.join("\n");
        let found =
            warnings.split_once("so LoRA adapts ").and_then(|it| it.1.split(", PEFT").next());
        assert_eq!(found, guess, "{model}");
    }
}

#[test]
fn configs_of_trl_become_valid_recipes() {
    assert_values(
        TRL,
        &[
            ("dataset_name: data/reviews.jsonl", "task: null; dataset_format: text"),
            ("dataset_name: data/labels", "task: kto"),
            ("model_name_or_path: gpt2; use_peft: true", "target_modules: [c_attn]"),
            (
                "model_name_or_path: lab/phi-2; use_peft: true",
                "target_modules: [q_proj, v_proj, fc1, fc2]",
            ),
            ("eval_strategy: steps; dataset_test_split: dev", "eval_dataset: 'lab/a#dev'"),
            ("eval_strategy: 'no'; eval_on_start: true", "eval_dataset: null"),
            ("beta: 0.2; label_smoothing: 0.1", "task: dpo; label_smoothing: null"),
            ("loss_type: simpo; cpo_alpha: 0.5", "task: cpo; loss_type: simpo"),
            ("max_length: null", "over_length: error"),
            (
                "dataset_name: null; datasets: [{path: lab/a, split: dev}, {path: lab/b}]",
                "dataset_name: ['lab/a#dev', lab/b]",
            ),
        ],
    );
    assert_refused(
        TRL,
        &[
            ("loss_type: dft", "dft"),
            ("dataset_name: null; datasets: [{path: lab/a, fraction: 0.5}]", "fraction"),
        ],
    );
}

#[test]
fn configs_of_torchtune_become_valid_recipes() {
    assert_values(
        TORCHTUNE,
        &[
            (
                "seed: null",
                "model_name_or_path: /m; dataset_name: Open-Orca/SlimOrca-Dedup; seed: null",
            ),
            (
                "dataset: {_component_: torchtune.datasets.slimorca_dataset, new_system_prompt: Hi.}",
                "system_prompt: Hi.",
            ),
            ("# tune download lab/base --output-dir /m", "model_name_or_path: lab/base"),
            ("# tune download lab/base --output-dir /other", "model_name_or_path: /m"),
            (
                "output_dir: ${missing}; name: mine; epochs: 2; max_steps_per_epoch: 7",
                "max_steps: 14; name: mine",
            ),
            (
                "model: {_component_: torchtune.models.phi3.lora_phi3_mini, lora_attn_modules: [q_proj, v_proj]}",
                "target_modules: [qkv_proj]",
            ),
            (
                "dataset: {_component_: torchtune.datasets.samsum_dataset}; \
             dataset_val: {_component_: torchtune.datasets.samsum_dataset, split: validation}",
                "dataset_columns: {instruction: dialogue, output: summary}; \
             eval_dataset: 'Samsung/samsum#validation'",
            ),
            (
                "loss: {_component_: torchtune.rlhf.loss.RSOLoss, gamma: 0.5}; \
             dataset: {_component_: torchtune.datasets.stack_exchange_paired_dataset, source: data}",
                "loss_type: hinge; beta: 0.5; dataset_name: data/data/rl",
            ),
        ],
    );
}

#[test]
fn other_recipes_of_torchtune_are_refused_by_name() {
    assert_refused(
        TORCHTUNE,
        &[
            (
                "# tune run --nnodes 1 full_finetune_distributed --config a",
                "full_finetune_distributed",
            ),
            ("fsdp_cpu_offload: true", "distributed recipes"),
            ("quantizer: {groupsize: 32}", "quantisation-aware training"),
            ("teacher_model: {_component_: a}", "knowledge distillation"),
            ("policy_model: {_component_: a}", "PPO"),
            ("tasks: [a]", "evaluation"),
            ("dataset: null", "has no `dataset`"),
            (
                "model: {_component_: torchtune.models.llama3_2_vision.llama3_2_vision_11b}",
                "vision",
            ),
            ("dataset: {_component_: mine.rows}", "mine.rows"),
            (
                "dataset: {_component_: torchtune.datasets.slimorca_dataset, filter_fn: f}",
                "filter_fn",
            ),
            (
                "optimizer: {_component_: torch.optim.AdamW, amsgrad: true}",
                "`optimizer.amsgrad: true`",
            ),
            ("optimizer: {_component_: torch.optim.Adam, weight_decay: 0.1}", "torch.optim.Adam"),
            ("batch_size: ${missing}", "`batch_size`: `missing` is not in the config"),
            ("batch_size: 0", "`per_device_train_batch_size` is 0"),
        ],
    );
}

#[test]
fn the_system_prompt_of_open_r1s_sft_is_not_trained() {
    let config = "model_name_or_path: lab/m; dataset_name: lab/a; output_dir: o; bf16: true";
    assert_values(config, &[("system_prompt: Hi.", "system_prompt: null")]);
}
