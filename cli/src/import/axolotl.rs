//! Keys of Axolotl with rules of their own. Reference: Axolotl 0.18.

use serde_json::{Map, Value, json};

use super::{Translation, data, number};

/// Default of `sequence_len`.
const SEQUENCE_LEN: u32 = 512;
/// Largest warm-up that Axolotl chooses by itself.
const WARMUP_MAX: f64 = 100.0;

pub(super) fn translate(t: &mut Translation<'_>) {
    t.move_model("base_model");
    let rl = task(t);
    adapter(t);
    let paths = data_sets(t);
    t.move_or("sequence_len", "max_length", SEQUENCE_LEN);
    let over = t.take_text("excess_length_strategy").unwrap_or_else(|| "drop".into());
    t.set("over_length", if over == "raise" { "error".into() } else { over });
    let is_packed = t.take_flag("sample_packing");
    if is_packed {
        t.set("packing", true);
    }
    match t.take_number("val_set_size") {
        Some(share) if share > 1.0 => t.set("test_split_size", share as u64),
        Some(share) if share > 0.0 => t.set("test_split_size", share),
        _ => {}
    }
    precision(t);
    t.move_optimizer("optimizer");
    schedule(t, &paths, is_packed);
    if let Some(Value::Array(names)) = t.take("unfrozen_parameters") {
        // Axolotl matches from the beginning of a name.
        let anchored = names.iter().filter_map(Value::as_str).map(|name| format!("^{name}"));
        t.set("unfrozen_parameters", anchored.collect::<Vec<_>>());
    }
    match t.take("gradient_checkpointing") {
        None | Some(Value::Bool(false)) => {}
        Some(_) => t.set("gradient_checkpointing", true),
    }
    if t.take_flag("curriculum_sampling") {
        t.set("train_sampling_strategy", "sequential");
    }
    template(t);
    if let Some(Value::Object(tokens)) = t.take("special_tokens") {
        for (name, token) in tokens {
            match name.as_str() {
                "pad_token" | "unk_token" => {}
                "bos_token" | "eos_token" => {
                    t.warn(format!("`special_tokens.{name}` must be that of the tokenizer"));
                }
                "additional_special_tokens" => t.set("add_special_tokens", token),
                _ => t.refuse(&format!("special_tokens.{name}"), &token),
            }
        }
    }
    if let Some(tokens) = t.take("tokens") {
        t.set("add_tokens", tokens);
    }
    if rl.is_none() && t.take_flag("train_on_inputs") {
        t.set("completion_only_loss", false);
        t.set("assistant_only_loss", false);
    }
}

/// Translates the training method. Returns the value of `rl`.
fn task(t: &mut Translation<'_>) -> Option<String> {
    let rl = t.take_text("rl");
    let trl = t.take("trl");
    let beta = trl.as_ref().and_then(|trl| trl.get("beta")).cloned();
    let beta = beta.or_else(|| t.take("rl_beta")).or_else(|| t.take("orpo_alpha"));
    match rl.as_deref() {
        Some(task @ ("dpo" | "ipo" | "kto" | "orpo" | "simpo")) => {
            t.set("task", if task == "ipo" { "dpo" } else { task });
            if task == "ipo" {
                t.set("loss_type", "ipo");
            }
            t.set("beta", beta.unwrap_or_else(|| json!(0.1)));
            if task == "simpo" {
                t.move_or("cpo_alpha", "cpo_alpha", 1);
            }
            // Has no effect with the default loss there.
            if !t.left.contains_key("dpo_loss_type") {
                t.ignore(|key| key == "dpo_label_smoothing");
            }
        }
        Some(other) => t.refuse("rl", &json!(other)),
        None if t.take_flag("reward_model") => t.set("task", "reward"),
        None => {}
    }
    rl
}

fn adapter(t: &mut Translation<'_>) {
    let in_4_bits = t.take_flag("load_in_4bit");
    match t.take_text("adapter").as_deref() {
        Some("lora") => {
            if in_4_bits {
                t.warn(
                    "`load_in_4bit` has no effect with `adapter: lora`; qlora quantises the base",
                );
            }
        }
        Some("qlora") => {
            t.set("load_in_4bit", true);
            t.set("bnb_4bit_use_double_quant", true);
            if let Some(Value::Object(more)) = t.take("bnb_config_kwargs") {
                for key in ["bnb_4bit_quant_type", "bnb_4bit_use_double_quant"] {
                    if let Some(value) = more.get(key) {
                        t.set(key, value.clone());
                    }
                }
            }
        }
        Some(other) => t.refuse("adapter", &json!(other)),
        None => {
            t.set("use_peft", false);
            t.ignore(|key| key.starts_with("lora_") || key.starts_with("peft"));
            return;
        }
    }
    let modules = t.take("lora_target_modules");
    match (t.take_flag("lora_target_linear"), modules) {
        (true, _) => t.set("target_modules", "all-linear"),
        (false, Some(modules)) => t.set("target_modules", modules),
        (false, None) => {}
    }
}

/// Translates the data sets and returns their paths.
fn data_sets(t: &mut Translation<'_>) -> Vec<String> {
    let Some(Value::Array(sets)) = t.take("datasets") else { return Vec::new() };
    let mut paths = Vec::new();
    for set in sets {
        let Value::Object(mut set) = set else { continue };
        let text = |set: &mut Map<String, Value>, key: &str| {
            set.shift_remove(key).and_then(|value| value.as_str().map(str::to_owned))
        };
        let path = text(&mut set, "path").map(|path| t.path(&path)).unwrap_or_default();
        match set.shift_remove("data_files") {
            Some(Value::String(file)) => paths.push(t.path(&file)),
            Some(Value::Array(files)) => {
                let files = files.iter().filter_map(Value::as_str).map(|file| t.path(file));
                paths.extend(files);
            }
            _ => paths.push(path),
        }
        layout(t, &mut set);
        if let Some(name) = text(&mut set, "name") {
            t.set("dataset_config", name);
        }
        match text(&mut set, "split").as_deref() {
            None | Some("train") => {}
            Some(split) => match split.split_once("[:") {
                Some((name, count)) if count.trim_end_matches(']').parse::<u64>().is_ok() => {
                    t.set("dataset_split", name);
                    let count: u64 = count.trim_end_matches(']').parse().unwrap_or_default();
                    t.set("max_samples", count);
                }
                _ => t.set("dataset_split", split),
            },
        }
        set.retain(|key, value| !WITHOUT_EFFECT.contains(&key.as_str()) && !is_default(key, value));
        if let Some(template) = set.shift_remove("chat_template") {
            t.left.insert("chat_template".into(), template);
        }
        for (key, value) in set.into_iter().filter(|(_, value)| !value.is_null()) {
            t.refuse(&format!("datasets.{key}"), &value);
        }
    }
    match paths.as_slice() {
        [one] => t.set("dataset_name", one.as_str()),
        several => t.set("dataset_name", several.to_vec()),
    }
    paths
}

/// Keys of a data set that do not change its rows.
const WITHOUT_EFFECT: [&str; 7] = [
    "ds_type",
    "field_human",
    "field_model",
    "input_format",
    "preprocess_shards",
    "template_thinking_key",
    "trust_remote_code",
];

/// Returns whether a key of a data set has the value that Fleetune always uses.
fn is_default(key: &str, value: &Value) -> bool {
    let values: &[&str] = match key {
        "message_field_training" => &["train", "training", "weight"],
        "field_thinking" => &["reasoning_content", "thinking"],
        "train_on_eos" | "train_on_eot" => &["turn"],
        "roles_to_train" => return value == &json!(["assistant"]) || value == &json!(["gpt"]),
        _ => return false,
    };
    value.as_str().is_some_and(|value| values.contains(&value))
}

/// Names of roles that need no translation.
const ROLES: [&str; 6] = ["system", "user", "human", "assistant", "gpt", "tool"];

/// Translates the format of a data set's rows and the names of its columns.
fn layout(t: &mut Translation<'_>, set: &mut Map<String, Value>) {
    let kind = set.shift_remove("type").unwrap_or_default();
    let mut name = |key: &str| set.shift_remove(key).unwrap_or_default();
    let field = name("field");
    let messages = name("field_messages");
    let mut mapping = match name("message_property_mappings") {
        Value::Object(mapping) => mapping,
        _ => Map::new(),
    };
    for (key, expected) in [("message_field_role", "role"), ("message_field_content", "content")] {
        let value = name(key);
        if !value.is_null() {
            mapping.insert(expected.into(), value);
        }
    }
    for (key, expected) in
        [("field_chosen", "chosen"), ("field_rejected", "rejected"), ("field_tools", "tools")]
    {
        t.rename("dataset_columns", expected, name(key));
    }
    if let Value::Object(roles) = name("roles") {
        let is_known = |names: &Value| {
            names.as_array().is_some_and(|n| n.iter().all(|n| ROLES.iter().any(|r| n == r)))
        };
        for (role, names) in roles.into_iter().filter(|(_, names)| !is_known(names)) {
            t.rename("message_roles", &role, names);
        }
    }
    let is_pair = t.recipe.get("task").is_some_and(|task| task != "kto");
    match &kind {
        _ if is_pair => {
            if messages != "conversations" {
                t.rename("dataset_columns", "messages", messages);
            }
            t.set("dataset_format", "preference");
        }
        Value::Object(keys) => {
            t.set("dataset_format", "alpaca");
            for (key, value) in keys.iter().filter(|(_, value)| !value.is_null()) {
                match key.strip_prefix("field_") {
                    Some(column) => t.rename("dataset_columns", column, value.clone()),
                    None => t.refuse(&format!("datasets.type.{key}"), value),
                }
            }
        }
        Value::String(kind) if kind == "completion" => {
            t.set("dataset_format", "text");
            if !field.is_null() {
                t.set("dataset_text_field", field);
            }
        }
        Value::String(kind) if kind == "alpaca" => t.set("dataset_format", "alpaca"),
        Value::String(kind)
            if kind.starts_with("chat_template") || kind.starts_with("sharegpt") =>
        {
            let speaker = mapping.get("role");
            let is_sharegpt = kind.starts_with("sharegpt")
                || speaker.is_some_and(|name| name == "from")
                || (speaker.is_none() && messages == "conversations");
            if is_sharegpt && mapping.get("content").is_none_or(|name| name == "value") {
                t.rename("dataset_columns", "conversations", messages);
                return t.set("dataset_format", "sharegpt");
            }
            t.rename("dataset_columns", "messages", messages);
            for (expected, name) in mapping {
                t.rename("message_property_mappings", &expected, name);
            }
            t.set("dataset_format", "messages");
        }
        _ => t.refuse("datasets.type", &kind),
    }
}

fn precision(t: &mut Translation<'_>) {
    let bf16 = t.take("bf16").or_else(|| t.take("bfloat16"));
    let half = ["fp16", "float16", "fp8"].map(|key| t.take_flag(key)).contains(&true);
    if half {
        if bf16.is_some() {
            t.ignored.push("bf16".into());
        }
        t.warn("16-bit and 8-bit floats other than bfloat16 become bfloat16");
    }
    let single = !half && bf16 == Some(Value::Bool(false));
    t.set("dtype", if single { "float32" } else { "bfloat16" });
}

/// Translates the length of the run and everything that depends on it. Axolotl counts the steps of
/// the whole run and rounds once.
fn schedule(t: &mut Translation<'_>, paths: &[String], is_packed: bool) {
    let epochs = t.take_number("num_epochs").unwrap_or(1.0);
    let micro = t.take_number("micro_batch_size");
    let whole = t.take_number("batch_size");
    let accumulation = t.take_number("gradient_accumulation_steps");
    let micro = micro.unwrap_or_else(|| whole.unwrap_or(1.0) / accumulation.unwrap_or(1.0));
    let accumulation = accumulation.unwrap_or_else(|| whole.map_or(1.0, |whole| whole / micro));
    t.set("per_device_train_batch_size", micro as u64);
    if accumulation > 1.0 {
        t.set("gradient_accumulation_steps", accumulation as u64);
        t.warn(
            "Axolotl averages the means of accumulated micro-batches, Fleetune all their tokens: \
             rows of different length weigh differently",
        );
    }
    let rows = data::count(t.folder, paths).filter(|_| !is_packed).map(|rows| {
        let held_out = match t.recipe.get("test_split_size").and_then(number) {
            Some(share) if share < 1.0 => (share * rows as f64).ceil(),
            held_out => held_out.unwrap_or(0.0),
        };
        rows as f64 - held_out
    });
    let counted = rows.map(|rows| (rows * epochs / (micro * accumulation)).ceil());
    let steps = t.take_number("max_steps").filter(|steps| *steps > 0.0).or(counted);
    match steps {
        Some(steps) => t.set("max_steps", steps as u64),
        None => t.set("num_train_epochs", super::normalize_number(json!(epochs))),
    }

    let ratio = t.take_number("warmup_ratio");
    match (t.take_number("warmup_steps"), steps) {
        (Some(warmup), _) => t.set("warmup_steps", at_least_two(warmup)),
        (None, Some(steps)) => {
            let own = || (0.03 * steps).floor().min(WARMUP_MAX);
            let warmup = ratio.map_or_else(own, |ratio| (ratio * steps).floor());
            t.set("warmup_steps", at_least_two(warmup));
        }
        (None, None) => t.set("warmup_ratio", ratio.unwrap_or(0.03)),
    }
    let per_epoch = |times: f64| steps.map(|steps| (steps / (times * epochs)).ceil() as u64);
    if let Some(times) = t.take_number("evals_per_epoch").filter(|times| *times > 0.0) {
        match per_epoch(times) {
            Some(every) => {
                t.set("eval_strategy", "steps");
                t.set("eval_steps", every);
            }
            None => {
                t.set("eval_strategy", "epoch");
                if times > 1.0 {
                    t.warn("`evals_per_epoch`: evaluates once per epoch, because the number of steps is unknown; set `eval_steps`");
                }
            }
        }
    }
    t.move_save_strategy();
    if let Some(times) = t.take_number("saves_per_epoch").filter(|times| *times > 0.0) {
        match per_epoch(times) {
            Some(every) => t.set("save_steps", every),
            None => t.ignored.push("saves_per_epoch".into()),
        }
    }

    let scheduler = t.take_text("lr_scheduler").unwrap_or_else(|| "cosine".into());
    match t.take_number("cosine_min_lr_ratio").filter(|floor| *floor > 0.0) {
        Some(floor) if scheduler == "cosine" => {
            t.set("lr_scheduler_type", "cosine_with_min_lr");
            t.set("lr_scheduler_kwargs", json!({"min_lr_rate": floor}));
        }
        _ if ["one_cycle", "rex"].contains(&scheduler.as_str()) => {
            t.refuse("lr_scheduler", &json!(scheduler));
        }
        _ => t.set("lr_scheduler_type", scheduler),
    }
}

/// Axolotl replaces a warm-up of one step by two.
fn at_least_two(warmup: f64) -> u64 {
    if warmup == 1.0 { 2 } else { warmup as u64 }
}

fn template(t: &mut Translation<'_>) {
    if let Some(path) = t.take_text("chat_template_jinja") {
        t.ignore(|key| key == "chat_template");
        return t.set("chat_template_path", path);
    }
    let Some(name) = t.take_text("chat_template") else { return };
    match name.as_str() {
        "tokenizer_default" => {}
        "chatml" => t.set("chat_template", "chatml"),
        "llama3" => t.set("chat_template", "llama-3"),
        "gemma" | "gemma3" | "gemma3n" => t.set("chat_template", "gemma"),
        "qwen_25" => t.set("chat_template", "qwen"),
        "mistral_v2v3" => t.set("chat_template", "mistral"),
        _ if name.starts_with("tokenizer_default_fallback_") => {}
        _ => t.warn(format!("the chat template `{name}` is replaced by the model's own")),
    }
}
