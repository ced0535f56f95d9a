//! Messages with calls and results in other roles, keys and blocks than those of chat templates.

use serde_json::{Value, json};

use super::texts::{self, Notation, Split};
use super::{Object, call, is_empty, take};
use crate::chat::conversation::{Role, TRAIN_FLAG_KEYS};
use crate::values::truth_of;

const CALLS: &str = "tool_calls";
/// Roles of LLaMA-Factory and ms-swift whose text is the JSON of calls.
const CALLING_ROLES: [&str; 2] = ["function_call", "tool_call"];
/// Roles of results in OpenAI's earlier format and in ms-swift.
const RESULT_ROLES: [&str; 2] = ["function", "tool_response"];
/// Keys of LangChain's messages that no prompt has.
const LANGCHAIN_RECORDS: [&str; 5] =
    ["response_metadata", "usage_metadata", "id", "example", "artifact"];

/// Returns the role as a message spells it.
pub(super) fn role_name(message: &Object) -> Option<&str> {
    ["role", "from"].iter().find_map(|key| message.get(*key)?.as_str())
}

/// Returns the key of a message's text.
pub(super) fn text_key(message: &Object) -> &'static str {
    if message.get("role").is_none_or(Value::is_null) { "value" } else { "content" }
}

/// Reader of the messages of one column.
pub(super) struct Reader<'a> {
    /// Tools whose calls are looked for in texts. A row without any may only speak of calls.
    pub(super) tools: Option<&'a Value>,
    pub(super) notation: Notation,
    /// Whether results are looked for in texts, and each call gets its envelope.
    pub(super) reads_texts: bool,
    /// Whether an answer can be an example of a malformed call, which then stays text.
    pub(super) may_be_broken: bool,
}

impl Reader<'_> {
    /// Reads the list or the single message in the column `name`.
    pub(super) fn read_cell(&self, name: &str, cell: &mut Value) -> Result<(), String> {
        let mut read = Vec::new();
        match cell.take() {
            Value::Array(items) => {
                for (i, item) in items.into_iter().enumerate() {
                    self.read(item, &mut read).map_err(|why| format!("`{name}[{i}]` {why}"))?;
                }
                *cell = read.into();
            }
            // Other objects are answers in JSON.
            Value::Object(one)
                if role_name(&one).is_some() && ["chosen", "rejected"].contains(&name) =>
            {
                self.read(one.into(), &mut read).map_err(|why| format!("`{name}` {why}"))?;
                *cell = if read.len() == 1 { read.remove(0) } else { read.into() };
            }
            other => *cell = other,
        }
        Ok(())
    }

    /// Adds what an item stands for to the messages that are `read`. What is no message stays as it is.
    fn read(&self, item: Value, read: &mut Vec<Value>) -> Result<(), String> {
        let Value::Object(message) = item else {
            read.push(item);
            return Ok(());
        };
        let mut message = of_langchain(message)?;
        let name = role_name(&message).unwrap_or_default().trim().to_lowercase();
        let role = Role::of(&name).or_else(|| RESULT_ROLES.contains(&&*name).then_some(Role::Tool));
        match role {
            _ if CALLING_ROLES.contains(&&*name) => self.read_calling_turn(message, read)?,
            Some(Role::Assistant) => {
                let was_text = self.read_answer(&mut message)?;
                if !(was_text && join_calls(&mut message, read)) {
                    read.push(message.into());
                }
            }
            Some(Role::Tool) => self.read_result(message, read),
            Some(Role::User) => self.read_question(message, read),
            Some(Role::System) | None => read.push(message.into()),
        }
        Ok(())
    }

    /// Returns whether the answer has calls that were a part of its text.
    fn read_answer(&self, message: &mut Object) -> Result<bool, String> {
        let mut calls = Vec::new();
        match message.get_mut(CALLS).map(Value::take).filter(|it| !is_empty(it)) {
            Some(Value::Array(listed)) => {
                for (i, one) in listed.into_iter().enumerate() {
                    // Stored hashes of prompts have such a call as it is.
                    if !self.reads_texts && one["name"].is_string() && !one["arguments"].is_null() {
                        calls.push(one);
                        continue;
                    }
                    calls.push(
                        call::standard(one).map_err(|why| format!("has a `{CALLS}[{i}]` {why}"))?,
                    );
                }
            }
            Some(other) => {
                calls = call::all_of(other).map_err(|why| format!("has `{CALLS}` {why}"))?;
            }
            None => {}
        }
        if let Some(one) = take(message, "function_call").filter(|it| !is_empty(it)) {
            calls.push(call::standard(one).map_err(|why| format!("has a `function_call` {why}"))?);
        }
        for block in take_blocks(message, &["tool_use", "tool_call"]) {
            // LLaMA-Factory's blocks have their JSON as `value`.
            let block = block.get("value").filter(|it| it.is_string()).cloned().unwrap_or(block);
            let one =
                call::standard(block).map_err(|why| format!("has a call in `content` {why}"))?;
            // LangChain keeps Anthropic's blocks beside its own list.
            if one["id"].is_null() || calls.iter().all(|it| it["id"] != one["id"]) {
                calls.push(one);
            }
        }
        let written = if calls.is_empty() { self.calls_in_text(message)? } else { None };
        let was_text = written.is_some();
        if let Some((text, written)) = written {
            message.insert(text_key(message).into(), text.into());
            calls = written;
        }
        if calls.is_empty() {
            message.shift_remove(CALLS);
        } else {
            set_role(message, Role::Assistant);
            message.insert(CALLS.into(), calls.into());
        }
        Ok(was_text)
    }

    fn calls_in_text(&self, message: &Object) -> Result<Option<Split>, String> {
        let tools = self.tools.or((self.notation == Notation::Unlisted).then_some(&Value::Null));
        let Some((text, tools)) = text_of(message).zip(tools) else { return Ok(None) };
        match texts::calls_of_answer(text, self.notation, tools) {
            // A conversation may go on after a mistake that it does not teach.
            Err(_) if self.may_be_broken || !is_learned(message) => Ok(None),
            found => {
                found.map_err(|why| format!("has a call {why}; correct it, or leave the row out"))
            }
        }
    }

    /// Reads a message whose role says that it has calls.
    fn read_calling_turn(&self, mut message: Object, read: &mut Vec<Value>) -> Result<(), String> {
        let found = match message.get(text_key(&message)).cloned().unwrap_or_default() {
            Value::String(text) => texts::calls_of_turn(&text, self.tools.unwrap_or(&Value::Null)),
            other => call::all_of(other).map(|calls| (String::new(), calls)),
        };
        let (text, calls) = found.map_err(|why| format!("is a function call {why}"))?;
        if calls.is_empty() {
            return Err("is a function call without a `name`".into());
        }
        set_role(&mut message, Role::Assistant);
        message.insert(CALLS.into(), calls.into());
        message.insert("content".into(), text.into());
        if !join_calls(&mut message, read) {
            read.push(message.into());
        }
        Ok(())
    }

    fn read_result(&self, mut message: Object, read: &mut Vec<Value>) {
        set_role(&mut message, Role::Tool);
        if let Some(content) = message.get_mut("content").filter(|it| !has_parts(it)) {
            *content = texts::text_of_result(content.take());
        }
        let text = text_of(&message).filter(|_| self.reads_texts);
        let Some(results) = text.and_then(|it| texts::results(it, self.notation)) else {
            return read.push(message.into());
        };
        message.insert("content".into(), Value::Null);
        for (name, content) in results {
            let mut one = message.clone();
            one.insert("content".into(), content);
            one.extend(name.map(|name| ("name".to_owned(), name)));
            read.push(one.into());
        }
    }

    /// Takes the results out of a user's message, where Anthropic's API and rendered chats have them.
    fn read_question(&self, mut message: Object, read: &mut Vec<Value>) {
        let text = text_of(&message).filter(|_| self.tools.is_some());
        if text.is_some_and(|it| texts::results(it, Notation::Tags).is_some()) {
            return self.read_result(message, read);
        }
        let blocks = take_blocks(&mut message, &["tool_result"]);
        let says_more = blocks.is_empty() || message.get("content").is_some_and(|it| !is_empty(it));
        for mut block in blocks {
            let content = Some(block["content"].take()).filter(|it| !it.is_null());
            let mut result =
                json!({"role": "tool", "content": content.unwrap_or_else(|| "".into())});
            result["tool_call_id"] = block["tool_use_id"].take();
            if block["is_error"] == true {
                result["is_error"] = true.into();
            }
            read.push(result);
        }
        read.extend(says_more.then(|| message.into()));
    }
}

/// Moves the calls of a `message` without a text to an answer that it follows directly. Returns whether any calls were moved.
fn join_calls(message: &mut Object, read: &mut [Value]) -> bool {
    let Some(Value::Object(last)) = read.last_mut() else { return false };
    let is_joined = role_name(last).and_then(Role::of) == Some(Role::Assistant)
        && text_of(message) == Some("")
        && is_learned(last) == is_learned(message);
    if is_joined && let Some(Value::Array(calls)) = take(message, CALLS) {
        set_role(last, Role::Assistant);
        if let Value::Array(earlier) = last.entry(CALLS).or_insert_with(|| json!([])) {
            earlier.extend(calls);
        }
        return true;
    }
    false
}

fn text_of(message: &Object) -> Option<&str> {
    message.get(text_key(message))?.as_str()
}

fn is_learned(message: &Object) -> bool {
    TRAIN_FLAG_KEYS.iter().all(|key| message.get(*key).and_then(truth_of) != Some(false))
}

/// Returns whether the content of a result is for the reader of messages, and not itself the result.
fn has_parts(content: &Value) -> bool {
    let is_part =
        |part: &Value| part.is_string() || part["type"].is_string() || part["text"].is_string();
    content.is_null()
        || content.as_array().is_some_and(|all| !all.is_empty() && all.iter().all(is_part))
}

/// Gives a message `role` and `content` in place of ShareGPT's `from` and `value`.
fn set_role(message: &mut Object, role: Role) {
    if text_key(message) == "value" {
        message.shift_remove("from");
        let text = message.shift_remove("value");
        message.extend(text.map(|text| ("content".to_owned(), text)));
    }
    message.insert("role".into(), role.name().into());
}

/// Removes the parts of `content` that have one of these `types`, and returns them.
fn take_blocks(message: &mut Object, types: &[&str]) -> Vec<Value> {
    let Some(Value::Array(parts)) = message.get_mut("content") else { return Vec::new() };
    let is_block = |part: &mut Value| part["type"].as_str().is_some_and(|it| types.contains(&it));
    let blocks = Vec::from_iter(parts.extract_if(.., is_block));
    if parts.is_empty() && !blocks.is_empty() {
        message.insert("content".into(), "".into());
    }
    blocks
}

/// Gives a message of LangChain a `role`. `messages_to_dict` nests its keys in `data`, and `dumpd` in `kwargs`.
fn of_langchain(message: Object) -> Result<Object, String> {
    if role_name(&message).is_some() {
        return Ok(message);
    }
    let inner = ["data", "kwargs"].iter().find_map(|key| message.get(*key)?.as_object());
    let role_of = |kind: &str| match kind {
        "ai" => Some(Role::Assistant),
        "function" => Some(Role::Tool),
        other => Role::of(other),
    };
    let role =
        inner.into_iter().chain([&message]).find_map(|it| role_of(it.get("type")?.as_str()?));
    let Some(role) = role else { return Ok(message) };
    let mut message = inner.cloned().unwrap_or(message);
    message.retain(|key, _| key != "type" && !LANGCHAIN_RECORDS.contains(&key.as_str()));
    if take(&mut message, "invalid_tool_calls").is_some_and(|it| !is_empty(&it)) {
        return Err("has `invalid_tool_calls`; correct them, or leave the row out".into());
    }
    if take(&mut message, "status").is_some_and(|it| it == "error") {
        message.insert("is_error".into(), true.into());
    }
    if let Some(Value::Object(mut more)) = take(&mut message, "additional_kwargs") {
        // These are the provider's copies of the calls.
        if message.get(CALLS).is_some_and(|it| !is_empty(it)) {
            more.retain(|key, _| key != CALLS && key != "function_call");
        }
        message.extend(more);
    }
    message.insert("role".into(), role.name().into());
    Ok(message)
}
