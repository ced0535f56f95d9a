//! Fields of the chat route: messages and tools.

use fleetune_data::{Function, PromptEnd};
use serde_json::{Map, Value};

use super::fields::{Fields, found, missing, wrong};
use crate::error::{ApiError, quoted};

const ROLES: [&str; 5] = ["system", "developer", "user", "assistant", "tool"];
const TOOLS_MAX: usize = 128;

/// Input of the chat route. Messages stay JSON until their length is checked.
#[derive(Debug)]
pub(crate) struct Chat {
    pub(crate) messages: Vec<Value>,
    /// Row that is asked in place of `messages`.
    pub(crate) columns: Option<Map<String, Value>>,
    /// Descriptions of all tools, as the chat template reads them.
    pub(crate) tools: Vec<Value>,
    /// Functions that the answer may call.
    pub(crate) functions: Vec<Function>,
    pub(crate) must_call: bool,
    pub(crate) several_calls: bool,
    /// Further variables of the chat template.
    pub(crate) arguments: Map<String, Value>,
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
        messages.iter_mut().enumerate().try_for_each(|(i, message)| check_message(i, message))?;
        let tools = fields.take::<Vec<Value>>("tools", "a list of tools")?.unwrap_or_default();
        if tools.len() > TOOLS_MAX {
            let why = format!("`tools` has {} tools, expected at most {TOOLS_MAX}", tools.len());
            return Err(ApiError::invalid("tools", why));
        }
        let functions = tools.iter().enumerate().map(|(i, tool)| function(i, tool));
        let mut chat = Self {
            messages,
            columns,
            functions: functions.collect::<Result<_, _>>()?,
            tools,
            must_call: false,
            several_calls: fields.flag("parallel_tool_calls")?.unwrap_or(true),
            arguments: fields.take("chat_template_kwargs", "an object")?.unwrap_or_default(),
            end: prompt_end(fields)?,
        };
        if let Some(effort) = fields.take::<String>("reasoning_effort", "a text such as `low`")? {
            if effort == "none" {
                chat.arguments.entry("enable_thinking").or_insert(false.into());
            }
            chat.arguments.entry("reasoning_effort").or_insert(effort.into());
        }
        if let Some(choice) = fields.value("tool_choice") {
            chat.choose_tools(&choice)?;
        }
        Ok(chat)
    }

    fn choose_tools(&mut self, choice: &Value) -> Result<(), ApiError> {
        const NAME: &str = "tool_choice";
        match (choice.as_str(), choice["function"]["name"].as_str()) {
            (Some("auto"), _) => {}
            (Some("none"), _) => self.functions.clear(),
            (Some("required"), _) if self.functions.is_empty() => {
                return Err(ApiError::invalid(
                    NAME,
                    "`tool_choice` is `required`, but `tools` is empty",
                ));
            }
            (Some("required"), _) => self.must_call = true,
            (_, Some(name)) => {
                self.functions.retain(|function| function.name == name);
                if self.functions.is_empty() {
                    let why = format!("`{NAME}` names {}, which is not in `tools`", quoted(name));
                    return Err(ApiError::invalid(NAME, why));
                }
                (self.must_call, self.several_calls) = (true, false);
            }
            _ => return Err(wrong(NAME, choice, "none, auto, required or a function")),
        }
        Ok(())
    }
}

fn function(index: usize, tool: &Value) -> Result<Function, ApiError> {
    Function::of(&tool["function"]).ok_or_else(|| {
        let why = format!(
            "`tools[{index}]` is {}, expected a `function` with a `name` and a JSON Schema as \
             `parameters`",
            found(tool)
        );
        ApiError::invalid("tools", why)
    })
}

/// Checks a message's role. Gives an assistant's message without content an empty one, because
/// clients return an answer that ended in its reasoning so.
fn check_message(index: usize, message: &mut Value) -> Result<(), ApiError> {
    if !message["role"].as_str().is_some_and(|role| ROLES.contains(&role)) {
        let why = format!(
            "`messages[{index}]` has the role {}, expected one of {}",
            found(&message["role"]),
            ROLES.join(", ")
        );
        return Err(ApiError::invalid("messages", why));
    }
    if message["role"] == "assistant" && message["content"].is_null() {
        message["content"] = "".into();
    }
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
