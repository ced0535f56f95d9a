//! Keys of TRL's command line with rules of their own. Reference: TRL 1.20.

use serde_json::{Value, json};

use super::sets::DataSet;
use super::{Translation, data, images, online};

/// Tasks that a config of TRL can be for.
pub const TASKS: [&str; 9] =
    ["sft", "dpo", "kto", "cpo", "reward", "grpo", "rloo", "online_dpo", "ppo"];

/// Returns PEFT's default of `target_modules`. For a model that cannot be read yet, it guesses from
/// the name, and warns.
fn default_targets(t: &mut Translation<'_>) -> Value {
    let name = t.recipe.get("model_name_or_path").and_then(Value::as_str).unwrap_or_default();
    let last = name.rsplit('/').next().unwrap_or(name).to_ascii_lowercase();
    // Commands report such a model when they check the recipe against it.
    let spec = fleetune_model::spec_of(&t.folder.join(name));
    let is_guess = spec.is_err();
    let family = spec.map_or(last, |it| it.model_type);
    let has = |word: &str| family.contains(word);
    let (title, names) = if has("gpt2") {
        ("GPT-2", vec!["c_attn"])
    } else if has("neox") || has("pythia") {
        ("GPT-NeoX", vec!["query_key_value"])
    } else if family == "phi" || has("phi-1") || has("phi-2") {
        ("Phi", vec!["q_proj", "v_proj", "fc1", "fc2"])
    } else {
        ("Llama, Mistral, Gemma and Qwen", vec!["q_proj", "v_proj"])
    };
    if is_guess {
        t.warn(format!(
            "only the model's name is known, so LoRA adapts {}, PEFT's default for {title}; for \
             another family, set `lora_target_modules`",
            names.join(", ")
        ));
    }
    json!(names)
}

/// Translates a config for the task that the user has `named`, or else for the one that it suggests.
pub(super) fn translate(t: &mut Translation<'_>, named: Option<&'static str>) {
    t.move_model("model_name_or_path");
    let sets = data_sets(t);
    let columns = sets.first().map(|set| data::columns(t.folder, set)).unwrap_or_default();
    let task = task(t, &sets, &columns, named);
    loss(t, task);
    if t.take_flag("use_peft") {
        t.move_or("lora_r", "r", 16);
        t.move_or("lora_alpha", "lora_alpha", 32);
        t.move_or("lora_dropout", "lora_dropout", 0.05);
        let targets = t.take("lora_target_modules").unwrap_or_else(|| default_targets(t));
        t.set("target_modules", targets);
    } else {
        t.set("use_peft", false);
        t.ignore(|key| key.starts_with("lora_"));
    }
    tower(t, &columns);
    // open-r1 adds this key.
    match t.take_text("system_prompt") {
        Some(_) if task == "sft" => t.warn("`system_prompt` is left out, since open-r1's SFT uses it only for benchmarks; to train with it, add it to the imported recipe"),
        Some(system) => t.set("system_prompt", system),
        None => {}
    }
    if t.is_online() {
        online::trl::translate(t, task);
    } else {
        length(t);
    }
    if task == "sft" && !t.left.contains_key("assistant_only_loss") {
        t.set("assistant_only_loss", false);
    }
    let dtype = t.take_text("dtype").or_else(|| t.take_text("torch_dtype"));
    let is_half = dtype.is_some_and(|dtype| dtype != "float32");
    t.set("dtype", if is_half { "bfloat16" } else { "float32" });
    t.ignore(|key| ["bf16", "fp16"].contains(&key));
    let rate = match task {
        "sft" => 2e-5,
        "reward" => 1e-4,
        "online_dpo" => 5e-7,
        "ppo" => 3e-6,
        _ => 1e-6,
    };
    t.move_or("learning_rate", "learning_rate", rate);
    t.move_optimizer("optim");
    t.move_save_strategy();
}

/// Translates what trains of a vision tower. TRL freezes none of it, so PEFT's names decide.
fn tower(t: &mut Translation<'_>, columns: &[String]) {
    let parts = images::targeted_parts(t);
    if let Some(targeted) = parts
        && columns.is_empty()
    {
        if t.is_full() {
            t.warn("if the rows have images, TRL trains the vision tower too; here only LoRA trains it");
        }
        let adapted = [targeted.tower, targeted.projector];
        for (key, _) in images::FREEZE_KEYS.into_iter().zip(adapted).filter(|it| it.1) {
            t.warn(format!(
                "if the rows have images, add `{key}: false` to the imported recipe, since TRL adapts that part"
            ));
        }
    } else if columns.iter().any(|name| name == "image" || name == "images") {
        if t.is_full() {
            images::refuse_whole_tower(t, "use_peft", &json!(false));
        } else {
            images::adapt(t, parts);
        }
    }
}

fn length(t: &mut Translation<'_>) {
    t.set("over_length", "truncate");
    let lengths = ["max_length", "max_seq_length"].map(|key| t.left.shift_remove(key));
    match lengths.into_iter().flatten().reduce(|new, old| if new.is_null() { old } else { new }) {
        Some(Value::Null) => t.set_unlimited_length("max_length"),
        Some(length) => t.set("max_length", super::normalize_number(length)),
        None => t.set("max_length", 1024),
    }
}

/// Translates the data sets and their evaluation. Returns those to train on.
fn data_sets(t: &mut Translation<'_>) -> Vec<DataSet> {
    let first =
        |names: &Option<Value>, at: usize| Some(names.as_ref()?.get(at)?.as_str()?.to_owned());
    // The alignment handbook names a split for training, then one for evaluation.
    let splits = t.take("dataset_splits");
    let config = t.take_text("dataset_config").or(first(&t.take("dataset_configs"), 0));
    let split = t.take_text("dataset_train_split").or(first(&splits, 0));
    let mut training = Vec::new();
    let is_one = t.left.get("dataset_name").is_some_and(|name| !name.is_null());
    for set in entries(t) {
        let text = |keys: &[&str]| keys.iter().find_map(|key| set[*key].as_str());
        let names = t.sources(
            text(&["path", "id"]).unwrap_or_default(),
            &set["data_dir"],
            &set["data_files"],
        );
        let is_part = |key: &&str| set[*key].as_f64().is_some_and(|share| share != 1.0);
        if ["weight", "fraction"].iter().any(is_part) {
            t.refuse("datasets", &set);
        }
        let own = text(&["name", "config"]).filter(|name| *name != "default");
        if let Some(config) = own.or(config.as_deref()) {
            t.set("dataset_config", config);
        }
        let own = text(&["split"]).filter(|name| *name != "train").map(str::to_owned);
        training.extend(t.end_entry(names, own.or_else(|| split.clone())));
    }
    let keys = ["eval_strategy", "evaluation_strategy"];
    let strategy = keys.into_iter().find_map(|key| t.take_text(key));
    let strategy = strategy.filter(|strategy| strategy != "no" && strategy != "false");
    let mut held_out = Vec::new();
    if strategy.is_some() && !t.recipe.contains_key("test_split_size") {
        let test = t.take_text("dataset_test_split").or(first(&splits, 1));
        let test = test.or_else(|| is_one.then(|| "test".into()));
        let has_splits = training.iter().all(|set| !set.is_file());
        if let Some(test) = test.filter(|_| has_splits) {
            held_out.clone_from(&training);
            for set in &mut held_out {
                set.split = Some(test.clone());
            }
        }
    }
    t.set_data(&training, &held_out);
    match strategy {
        Some(strategy) if !held_out.is_empty() || t.recipe.contains_key("test_split_size") => {
            t.set("eval_strategy", strategy);
        }
        _ => {
            if strategy.is_some() {
                t.warn("evaluation needs `eval_dataset` or `test_split_size` in the recipe");
            }
            t.ignore(|key| ["eval_steps", "per_device_eval_batch_size"].contains(&key));
        }
    }
    t.ignore(|key| key == "dataset_test_split");
    training
}

/// Returns the data sets in the form of TRL's `datasets`. The alignment handbook has
/// `dataset_mixture` or `dataset_mixer` instead.
fn entries(t: &mut Translation<'_>) -> Vec<Value> {
    t.move_if_any("test_split_size", "test_split_size");
    if let Some(name) = t.take_text("dataset_name") {
        return vec![json!({"path": name})];
    }
    let mixture = t.take("dataset_mixture").unwrap_or_default();
    if let Some(size) = mixture.get("test_split_size").filter(|size| !size.is_null()) {
        t.set("test_split_size", size.clone());
    }
    match (t.take("datasets"), t.take("dataset_mixer")) {
        (Some(Value::Array(sets)), _) => sets,
        (_, Some(Value::Object(weights))) => {
            weights.into_iter().map(|(id, weight)| json!({"id": id, "weight": weight})).collect()
        }
        _ => mixture["datasets"].as_array().cloned().unwrap_or_default(),
    }
}

/// Returns the task. TRL's files do not name it, because it is a word of the command line.
fn task(
    t: &mut Translation<'_>,
    sets: &[DataSet],
    columns: &[String],
    named: Option<&'static str>,
) -> &'static str {
    let has = |column: &str| columns.iter().any(|name| name == column);
    let names = |key: &str| t.left.get(key).is_some_and(|value| !value.is_null());
    let loss = t.left.get("loss_type").cloned().unwrap_or_default();
    let task = if let Some(task) = named.or_else(|| online::trl::task(&t.left)) {
        task
    } else if names("center_rewards_coefficient") {
        "reward"
    } else if names("desirable_weight")
        || names("undesirable_weight")
        // A `label` beside a `text` is a class, which `trl sft` passes over.
        || (has("label") && has("completion"))
        || loss == "kto"
    {
        "kto"
    } else if names("cpo_alpha") || names("simpo_gamma") || loss == "simpo" {
        "cpo"
    } else if names("beta") || names("f_divergence_type") || has("chosen") {
        "dpo"
    } else if loss.is_null() || ["nll", "chunked_nll", "dft"].iter().any(|name| loss == *name) {
        "sft"
    } else {
        "dpo"
    };
    let field = t.left.get("dataset_text_field").and_then(Value::as_str).unwrap_or("text");
    let is_text = has(field) && !["conversations", "input_ids", "completion"].into_iter().any(has);
    match task {
        "sft" if sets.len() > 1 => {}
        "sft" if has("messages") => t.set("dataset_format", "messages"),
        "sft" if is_text => t.set("dataset_format", "text"),
        "sft" => {}
        _ => {
            t.set("task", task);
            if !t.is_online() {
                t.set("dataset_format", if task == "kto" { "kto" } else { "preference" });
            }
            if named.is_none() {
                t.warn(format!(
                    "the task is taken to be {task}, by the keys and the data's columns; \
                     `fleetune import --task` chooses another"
                ));
            }
        }
    }
    task
}

fn loss(t: &mut Translation<'_>, task: &str) {
    let loss = t.left.get("loss_type").cloned().unwrap_or_default();
    if task == "sft" {
        // The other names are ways to compute the same loss.
        if loss == "dft" {
            t.refuse("loss_type", &loss);
        }
        t.ignore(|key| key == "loss_type");
    } else if task == "dpo" && [Value::Null, json!("sigmoid"), json!(["sigmoid"])].contains(&loss) {
        // TRL's `sigmoid` does not smooth.
        t.ignore(|key| key == "label_smoothing");
    }
}
