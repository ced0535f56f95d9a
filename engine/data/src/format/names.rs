//! Translation of a row's names to the expected ones, before its columns are read.

use fleetune_shared::recipe::DataSettings;
use serde_json::{Map, Value};

use super::chats::{ARGUMENTS, object};

/// Columns that contain messages.
const MESSAGES: [&str; 7] =
    ["messages", "conversations", "prompt", "completion", "chosen", "rejected", "history"];
/// Columns that always contain a list, and can be given as its JSON text.
const LISTS: [&str; 3] = ["messages", "conversations", "history"];
/// Columns that a row can lack.
const OPTIONAL: [&str; 5] = ["input", "system", "history", "tools", "labels"];
/// Keys of a message that contain the role.
const ROLE_KEYS: [&str; 2] = ["role", "from"];

/// Renames columns, keys of messages and roles as the recipe says, and parses lists in JSON text.
pub(crate) fn normalize_names(
    mut row: Map<String, Value>,
    settings: &DataSettings,
) -> Result<Map<String, Value>, String> {
    let names = &settings.names;
    for (expected, name) in &names.columns {
        match row.shift_remove(name) {
            Some(value) => {
                row.insert(expected.clone(), value);
            }
            None if OPTIONAL.contains(&expected.as_str()) => {}
            None => {
                let found: Vec<&str> = row.keys().map(String::as_str).collect();
                return Err(format!(
                    "column `{name}`, which `dataset_columns` names, is missing; found `{}`",
                    found.join("`, `")
                ));
            }
        }
    }
    for name in LISTS.into_iter().filter(|name| *name != settings.text_field) {
        // Other text stays, and is an error where a list is read.
        if let Some(Value::String(text)) = row.get(name)
            && let Ok(list @ Value::Array(_)) = serde_json::from_str(text)
        {
            row.insert(name.into(), list);
        }
    }
    if !names.message_keys.is_empty() || !names.roles.is_empty() {
        for column in MESSAGES {
            let messages = row.get_mut(column).and_then(Value::as_array_mut);
            for (i, message) in messages.into_iter().flatten().enumerate() {
                let Value::Object(message) = message else { continue };
                rename(message, settings).map_err(|why| format!("`{column}[{i}]` {why}"))?;
            }
        }
    }
    if !settings.template_arguments.is_empty() {
        let mut arguments = settings.template_arguments.clone();
        if let Some(own) = row.get(ARGUMENTS).filter(|own| !own.is_null()) {
            arguments.extend(object(own)?);
        }
        row.insert(ARGUMENTS.into(), arguments.into());
    }
    Ok(row)
}

fn rename(message: &mut Map<String, Value>, settings: &DataSettings) -> Result<(), String> {
    for (expected, name) in &settings.names.message_keys {
        if let Some(value) = message.shift_remove(name) {
            message.insert(expected.clone(), value);
        } else if ["role", "content"].contains(&expected.as_str()) {
            return Err(format!("has no `{name}`, which `message_property_mappings` names"));
        }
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
    use fleetune_shared::recipe::Recipe;
    use serde_json::json;

    use super::*;

    fn read(recipe: &str, row: Value) -> Result<Value, String> {
        let recipe = format!("model_name_or_path: m\ndataset_name: d\n{recipe}");
        let Value::Object(row) = row else { panic!() };
        normalize_names(row, &Recipe::read(&recipe).unwrap().data).map(Value::Object)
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
    fn a_conversation_can_be_json_text() {
        let messages = json!([{"role": "user", "content": "Hi"}]);
        let row = read("", json!({"messages": messages.to_string(), "text": "[1]"})).unwrap();
        assert_eq!(row, json!({"messages": messages, "text": "[1]"}));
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
