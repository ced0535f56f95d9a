//! Configs of torchtune's recipes for a single device. Reference: torchtune 0.6.1, and the keys that
//! its later sources add.
//!
//! A section such as `model` is a call: `_component_` names a function, and the other keys are its
//! arguments. They are translated under names such as `model.lora_rank`.

mod data;
mod header;
mod interpolation;

use serde_json::{Map, Value, json};

use super::detect::FLEET_KEYS;
use super::sets::DataSet;
use super::{Translation, images, is_off, normalize_number};
use crate::ImportError;
use interpolation::References;

/// Sections whose arguments become keys.
const SECTIONS: [&str; 7] =
    ["checkpointer", "loss", "lr_scheduler", "model", "optimizer", "ref_checkpointer", "tokenizer"];

/// Keys and sections that cannot change the result.
const WITHOUT_EFFECT: [&str; 34] = [
    "ac_mode",
    "ac_option",
    "checkpointer._component_",
    "checkpointer.checkpoint_files",
    "checkpointer.model_type",
    "checkpointer.output_dir",
    "checkpointer.recipe_checkpoint",
    "checkpointer.safe_serialization",
    "compile",
    "cudnn_deterministic_mode",
    "device",
    "enable_async_checkpointing",
    "log_every_n_steps",
    "log_level",
    "log_peak_memory_stats",
    "loss.num_output_chunks",
    "low_cpu_ram",
    "metric_logger",
    "optimizer.capturable",
    "optimizer.foreach",
    "optimizer.fused",
    "output_dir",
    "profiler",
    "ref_checkpointer._component_",
    "ref_checkpointer.checkpoint_files",
    "ref_checkpointer.model_type",
    "ref_checkpointer.output_dir",
    "ref_checkpointer.recipe_checkpoint",
    "save_adapter_weights_only",
    "save_last_epoch_only",
    "tokenizer.merges_file",
    "tokenizer.merges_path",
    "tokenizer.path",
    "tokenizer.vocab_path",
];

/// Recipes without a counterpart, each after a key that only its configs have.
const OTHER_RECIPES: [(&str, &str); 6] = [
    ("teacher_model", "knowledge distillation"),
    ("policy_model", "PPO"),
    ("grpo_samples", "GRPO"),
    ("tasks", "evaluation"),
    ("prompt", "generation"),
    ("quantizer", "quantisation or quantisation-aware training"),
];

/// Beginnings of keys that only distributed recipes read.
const DISTRIBUTED: [&str; 6] = [
    "context_parallel",
    "custom_sharded_layers",
    "data_parallel",
    "fsdp",
    "memory_efficient_fsdp",
    "tensor_parallel",
];

/// `text` is the config with its comments.
pub(super) fn translate(t: &mut Translation<'_>, text: &str) -> Result<(), ImportError> {
    require_fine_tuning(&t.left)?;
    single_device(t, text);
    flatten(t)?;
    base(t, text);
    adapter(t);
    loss(t);
    let sets = data::translate(t);
    tokenizer(t);
    optimizer(t);
    duration(t, &sets);
    schedule(t);
    match t.take_text("dtype").as_deref() {
        Some("bf16") => t.set("dtype", "bfloat16"),
        None | Some("fp32") => t.set("dtype", "float32"),
        Some(other) => t.refuse("dtype", &json!(other)),
    }
    if t.take("shuffle") == Some(json!(false)) {
        t.set("train_sampling_strategy", "sequential");
    }
    if t.take_flag("enable_activation_checkpointing") {
        t.set("gradient_checkpointing", true);
    }
    if t.take_flag("resume_from_checkpoint") {
        let why = "the state of torchtune's optimizer cannot be read";
        t.refuse_because("resume_from_checkpoint", &json!(true), why);
    }
    for (from, to) in [
        ("seed", "seed"),
        ("save_every_n_steps", "save_steps"),
        ("checkpointer.keep_last_n_checkpoints", "save_total_limit"),
        ("run_val_every_n_steps", "eval_steps"),
        ("batch_size_val", "per_device_eval_batch_size"),
    ] {
        t.move_if_any(from, to);
    }
    // An argument that is not known may change anything.
    let is_argument = |key: &&String| key.contains('.') || *key == "collate_fn";
    for key in t.left.keys().filter(is_argument).cloned().collect::<Vec<_>>() {
        if let Some(value) = t.take(&key).filter(|value| !is_off(value)) {
            t.refuse(&key, &value);
        }
    }
    // Keys of the user's own, for references to them.
    let is_named =
        |key: &str| ["}", ".", "["].iter().any(|end| text.contains(&format!("${{{key}{end}")));
    t.ignore(|key| is_named(key) && !FLEET_KEYS.contains(&key));
    Ok(())
}

fn require_fine_tuning(config: &Map<String, Value>) -> Result<(), ImportError> {
    let has = |key: &str| config.get(key).is_some_and(|value| !value.is_null());
    let message = match OTHER_RECIPES.iter().find(|(key, _)| has(key)) {
        Some((key, name)) => format!("is for {name} (`{key}`), which has no counterpart"),
        None => {
            match ["model", "checkpointer", "dataset", "optimizer"].iter().find(|key| !has(key)) {
                Some(key) => format!("has no `{key}`"),
                None => return Ok(()),
            }
        }
    };
    Err(ImportError::config(format!("recipe: this config of torchtune {message}")).hint(
        "configs of lora_finetune_single_device, full_finetune_single_device and \
         lora_dpo_single_device can be read",
    ))
}

/// Refuses a config for several GPUs.
fn single_device(t: &mut Translation<'_>, text: &str) {
    const WHY: &str = "torchtune's distributed recipes multiply the batch by the number of GPUs, \
                       and a job has one";
    let is_distributed = |key: &str| DISTRIBUTED.iter().any(|start| key.starts_with(start));
    let key = t.left.iter().find(|(key, _)| is_distributed(key));
    match (header::recipe(text), key.map(|(key, value)| (key.clone(), value.clone()))) {
        (Some(recipe), _) if recipe.contains("distributed") => {
            t.refuse_because("tune run", &json!(recipe), WHY);
        }
        (None, Some((key, value))) => t.refuse_because(&key, &value, WHY),
        _ => {}
    }
    t.ignore(is_distributed);
}

/// Replaces the sections by their arguments, and references by their values.
fn flatten(t: &mut Translation<'_>) -> Result<(), ImportError> {
    let config = Value::Object(std::mem::take(&mut t.left));
    let references = References { config: &config, variable: &|name| std::env::var(name).ok() };
    for (key, value) in config.as_object().into_iter().flatten() {
        let is_section = SECTIONS.contains(&key.as_str());
        let paths = match value.as_object().filter(|_| is_section) {
            Some(arguments) => arguments.keys().map(|name| vec![key.as_str(), name]).collect(),
            None => vec![vec![key.as_str()]],
        };
        for path in paths {
            let name = path.join(".");
            // As there, references are followed only in values that are used.
            if WITHOUT_EFFECT.contains(&name.as_str()) {
                t.ignored.push(name);
            } else if FLEET_KEYS.contains(&key.as_str()) {
                t.left.insert(name, value.clone());
            } else {
                let failure = |why| ImportError::config(format!("recipe: `{name}`: {why}"));
                let value = references.resolve(&path).map_err(failure)?;
                t.left.insert(name, value);
            }
        }
    }
    Ok(())
}

/// Returns the name of a section's function, without and with its module.
fn component(t: &mut Translation<'_>, section: &str) -> Option<(String, String)> {
    let whole = t.take_text(&format!("{section}._component_"))?;
    Some((whole.rsplit('.').next().unwrap_or_default().to_owned(), whole))
}

/// Translates the folder of the checkpoint. A missing one becomes the model that the comments
/// download to it.
fn base(t: &mut Translation<'_>, text: &str) {
    let named = t.take("checkpointer.checkpoint_dir");
    if let Some(other) =
        t.take("ref_checkpointer.checkpoint_dir").filter(|it| Some(it) != named.as_ref())
    {
        t.refuse_because("ref_checkpointer.checkpoint_dir", &other, "the reference is the base");
    }
    let Some(Value::String(named)) = named else { return };
    let folder = named.trim_end_matches('/');
    // Meta's own format is in a folder inside the model.
    let folder = folder.strip_suffix("/original").unwrap_or(folder);
    let path = t.path(folder);
    let has_model = t.folder.join(&path).join("config.json").exists();
    match header::model_in(text, folder).filter(|_| !has_model) {
        Some(id) => {
            t.warn(format!(
                "{folder} has no model, so it is {id}, which the comments download there"
            ));
            t.set("model_name_or_path", id);
        }
        None => t.set("model_name_or_path", path),
    }
}

fn adapter(t: &mut Translation<'_>) {
    let (name, whole) = component(t, "model").unwrap_or_default();
    let is_other = ["vision", "classifier", "reward", "llama4", "moe", "_component_builders"];
    if whole.starts_with("torchtune.models.qwen2_5_vision.") {
        vision(t);
    } else if !whole.starts_with("torchtune.models.")
        || is_other.iter().any(|word| whole.contains(word))
    {
        let why = "only torchtune's dense models of text and Qwen2.5-VL have a counterpart";
        t.refuse_because("model._component_", &json!(whole), why);
    }
    if !name.starts_with("lora_") && !name.starts_with("qlora_") {
        return t.set("use_peft", false);
    }
    let quantizes = t.take("model.quantize_base").map(|on| on == true);
    if quantizes.unwrap_or(name.starts_with("qlora_")) {
        t.set("load_in_4bit", true);
        t.set("bnb_4bit_use_double_quant", true);
    }
    t.move_or("model.lora_rank", "r", 8);
    t.move_or("model.lora_alpha", "lora_alpha", 16);
    t.move_if_any("model.lora_dropout", "lora_dropout");
    t.move_if_any("model.use_dora", "use_dora");
    let attention = t.take("model.lora_attn_modules").unwrap_or_default();
    let mut modules: Vec<_> =
        attention.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    if t.take_flag("model.apply_lora_to_mlp") {
        modules.extend(["gate_proj", "up_proj", "down_proj"]);
    }
    if t.take_flag("model.apply_lora_to_output") {
        modules.push("lm_head");
    }
    let is_fused = name.contains("_phi");
    if is_fused {
        t.warn("Phi's weights join q, k and v, and gate and up: each group gets one adapter, not one for each part");
    }
    let mut targets = Vec::new();
    for module in modules {
        let target = match module {
            "output_proj" => "o_proj",
            "q_proj" | "k_proj" | "v_proj" if is_fused => "qkv_proj",
            "gate_proj" | "up_proj" if is_fused => "gate_up_proj",
            other => other,
        };
        if !targets.contains(&target) {
            targets.push(target);
        }
    }
    t.set("target_modules", targets);
}

/// Translates the arguments of Qwen2.5-VL, which torchtune trains only without an adapter.
fn vision(t: &mut Translation<'_>) {
    if t.take_flag("model.encoder_trainable") {
        images::refuse_whole_tower(t, "model.encoder_trainable", &json!(true));
    }
    if t.take("model.decoder_trainable").is_some_and(|it| it == false) {
        t.refuse("model.decoder_trainable", &json!(false));
    }
    t.move_if_any("tokenizer.min_pixels", "image_min_pixels");
    t.move_if_any("tokenizer.max_pixels", "image_max_pixels");
    t.ignore(|key| ["collate_fn", "model.image_size"].contains(&key));
}

fn loss(t: &mut Translation<'_>) {
    let Some((name, whole)) = component(t, "loss") else { return };
    match name.as_str() {
        "CEWithChunkedOutputLoss" | "LinearCrossEntropyLoss" => return,
        "CrossEntropyLoss" => {
            return t.move_if_any("loss.label_smoothing", "label_smoothing_factor");
        }
        "DPOLoss" => {
            t.move_or("loss.beta", "beta", 0.1);
            t.move_if_any("loss.label_smoothing", "label_smoothing");
        }
        "RSOLoss" => {
            t.set("loss_type", "hinge");
            t.move_or("loss.gamma", "beta", 0.1);
        }
        _ => return t.refuse("loss._component_", &json!(whole)),
    }
    t.set("task", "dpo");
    t.set("disable_dropout", false);
}

/// Translates the length of rows and the text around messages, which is part of the tokenizer there.
fn tokenizer(t: &mut Translation<'_>) {
    match t.take("tokenizer.max_seq_len") {
        Some(length) => {
            t.set("max_length", normalize_number(length));
            t.set("over_length", "truncate");
        }
        None => t.set_unlimited_length("tokenizer.max_seq_len"),
    }
    match t.take_text("tokenizer.truncation_type").as_deref() {
        Some("left") => t.set("truncation_mode", "keep_end"),
        None | Some("right") => {}
        Some(other) => t.refuse("tokenizer.truncation_type", &json!(other)),
    }
    let (name, _) = component(t, "tokenizer").unwrap_or_default();
    if t.recipe.get("dataset_format").is_some_and(|format| format == "text") {
        return t.ignore(|key| key == "tokenizer.prompt_template");
    }
    match name.as_str() {
        "llama3_tokenizer" => t.set("chat_template", "llama-3"),
        "qwen2_tokenizer" | "qwen2_5_tokenizer" => t.set("chat_template", "chatml"),
        "mistral_tokenizer" => t.set("chat_template", "mistral"),
        "phi3_mini_tokenizer" => t.set("chat_template", "phi-3"),
        _ => t.warn(format!(
            "the way in which `{name}` writes messages is replaced by the model's chat template"
        )),
    }
}

fn optimizer(t: &mut Translation<'_>) {
    let (name, whole) = component(t, "optimizer").unwrap_or_default();
    let decays = !t.left.get("optimizer.weight_decay").is_none_or(is_off);
    let (optim, decay) = match name.as_str() {
        "AdamW" | "AdamW32bit" => ("adamw_torch", 0.01),
        "AdamW8bit" => ("adamw_8bit", 0.01),
        "PagedAdamW" | "PagedAdamW32bit" => ("paged_adamw_32bit", 0.01),
        "PagedAdamW8bit" => ("paged_adamw_8bit", 0.01),
        // These two add the decay to the gradient.
        "Adam" if !decays => ("adamw_torch", 0.0),
        "SGD" if !decays => ("sgd", 0.0),
        _ => {
            t.refuse("optimizer._component_", &json!(whole));
            ("adamw_torch", 0.0)
        }
    };
    t.set("optim", optim);
    t.move_or("optimizer.lr", "learning_rate", 1e-3);
    t.move_or("optimizer.weight_decay", "weight_decay", decay);
    if t.is_full() && !is_off(&t.recipe["weight_decay"]) {
        t.warn("torchtune's weight decay includes norms and biases, Fleetune's does not");
    }
    t.move_if_any("optimizer.eps", "adam_epsilon");
    t.move_if_any("optimizer.momentum", "sgd_momentum");
    if let Some(betas) = t.take("optimizer.betas") {
        match betas.as_array().map(Vec::as_slice) {
            Some([first, second]) => {
                t.set("adam_beta1", first.clone());
                t.set("adam_beta2", second.clone());
            }
            _ => t.refuse_because("optimizer.betas", &betas, "expected two numbers"),
        }
    }
    // `inf` only logs the norm.
    let norm = t.take("clip_grad_norm").filter(|norm| norm != "inf");
    t.set("max_grad_norm", normalize_number(norm.unwrap_or(json!(0))));
    if t.take_flag("optimizer_in_bwd") && t.is_full() {
        t.set("optimizer_in_backward", true);
    }
}

/// Translates the length of the run. torchtune leaves out the rows that do not fill a last step.
fn duration(t: &mut Translation<'_>, sets: &[DataSet]) {
    t.move_or("batch_size", "per_device_train_batch_size", 1);
    t.move_or("gradient_accumulation_steps", "gradient_accumulation_steps", 1);
    t.move_or("epochs", "num_train_epochs", 1);
    let [batch, accumulation, epochs] =
        ["per_device_train_batch_size", "gradient_accumulation_steps", "num_train_epochs"]
            .map(|key| t.recipe[key].as_u64().filter(|count| *count > 0));
    // The recipe names a wrong one of these.
    let (Some(batch), Some(accumulation), Some(epochs)) = (batch, accumulation, epochs) else {
        return;
    };
    let is_packed = t.recipe.get("packing") == Some(&json!(true));
    let rows = super::data::count(t.folder, sets).filter(|_| !is_packed);
    let counted = rows.map(|rows| rows as u64 / batch / accumulation).filter(|steps| *steps > 0);
    let limit = t.take_number("max_steps_per_epoch").map(|steps| steps as u64);
    if let (Some(limit), None) = (limit, counted) {
        t.warn(format!("`max_steps_per_epoch`: an epoch is taken to have {limit} steps, because the rows cannot be counted"));
    }
    if let Some(steps) = counted.into_iter().chain(limit).min() {
        t.recipe.shift_remove("num_train_epochs");
        t.set("max_steps", steps.saturating_mul(epochs));
    }
}

fn schedule(t: &mut Translation<'_>) {
    let Some((name, whole)) = component(t, "lr_scheduler") else {
        return t.set("lr_scheduler_type", "constant");
    };
    if name != "get_cosine_schedule_with_warmup" {
        return t.refuse("lr_scheduler._component_", &json!(whole));
    }
    t.set("lr_scheduler_type", "cosine");
    t.move_if_any("lr_scheduler.num_warmup_steps", "warmup_steps");
    if let Some(cycles) = t.take("lr_scheduler.num_cycles") {
        t.set("lr_scheduler_kwargs", json!({"num_cycles": cycles}));
    }
}
