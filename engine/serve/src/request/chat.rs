//! Fields of the chat route: messages and tools.

use std::collections::HashSet;

use fleetune_data::PromptEnd;
use fleetune_spec::limits::REQUEST_IMAGES_MAX;
use serde_json::{Map, Value};

use super::fields::{Fields, found, missing};
use super::tools::{Tools, mend_call};
use crate::error::ApiError;

const THINKING: &str = "enable_thinking";
const ROLES: [&str; 5] = ["system", "developer", "user", "assistant", "tool"];
/// `type` of a part with an image: in chats, in responses and in transformers.
const IMAGE_PARTS: [&str; 3] = ["image_url", "input_image", "image"];

/// Input of the chat route. Messages stay JSON until their length is checked.
#[derive(Debug)]
pub(crate) struct Chat {
    pub(crate) messages: Vec<Value>,
    /// Row that is asked in place of `messages`.
    pub(crate) columns: Option<Map<String, Value>>,
    pub(crate) tools: Tools,
    /// Further variables of the chat template.
    pub(crate) arguments: Map<String, Value>,
    /// Variable of the chat template that must reach the prompt.
    pub(crate) documents: Option<Value>,
    pub(crate) end: PromptEnd,
}

impl Chat {
    pub(super) fn read(fields: &mut Fields) -> Result<Self, ApiError> {
        let messages = fields.take::<Vec<Value>>("messages", "a list of messages")?;
        let columns = fields.take("columns", "an object with the cells of a row")?;
        let mut messages = match (messages, &columns) {
            (None, None) => return Err(missing("messages")),
            (Some(messages), Some(_)) if !messages.is_empty() => {
                let why = "the request has `columns` and `messages`; leave `messages` out or empty";
                return Err(ApiError::invalid("columns", why));
            }
            (messages, _) => messages.unwrap_or_default(),
        };
        for (i, message) in messages.iter_mut().enumerate() {
            mend_message(message)
                .map_err(|why| ApiError::invalid("messages", format!("`messages[{i}]` {why}")))?;
        }
        let mut chat = Self {
            messages,
            columns,
            tools: Tools::read(fields)?,
            arguments: fields.take("chat_template_kwargs", "an object")?.unwrap_or_default(),
            documents: fields.in_use("documents"),
            end: prompt_end(fields)?,
        };
        // As in Alibaba's API for Qwen. Any other value is ignored, like an unknown field.
        if fields.get(THINKING).is_boolean()
            && let Some(is_on) = fields.value(THINKING)
        {
            chat.arguments.entry(THINKING).or_insert(is_on);
        }
        if let Some(effort) = fields.take::<String>("reasoning_effort", "a text such as `low`")? {
            if effort == "none" {
                chat.arguments.entry(THINKING).or_insert(false.into());
            }
            chat.arguments.entry("reasoning_effort").or_insert(effort.into());
        }
        let count = chat.image_urls().len();
        if count > REQUEST_IMAGES_MAX {
            let field = if chat.columns.is_some() { "columns" } else { "messages" };
            let why = format!("{count} images, expected at most {REQUEST_IMAGES_MAX}; send fewer");
            return Err(ApiError::invalid(field, why));
        }
        Ok(chat)
    }

    /// Returns the URLs of its images, which count for no limit on text.
    pub(crate) fn image_urls(&self) -> Vec<&str> {
        let of_parts = self.messages.iter().flat_map(image_parts).filter_map(|part| {
            let mut sources = ["image_url", "image", "url"].into_iter().map(|key| &part[key]);
            sources.find_map(|source| source.get("url").unwrap_or(source).as_str())
        });
        let cells = self.columns.iter().flat_map(|row| [row.get("image"), row.get("images")]);
        let of_cells = cells.flatten().flat_map(items_of).filter_map(Value::as_str);
        of_parts.chain(of_cells).collect()
    }
}

/// Returns the ids of the tool results that answer no call of the turn before them.
pub(super) fn unknown_call_ids(messages: &[Value]) -> Vec<&str> {
    let (mut calls, mut unknown) = (HashSet::<&str>::new(), Vec::new());
    for run in messages.chunk_by(|a, b| a["role"] == b["role"]) {
        if run[0]["role"] == "tool" {
            let ids = run.iter().filter_map(|result| result["tool_call_id"].as_str());
            unknown.extend(ids.filter(|id| !calls.contains(*id)));
        } else {
            let all = run.iter().flat_map(|message| items_of(&message["tool_calls"]));
            calls = all.filter_map(|call| call["id"].as_str()).collect();
        }
    }
    unknown
}

/// Returns the items of a list, or any other value alone.
fn items_of(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn image_parts(message: &Value) -> impl Iterator<Item = &Value> {
    let parts = message["content"].as_array().into_iter().flatten();
    parts.filter(|part| IMAGE_PARTS.iter().any(|kind| part["type"] == *kind))
}

/// Refuses the options of OpenAI's images that would change the answer.
fn check_image_part(part: &Value) -> Result<(), &'static str> {
    if !part["file_id"].is_null() {
        return Err(
            "has an image as `file_id`, but no file is stored and no URL is fetched; give \
                    its bytes as a `data:` URL in `image_url`",
        );
    }
    if part["detail"] == "low" || part["image_url"]["detail"] == "low" {
        return Err("has an image with `detail: low`, which is not supported; leave it out, and \
                    send a smaller image");
    }
    Ok(())
}

/// Checks a message's role, and rewrites the forms that only the API has. An assistant's refusal
/// becomes its text, and an answer that ended in its reasoning has an empty one.
pub(super) fn mend_message(message: &mut Value) -> Result<(), String> {
    let role = &message["role"];
    if !role.as_str().is_some_and(|role| ROLES.contains(&role)) {
        return Err(format!("has the role {}, expected one of {}", found(role), ROLES.join(", ")));
    }
    if !message["function_call"].is_null() {
        return Err("has `function_call`, which is not supported; use `tool_calls`".into());
    }
    image_parts(message).try_for_each(check_image_part)?;
    if role != "assistant" {
        return Ok(());
    }
    if message["content"].is_null() || message["content"] == "" {
        message["content"] = message["refusal"].as_str().unwrap_or_default().into();
    }
    let parts = message["content"].as_array_mut().into_iter().flatten();
    parts.filter(|part| part["type"] == "refusal").for_each(|part| *part = part["refusal"].take());
    let calls = message.get_mut("tool_calls").and_then(Value::as_array_mut);
    calls.into_iter().flatten().for_each(mend_call);
    Ok(())
}

fn prompt_end(fields: &mut Fields) -> Result<PromptEnd, ApiError> {
    match (fields.flag("continue_final_message")?, fields.flag("add_generation_prompt")?) {
        (Some(true), Some(true)) => Err(ApiError::invalid(
            "continue_final_message",
            "`continue_final_message` and `add_generation_prompt` are both true; set one of them",
        )),
        (Some(true), _) => Ok(PromptEnd::InLastMessage),
        (_, Some(false)) => Ok(PromptEnd::LastTurn),
        _ => Ok(PromptEnd::NewTurn),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_result_is_known_only_right_after_the_turn_of_its_call() {
        let call = |id: &str| json!({"role": "assistant", "tool_calls": [{"id": id}]});
        let result = |id: &str| json!({"role": "tool", "tool_call_id": id});
        let first = [result("early"), call("a"), call("b"), result("b"), result("x"), result("a")];
        let second = [call("c"), json!({"role": "tool"}), result("a")];
        let messages = [&first[..], &second[..]].concat();
        assert_eq!(unknown_call_ids(&messages), ["early", "x", "a"]);
    }
}
