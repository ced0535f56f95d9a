//! Translation of a row's names to the expected ones, before its columns are read.

use fleetune_spec::recipe::DataSettings;
use serde_json::{Map, Value};

use super::chats::{ARGUMENTS, object, turn};
use crate::chat::conversation::Role;
use crate::rows::image_columns::KEYS;
use crate::stored::RowRules;
use crate::values::truth_of;

use crate::column_names::{COLUMNS, Trait, is_spelling_of, written_name};

/// Keys of a message that contain the role.
const ROLE_KEYS: [&str; 2] = ["role", "from"];

/// Keys by which other trainers select the turns to learn, each with the value that excludes one.
pub(super) const TRAIN_FLAGS: [(&str, bool); 7] = [
    ("loss", false),
    ("loss_mask", false),
    ("loss_scale", false),
    ("loss_weight", false),
    ("masked", true),
    ("step_loss_mask", false),
    ("trainable", false),
];

/// Gives known columns their usual spelling, such as `output` for `Output`.
///
/// # Errors
/// A message if two columns are other spellings of one name.
pub fn fold_column_names(row: &mut Map<String, Value>) -> Result<(), String> {
    fold_known(row, "text")
}

pub(super) fn fold_known(row: &mut Map<String, Value>, text_field: &str) -> Result<(), String> {
    if text_field == "text" && row.keys().all(|key| is_folded(key)) {
        return Ok(());
    }
    fold(row, &[&[text_field], &COLUMNS.map(|(name, _)| name)[..]].concat())
}

fn is_folded(name: &str) -> bool {
    name.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'_')
}

/// Renames each key that is another spelling of one of `names`, unless that name is a key too.
fn fold(object: &mut Map<String, Value>, names: &[&str]) -> Result<(), String> {
    let mut renamed: Vec<(&str, String)> = Vec::new();
    for key in object.keys().filter(|key| !names.contains(&key.as_str())) {
        let name = names.iter().find(|name| is_spelling_of(key, name));
        let Some(name) = name.filter(|name| !object.contains_key(**name)) else { continue };
        if let Some((_, other)) = renamed.iter().find(|(taken, _)| taken == name) {
            return Err(format!("both `{other}` and `{key}` could be `{name}`; rename one"));
        }
        renamed.push((name, key.clone()));
    }
    if !renamed.is_empty() {
        let rename = |(key, value): (String, Value)| {
            let name = renamed.iter().find(|(_, old)| *old == key);
            (name.map_or(key, |(name, _)| (*name).to_owned()), value)
        };
        *object = std::mem::take(object).into_iter().map(rename).collect();
    }
    Ok(())
}

/// Returns the name that a row in the file has for the expected column `name`.
pub(super) fn name_as_written(
    row: &Map<String, Value>,
    name: &str,
    settings: &DataSettings,
) -> Option<String> {
    written_name(row, settings.names.columns.get(name).map_or(name, String::as_str)).cloned()
}

/// Renames columns as `dataset_columns` says. That of the images has left the row already.
pub(super) fn rename_columns(
    row: &mut Map<String, Value>,
    settings: &DataSettings,
    rules: RowRules,
) -> Result<(), String> {
    let columns = &settings.names.columns;
    if rules.settings().folds_names && !columns.values().all(|name| row.contains_key(name)) {
        fold(row, &columns.values().map(String::as_str).collect::<Vec<_>>())?;
    }
    for (expected, name) in columns.iter().filter(|(key, _)| !KEYS.contains(&key.as_str())) {
        match row.shift_remove(name) {
            Some(value) => {
                row.insert(expected.clone(), value);
            }
            None if Trait::Optional.applies_to(expected) => {}
            None => {
                let found: Vec<&str> = row.keys().map(String::as_str).collect();
                return Err(format!(
                    "column `{name}`, which `dataset_columns` names, is missing; found `{}`",
                    found.join("`, `")
                ));
            }
        }
    }
    Ok(())
}

/// Renames the keys and roles of messages as the recipe says, and gives them their usual spelling.
/// A message can lack the keys of a mapping that `is_inherited`.
pub(super) fn rename_in_messages(
    row: &mut Map<String, Value>,
    settings: &DataSettings,
    rules: RowRules,
    is_inherited: bool,
) -> Result<(), String> {
    let columns = row.iter_mut().filter(|(column, _)| Trait::Messages.applies_to(column));
    for (column, messages) in columns {
        // A side of a pair can be one message. If it is readable, it keeps its keys.
        if messages.is_object()
            && matches!(column.as_str(), "chosen" | "rejected")
            && turn(messages).is_err()
            && let Some(message) = messages.as_object_mut()
        {
            rename(message, settings, true)?;
        }
        for (i, message) in messages.as_array_mut().into_iter().flatten().enumerate() {
            let Value::Object(message) = message else { continue };
            let mut renamed = rename(message, settings, is_inherited);
            if rules.settings().folds_names {
                renamed = renamed.and_then(|()| fold_message(message));
            }
            renamed.map_err(|why| format!("`{column}[{i}]` {why}"))?;
            if rules.settings().reads_foreign_layouts && message.len() > 2 {
                rename_train_flags(message);
            }
        }
    }
    Ok(())
}

/// Translates [`TRAIN_FLAGS`] to `train`. Weights other than 0 and 1 stay, and are reported as unread.
fn rename_train_flags(message: &mut Map<String, Value>) {
    for (key, excluding) in TRAIN_FLAGS {
        let Some(flag) = message.get(key).and_then(truth_of) else { continue };
        message.shift_remove(key);
        if flag == excluding {
            message.insert("train".into(), false.into());
        }
    }
}

fn fold_message(message: &mut Map<String, Value>) -> Result<(), String> {
    if !message.keys().all(|key| is_folded(key)) {
        fold(message, &["role", "content", "from", "value"])?;
    }
    let key = if message.contains_key("role") { "role" } else { "from" };
    if let Some(Value::String(role)) = message.get_mut(key)
        && !is_folded(role)
        && let Some(known) = Role::of(&role.trim().to_lowercase())
    {
        *role = known.name().into();
    }
    Ok(())
}

/// Adds the recipe's variables of the chat template to those of the row, as the releases did: a
/// null in the row removes one.
pub(super) fn add_template_arguments(
    row: &mut Map<String, Value>,
    settings: &DataSettings,
) -> Result<(), String> {
    if !settings.template_arguments.is_empty() {
        let mut arguments = settings.template_arguments.clone();
        if let Some(own) = row.get(ARGUMENTS).filter(|own| !own.is_null()) {
            arguments.extend(object(own)?);
        }
        row.insert(ARGUMENTS.into(), arguments.into());
    }
    Ok(())
}

fn rename(
    message: &mut Map<String, Value>,
    settings: &DataSettings,
    is_inherited: bool,
) -> Result<(), String> {
    for (expected, name) in &settings.names.message_keys {
        if let Some(value) = message.shift_remove(name) {
            message.insert(expected.clone(), value);
        } else if !is_inherited && ["role", "content"].contains(&expected.as_str()) {
            return Err(format!("has no `{name}`, which `message_property_mappings` names"));
        }
    }
    if settings.names.roles.is_empty() {
        return Ok(());
    }
    for key in ROLE_KEYS {
        let Some(Value::String(found)) = message.get(key) else { continue };
        let role = settings.names.roles.iter().find(|(_, names)| names.contains(found));
        if let Some((role, _)) = role {
            message.insert(key.into(), role.as_str().into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use fleetune_spec::recipe::Recipe;
    use serde_json::json;

    use super::*;

    fn read(recipe: &str, row: Value) -> Result<Value, String> {
        let recipe = format!("model_name_or_path: m\ndataset_name: d\n{recipe}");
        let Value::Object(mut row) = row else { panic!() };
        let settings = Recipe::read(&recipe).unwrap().data;
        rename_columns(&mut row, &settings, RowRules::Current)?;
        rename_in_messages(&mut row, &settings, RowRules::Current, false)?;
        add_template_arguments(&mut row, &settings)?;
        Ok(row.into())
    }

    #[test]
    fn names_of_the_data_become_the_expected_ones() {
        let recipe = "dataset_columns: {messages: dialogue}\n\
                      message_property_mappings: {role: speaker, content: text}\n\
                      message_roles: {user: customer, assistant: [agent, bot]}\n\
                      chat_template_kwargs: {enable_thinking: false, tone: plain}";
        let row = json!({
            "dialogue": [{"speaker": "customer", "text": "Hi"}, {"speaker": "bot", "text": "Hello"}],
            "chat_template_kwargs": {"tone": "warm"},
        });
        let meant = json!({
            "messages": [{"role": "user", "content": "Hi"}, {"role": "assistant", "content": "Hello"}],
            "chat_template_kwargs": {"enable_thinking": false, "tone": "warm"},
        });
        assert_eq!(read(recipe, row).unwrap(), meant);
    }

    #[test]
    fn a_single_message_of_a_pair_is_renamed() {
        let usual = json!({"role": "assistant", "content": "Hi"});
        let row = json!({"chosen": {"role": "assistant", "text": "Hi"}, "rejected": usual});
        let found = read("message_property_mappings: {content: text}", row).unwrap();
        assert_eq!(found, json!({"chosen": usual, "rejected": usual}));
    }

    #[test]
    fn a_missing_name_is_an_error() {
        let row = json!({"turns": [{"role": "user", "content": "Hi"}]});
        let error = read("dataset_columns: {messages: dialogue}", row.clone()).unwrap_err();
        assert!(error.contains("column `dialogue`") && error.contains("found `turns`"), "{error}");
        let keys = "dataset_columns: {messages: turns}\nmessage_property_mappings: {role: speaker}";
        let error = read(keys, row).unwrap_err();
        assert!(error.contains("`messages[0]` has no `speaker`"), "{error}");
    }
}
