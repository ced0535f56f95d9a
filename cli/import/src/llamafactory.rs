//! Keys of LLaMA-Factory with rules of their own. Reference: LLaMA-Factory 0.9.6.

use fleetune_data::{BasicError, read_text};
use fleetune_shared::vision::TowerParts;
use serde_json::{Value, json};

use super::images::{self, FREEZE_KEYS, Family};
use super::sets::DataSet;
use super::{Translation, data, is_off};
use crate::{Cause, ImportError};

/// Default of `image_max_pixels`. That of `image_min_pixels` is below every model's own.
const IMAGE_MAX_PIXELS: u64 = 768 * 768;
/// Maximum size of `dataset_info.json`.
const INFO_BYTES_MAX: u64 = 16 << 20;

pub(super) fn translate(t: &mut Translation<'_>) -> Result<(), ImportError> {
    require_training(t)?;
    t.move_model("model_name_or_path");
    task(t);
    let is_full = adapter(t);
    let has_images = data_sets(t)?;
    let cutoff = t.take_number("cutoff_len").unwrap_or(2048.0) as u64;
    let (is_neat, packs) = (t.take_flag("neat_packing"), t.take("packing").map(|on| on == true));
    // Only rows of `sft` and `pt` are packed, and texts of `pt` by default.
    let is_text = t.recipe.get("dataset_format").is_some_and(|format| format == "text");
    let is_packed = !t.recipe.contains_key("task") && (is_neat || packs.unwrap_or(is_text));
    if is_packed {
        t.set("packing", true);
        if is_text {
            t.set("packing_strategy", "wrapped");
        }
    }
    t.set("max_length", cutoff.saturating_sub(u64::from(is_packed && !is_text)));
    t.set("over_length", "truncate");
    if t.take_flag("train_on_prompt") {
        t.set("completion_only_loss", false);
        if t.recipe.get("dataset_format") != Some(&json!("alpaca")) {
            t.set("assistant_only_loss", false);
        }
    }
    t.move_held_out_size("val_size");
    let is_pure = t.take_flag("pure_bf16");
    let is_mixed = t.take_flag("bf16") | t.take_flag("fp16");
    if is_mixed && is_full {
        t.warn("mixed precision on 32-bit weights becomes float32 throughout");
    }
    let is_half = is_pure || (is_mixed && !is_full);
    t.set("dtype", if is_half { "bfloat16" } else { "float32" });
    t.ignore(|key| key == "infer_dtype");
    if !t.take_flag("disable_gradient_checkpointing") {
        t.set("gradient_checkpointing", true);
    }
    if t.take_flag("disable_shuffling") {
        t.set("train_sampling_strategy", "sequential");
    }
    for key in ["add_tokens", "add_special_tokens"] {
        if let Some(tokens) = t.take_text(key) {
            let tokens: Vec<&str> = tokens.split(',').map(str::trim).collect();
            t.set(key, json!(tokens));
            // Always done with additional tokens.
            t.ignore(|key| key == "resize_vocab");
        }
    }
    t.move_or("learning_rate", "learning_rate", 5e-5);
    t.move_optimizer("optim");
    t.move_save_strategy();
    template(t);
    if has_images {
        image_keys(t);
    } else if t.take_flag("freeze_language_model") {
        t.warn("`freeze_language_model` is left out, since no data set has images: the language model is trained");
    }
    // Length of generated answers, not of rows.
    t.ignore(|key| key == "max_length");
    Ok(())
}

/// Refuses the configs of other commands than `llamafactory-cli train`, and those that only predict.
fn require_training(t: &Translation<'_>) -> Result<(), ImportError> {
    let is_on = |key: &str| t.left.get(key).is_some_and(|value| !is_off(value));
    let only_predicts = is_on("do_predict") && !is_on("do_train");
    let (what, hint) = if is_on("train_dataset") {
        (
            "is for its v1 trainer (`train_dataset`)",
            "configs with `stage` and `dataset` can be read",
        )
    } else if is_on("export_dir") && !is_on("dataset") {
        ("exports a model", "`fleetune merge` and `fleetune export` do that")
    } else if only_predicts || !["dataset", "stage", "do_train"].into_iter().any(is_on) {
        ("does not train", "`fleetune chat`, `generate` and `eval` use a model")
    } else {
        return Ok(());
    };
    Err(ImportError::config(format!("recipe: this config of LLaMA-Factory {what}")).hint(hint))
}

fn task(t: &mut Translation<'_>) {
    let loss = t.take_text("pref_loss").unwrap_or_else(|| "sigmoid".into());
    let beta = t.take_number("pref_beta").unwrap_or(0.1);
    let with_sft = t.take_number("pref_ftx").filter(|weight| *weight != 0.0);
    match t.take_text("stage").as_deref() {
        None | Some("sft") => {}
        Some("pt") => t.set("dataset_format", "text"),
        Some("rm") => t.set("task", "reward"),
        Some("kto") => {
            t.warn(
                "LLaMA-Factory estimates KTO's KL term with pairs from the whole data set, TRL and \
                 Fleetune with pairs from each micro-batch, so losses differ slightly",
            );
            t.set("task", "kto");
            t.set("beta", beta);
        }
        Some("dpo") => {
            let task =
                if ["orpo", "simpo"].contains(&loss.as_str()) { loss.as_str() } else { "dpo" };
            t.set("task", task);
            t.set("beta", beta);
            match task {
                "simpo" => {
                    t.move_or("simpo_gamma", "simpo_gamma", 0.5);
                    t.set("cpo_alpha", with_sft.unwrap_or(0.0));
                }
                "orpo" => {
                    t.warn("LLaMA-Factory's ORPO loss leaves the prompt out; TRL's includes it");
                }
                _ => {
                    if loss != "sigmoid" {
                        t.set("loss_type", loss.as_str());
                    }
                    if let Some(weight) = with_sft {
                        t.set("rpo_alpha", weight);
                    }
                }
            }
        }
        Some(other) => t.refuse("stage", &json!(other)),
    }
}

/// Translates the adapter. Returns whether the whole model or a part of it is trained.
fn adapter(t: &mut Translation<'_>) -> bool {
    let method = t.take_text("finetuning_type").unwrap_or_else(|| "lora".into());
    match method.as_str() {
        "lora" => {
            let rank = t.take_number("lora_rank").unwrap_or(8.0);
            t.set("r", rank as u64);
            t.move_or("lora_alpha", "lora_alpha", 2 * rank as u64);
            let names = t.take_text("lora_target").unwrap_or_else(|| "all".into());
            match names.as_str() {
                "all" => t.set("target_modules", "all-linear"),
                names => t.set("target_modules", split(names)),
            }
            let iterations = t.take_number("pissa_iter").unwrap_or(16.0);
            if t.take_flag("pissa_init") {
                let word = match iterations {
                    0.0.. => format!("pissa_niter_{iterations}"),
                    _ => "pissa".into(),
                };
                t.set("init_lora_weights", word);
                // The result always fits the original base.
                t.ignore(|key| key == "pissa_convert");
            }
            if let Some(names) = t.take_text("additional_target") {
                t.set("modules_to_save", split(&names));
            }
        }
        "full" => t.set("use_peft", false),
        "freeze" => {
            t.set("use_peft", false);
            t.move_or("freeze_trainable_layers", "freeze_trainable_layers", 2);
            if let Some(names) = t.take_text("freeze_trainable_modules").filter(|n| n != "all") {
                t.refuse("freeze_trainable_modules", &json!(names));
            }
        }
        other => t.refuse("finetuning_type", &json!(other)),
    }
    if let Some(names) = t.take("freeze_extra_modules").filter(|_| method == "freeze") {
        t.refuse("freeze_extra_modules", &names);
    }
    earlier_adapter(t);
    if method != "freeze" {
        t.ignore(|key| key.starts_with("freeze_trainable"));
    }
    let double = t.take("double_quantization") != Some(Value::Bool(false));
    match t.take_number("quantization_bit") {
        Some(4.0) => {
            t.set("load_in_4bit", true);
            t.set("bnb_4bit_use_double_quant", double);
            t.move_or("quantization_type", "bnb_4bit_quant_type", "nf4");
        }
        Some(8.0) => t.set("load_in_8bit", true),
        Some(bits) => t.refuse("quantization_bit", &json!(bits)),
        None => {}
    }
    if let Some(method) = t
        .take_text("quantization_method")
        .filter(|m| !["bnb", "bitsandbytes"].contains(&m.as_str()))
    {
        t.refuse("quantization_method", &json!(method));
    }
    method != "lora"
}

/// Translates the adapter to start from.
fn earlier_adapter(t: &mut Translation<'_>) {
    let (is_new, inner) = (t.take_flag("create_new_adapter"), t.take_text("adapter_folder"));
    let Some(names) = t.take_text("adapter_name_or_path") else { return };
    if is_new || names.contains(',') || t.is_full() {
        let why = "LLaMA-Factory merges adapters into the base first; `fleetune merge` does that";
        return t.refuse_because("adapter_name_or_path", &json!(names), why);
    }
    let path = t.path(&names);
    t.set("init_adapter", inner.map_or_else(|| path.clone(), |inner| format!("{path}/{inner}")));
}

/// Translates the names of data sets, which `dataset_info.json` describes. Returns whether one has images.
fn data_sets(t: &mut Translation<'_>) -> Result<bool, ImportError> {
    if t.left.get("dataset").is_none_or(Value::is_null) {
        t.ignore(|key| key == "dataset_dir");
        return Ok(false);
    }
    let folder = t.take_text("dataset_dir").unwrap_or_else(|| "data".into());
    if folder == "ONLINE" || folder.starts_with("REMOTE:") {
        let message = format!("recipe: `dataset_dir` is {folder}, expected a local folder");
        let hint = "describe the data sets in a `dataset_info.json`, with `hf_hub_url` for the hub";
        return Err(ImportError::config(message).hint(hint));
    }
    let folder = t.path(&folder);
    let path = t.folder.join(&folder).join("dataset_info.json");
    let text = read_text(&path, INFO_BYTES_MAX).map_err(|error| match error {
        BasicError::Io { path, source } => ImportError::new(Cause::Io(path, source))
            .hint("`dataset_dir` is looked for beside the config and in the current folder"),
        refusal => ImportError::config(refusal.to_string()),
    })?;
    let known: Value = serde_json::from_str(&text)
        .map_err(|error| ImportError::config(format!("{}: {error}", path.display())))?;
    // `stage: pt` has set it.
    let is_text = t.recipe.contains_key("dataset_format");
    let mut has_images = false;
    let mut list = |key: &str| {
        let mut sets = Vec::new();
        for name in split(&t.take_text(key).unwrap_or_default()) {
            let Some(set) = known.get(&name) else {
                let message = format!("{}: has no data set `{name}`", path.display());
                return Err(ImportError::config(message));
            };
            has_images |= set["columns"]["images"].is_string();
            sets.extend(entry(t, &name, set, &folder, is_text));
        }
        Ok(sets)
    };
    let (mut training, mut held_out) = (list("dataset")?, list("eval_dataset")?);
    // `max_samples` counts for each data set there, and for all together here.
    if training.len() + held_out.len() > 1
        && let Some(rows) = t.take_text("max_samples")
    {
        for set in training.iter_mut().chain(&mut held_out) {
            match set.split.as_deref().unwrap_or("train") {
                name if name.contains(['[', '+']) => {
                    t.refuse_because("split", &json!(name), "beside `max_samples`");
                }
                name => set.split = Some(format!("{name}[:{rows}]")),
            }
        }
    }
    t.set_data(&training, &held_out);
    mixing(t, training.len());
    Ok(has_images)
}

/// Translates an entry of `dataset_info.json`.
fn entry(
    t: &mut Translation<'_>,
    name: &str,
    set: &Value,
    folder: &str,
    is_text: bool,
) -> Vec<DataSet> {
    let text = |key: &str| set[key].as_str();
    let names = match (text("hf_hub_url"), text("file_name")) {
        (Some(id), _) => t.sources(id, &set["folder"], &Value::Null),
        (None, Some(file)) => vec![format!("{folder}/{file}")],
        (None, None) => {
            t.refuse(&format!("dataset {name}"), set);
            Vec::new()
        }
    };
    if let Some(column) = set["columns"]["images"].as_str() {
        t.rename("dataset_columns", "images", column);
        for path in &names {
            media_folder(t, path, column, folder);
        }
    }
    for key in ["videos", "audios"] {
        if let column @ Value::String(_) = &set["columns"][key] {
            t.refuse_because(
                &format!("{name}.columns.{key}"),
                column,
                "only text and images are trained on",
            );
        }
    }
    if !set["num_samples"].is_null() {
        let why = "rows are drawn by chance there; a `split` such as `train[:100]` takes the first";
        t.refuse_because(&format!("{name}.num_samples"), &set["num_samples"], why);
    }
    let has_roles = set["tags"]["role_tag"] == "role";
    let format = match text("formatting") {
        _ if set["ranking"] == true => "preference",
        _ if !set["columns"]["kto_tag"].is_null() => "kto",
        Some("openai") => "messages",
        Some("sharegpt") if has_roles => "messages",
        Some("sharegpt") => "sharegpt",
        _ if is_text => {
            t.set("dataset_text_field", set["columns"]["prompt"].as_str().unwrap_or("text"));
            "text"
        }
        _ => "alpaca",
    };
    t.set("dataset_format", format);
    columns(t, set, format);
    if let Some(subset) = text("subset") {
        t.set("dataset_config", subset);
    }
    t.end_entry(names, text("split").map(str::to_owned))
}

/// Translates `media_dir`, by default `folder`, unless the first image is found as well beside its rows.
fn media_folder(t: &mut Translation<'_>, set: &str, column: &str, folder: &str) {
    let named = t.left.get("media_dir").and_then(Value::as_str).map(|it| t.path(it));
    let media = named.as_deref().unwrap_or(folder);
    let is_elsewhere = data::first_row(&t.folder.join(set)).and_then(|(file, row)| {
        let image = row[column].as_str().or(row[column][0].as_str())?;
        let places = [t.folder.join(media).join(image), file.parent()?.join(image)];
        let [theirs, ours] = places.map(|path| path.canonicalize().ok());
        (theirs.is_some() || ours.is_some()).then(|| theirs.is_some() && theirs != ours)
    });
    if is_elsewhere.unwrap_or(named.is_some()) {
        images::set_folder(t, "media_dir", media);
    }
}

/// Translates the keys that count only if rows have images.
fn image_keys(t: &mut Translation<'_>) {
    // The model's own bound applies afterwards.
    let own_min = images::own_min_pixels(t);
    let least = t.take_number("image_min_pixels").map(|it| it as u64).filter(|it| *it > own_min);
    let most = t.take_number("image_max_pixels").map_or(IMAGE_MAX_PIXELS, |it| it as u64);
    images::limit_pixels(t, "image_max_pixels", least, Some(most));
    if t.take_flag("image_do_pan_and_scan") {
        t.refuse("image_do_pan_and_scan", &json!(true));
    }
    let unfrozen =
        FREEZE_KEYS.map(|key| t.take(key).is_some_and(|it| it == false || it == "false"));
    let adapted = adapted_parts(t, unfrozen);
    let trained = adapted.map_or([true; 2], |it| [it.tower, it.projector]);
    for at in (0..FREEZE_KEYS.len()).filter(|at| unfrozen[*at]) {
        let key = FREEZE_KEYS[at];
        if t.is_full() {
            images::refuse_whole_tower(t, key, &json!(false));
        } else if !trained[at] {
            t.warn(format!(
                "`{key}: false` is left out, since `lora_target` selects no layer there"
            ));
        }
    }
    if !t.is_full() && unfrozen.contains(&true) {
        images::adapt(t, adapted);
    }
    images::settle(t);
}

/// Returns those of the unfrozen parts that get LoRA, if the model's family is known.
fn adapted_parts(t: &Translation<'_>, [tower, projector]: [bool; 2]) -> Option<TowerParts> {
    let family = Family::of(t)?;
    // `all` stands for the names of the layers outside the projector.
    let targets = match t.recipe.get("target_modules") {
        Some(names @ Value::Array(_)) => names.clone(),
        _ if tower => json!(family.tower_leaves()),
        _ => Value::Null,
    };
    let selected = family.parts_selected_by(&targets);
    Some(TowerParts { tower: tower && selected.tower, projector: projector && selected.projector })
}

/// Translates the way in which the rows of several data sets are mixed.
fn mixing(t: &mut Translation<'_>, sets: usize) {
    let stopping = match t.take_text("mix_strategy").as_deref() {
        Some("interleave_under") if sets > 1 => "first_exhausted",
        Some("interleave_over") if sets > 1 => "all_exhausted",
        None | Some("concat" | "interleave_once" | "interleave_under" | "interleave_over") => {
            return t.ignore(|key| key == "interleave_probs");
        }
        Some(other) => return t.refuse("mix_strategy", &json!(other)),
    };
    t.set("stopping_strategy", stopping);
    let weight = |text: String| super::normalize_number(text.into());
    let weights = match t.take_text("interleave_probs") {
        Some(weights) => split(&weights).into_iter().map(weight).collect(),
        None => vec![json!(1); sets],
    };
    t.set("dataset_probabilities", weights);
}

/// Columns of `dataset_info.json` with the names that Fleetune expects.
const COLUMNS: [(&str, &str); 9] = [
    ("prompt", "instruction"),
    ("query", "input"),
    ("response", "output"),
    ("history", "history"),
    ("system", "system"),
    ("tools", "tools"),
    ("chosen", "chosen"),
    ("rejected", "rejected"),
    ("kto_tag", "label"),
];
/// Tags of `dataset_info.json` for roles, each with the role and the names that need no translation.
const ROLE_TAGS: [(&str, &str, [&str; 3]); 4] = [
    ("user_tag", "user", ["human", "user", "user"]),
    ("assistant_tag", "assistant", ["gpt", "assistant", "model"]),
    ("observation_tag", "tool", ["observation", "tool", "ipython"]),
    ("system_tag", "system", ["system", "developer", "system"]),
];

/// Translates names of columns, message keys and roles.
fn columns(t: &mut Translation<'_>, set: &Value, format: &str) {
    let (columns, tags) = (&set["columns"], &set["tags"]);
    if format != "text" {
        for (key, expected) in COLUMNS {
            let known = expected == "label" && columns[key] == "kto_tag";
            if !known {
                t.rename("dataset_columns", expected, columns[key].clone());
            }
        }
    }
    let messages = if format == "sharegpt" { "conversations" } else { "messages" };
    // Preferences are read from either column.
    let is_either =
        ["preference", "kto"].contains(&format) && columns["messages"] == "conversations";
    if !is_either {
        t.rename("dataset_columns", messages, columns["messages"].clone());
    }
    for (tag, expected, known) in
        [("role_tag", "role", "from"), ("content_tag", "content", "value")]
    {
        if tags[tag] != known {
            t.rename("message_property_mappings", expected, tags[tag].clone());
        }
    }
    for (tag, role, known) in ROLE_TAGS {
        if !known.iter().any(|name| tags[tag] == *name) {
            t.rename("message_roles", role, tags[tag].clone());
        }
    }
}

pub(super) fn template(t: &mut Translation<'_>) {
    if let Some(on) = t.take("enable_thinking") {
        t.set("chat_template_kwargs", json!({"enable_thinking": on}));
    }
    let Some(name) = t.take_text("template") else { return };
    match name.as_str() {
        "chatml" | "yi" | "smollm" | "qwen3_nothink" | "qwen3_5_nothink" | "qwen3_vl_nothink" => {
            t.set("chat_template", "chatml");
        }
        "qwen" => t.set("chat_template", "qwen"),
        "llama3" | "mllama" => t.set("chat_template", "llama-3"),
        "mistral" => t.set("chat_template", "mistral"),
        "gemma" | "gemma3" | "gemma3n" => t.set("chat_template", "gemma"),
        "alpaca" => t.set("chat_template", "alpaca"),
        _ => t.warn(format!("the template `{name}` is replaced by the model's own")),
    }
}

fn split(names: &str) -> Vec<String> {
    names.split(',').map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect()
}
