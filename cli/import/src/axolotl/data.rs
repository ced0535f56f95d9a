//! Entries of Axolotl's `datasets`, `test_datasets` and `pretraining_dataset`.

use serde_json::{Map, Value, json};

use super::formats;
use crate::Translation;
use crate::sets::DataSet;

/// Translates all data sets and returns those to train on.
pub(super) fn translate(t: &mut Translation<'_>) -> Vec<DataSet> {
    let mut training = list(t, "datasets");
    let texts = list(t, "pretraining_dataset");
    // `pretrain_multipack_attn: false` lets packed texts see each other.
    let is_separate = t.take("pretrain_multipack_attn") != Some(json!(false));
    if !texts.is_empty() {
        t.set("packing", true);
        t.set("packing_strategy", "wrapped");
        t.warn(
            "Axolotl streams `pretraining_dataset`; Fleetune downloads and reads the whole split",
        );
        if !is_separate {
            t.warn("`pretrain_multipack_attn`: packed texts never attend to each other");
        }
        training = texts;
    }
    let held_out = list(t, "test_datasets");
    let mut named = training.clone();
    if let [one] = named.as_mut_slice()
        && let Some((split, count)) = one.split.as_deref().and_then(first_rows)
    {
        t.set("max_samples", count);
        one.split = Some(split);
    }
    t.set_data(&named, &held_out);
    training
}

/// Reads a split such as `train[:100]`.
fn first_rows(split: &str) -> Option<(String, u64)> {
    let (name, count) = split.strip_suffix(']')?.split_once("[:")?;
    (!name.contains('+')).then_some((name.to_owned(), count.parse().ok()?))
}

fn list(t: &mut Translation<'_>, key: &str) -> Vec<DataSet> {
    let entries = match t.take(key) {
        Some(Value::Array(entries)) => entries,
        Some(Value::String(path)) => vec![json!({"path": path})],
        one => one.into_iter().collect(),
    };
    let mut sets = Vec::new();
    for one in entries {
        match one {
            Value::Object(set) => sets.extend(entry(t, key, set)),
            other => t.refuse_because(key, &other, "expected keys such as `path` and `type`"),
        }
    }
    sets
}

fn entry(t: &mut Translation<'_>, list: &str, mut set: Map<String, Value>) -> Vec<DataSet> {
    if list == "pretraining_dataset" && set.get("type").is_none_or(|kind| kind == "pretrain") {
        set.insert("type".into(), "completion".into());
        if let Some(column) = set.shift_remove("text_column") {
            set.insert("field".into(), column);
        }
    }
    layout(t, &mut set);
    let mut take = |key: &str| set.shift_remove(key).unwrap_or_default();
    let path = take("path");
    let names = t.sources(path.as_str().unwrap_or_default(), &Value::Null, &take("data_files"));
    if let name @ Value::String(_) = take("name") {
        t.set("dataset_config", name);
    }
    let split = match take("split").as_str() {
        None if list == "test_datasets" => Some("test".into()),
        None | Some("train") => None,
        Some(split) => Some(split.to_owned()),
    };
    for key in ["chat_template", "chat_template_jinja"] {
        if let template @ Value::String(_) = take(key) {
            t.left.insert(key.into(), template);
        }
    }
    set.retain(|key, value| !WITHOUT_EFFECT.contains(&key.as_str()) && !is_default(key, value));
    for (key, value) in set.into_iter().filter(|(_, value)| !value.is_null() && *value != false) {
        t.refuse(&format!("{list}.{key}"), &value);
    }
    t.end_entry(names, split)
}

/// Translates the `type` of rows with preferences, such as `chatml.intel`.
fn preferences(t: &mut Translation<'_>, kind: &Value) {
    let name = match kind {
        Value::Null => return,
        Value::Object(keys) => return formats::translate(t, keys),
        other => other.as_str().unwrap_or_default(),
    };
    let (style, rows) = name.split_once('.').unwrap_or((name, ""));
    let question = match (style, rows) {
        ("chat_template", "" | "default" | "argilla" | "argilla_chat") => return,
        ("bradley_terry", "chat_template") | ("chatml" | "llama3", "icr") => "input",
        ("chatml" | "llama3", "prompt_pairs" | "ultra") => "prompt",
        // These have `question`, or whole conversations.
        ("chatml" | "llama3", "intel" | "argilla_chat") => "",
        _ => return t.refuse("datasets.type", kind),
    };
    t.rename("dataset_columns", "instruction", question);
    if style != "bradley_terry" {
        t.left.insert("chat_template".into(), style.into());
    }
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
    for (key, expected) in [
        ("field_chosen", "chosen"),
        ("field_rejected", "rejected"),
        ("field_tools", "tools"),
        ("field_system", "system"),
    ] {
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
    let task = t.recipe.get("task").cloned();
    match &kind {
        _ if t.is_online() => {
            if !kind.is_null() && kind != "passthrough" && kind != "passthrough.default" {
                let why = "no transform runs here; write its rows, with a `prompt`, to a file";
                t.refuse_because("datasets.type", &kind, why);
            }
        }
        _ if task.is_some() => {
            if messages != "conversations" {
                t.rename("dataset_columns", "messages", messages);
            }
            for (expected, name) in
                mapping.into_iter().filter(|(_, it)| it != "from" && it != "value")
            {
                t.rename("message_property_mappings", &expected, name);
            }
            t.set("dataset_format", if task == Some(json!("kto")) { "kto" } else { "preference" });
            preferences(t, &kind);
        }
        Value::Null => t.set("dataset_format", "tokenized"),
        Value::Object(keys) => {
            t.set("dataset_format", "alpaca");
            formats::translate(t, keys);
        }
        Value::String(kind) if kind == "completion" => {
            t.set("dataset_format", "text");
            if !field.is_null() {
                t.set("dataset_text_field", field);
            }
        }
        Value::String(kind) if kind == "alpaca" => {
            t.set("dataset_format", "alpaca");
            t.warn(
                "Axolotl writes Alpaca's prompt around each row; Fleetune does so only without a \
                 chat template, and otherwise `chat_template: alpaca` comes nearest",
            );
        }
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
