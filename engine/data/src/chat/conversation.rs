//! Conversations: messages with roles, in the form that chat templates read.

use fleetune_images::image::Image;
use fleetune_spec::limits::REQUEST_IMAGES_MAX;
use serde_json::{Map, Value};

use super::content::{Content, ImagePart, ImageReader, count_images};
use super::{media, schema};
use crate::values::abbreviate;

/// Role of a message's author.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Instructions before the first turn.
    System,
    /// The human.
    User,
    /// The model. Only its turns can be selected for training.
    Assistant,
    /// Result of a tool call.
    Tool,
}

impl Role {
    /// Returns the name that chat templates use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::User => "user",
            Self::Assistant => "assistant",
            Self::Tool => "tool",
        }
    }

    /// Parses a role name: that of chat templates or one that is common in data sets. `developer` is
    /// OpenAI's newer name of `system`; the others are from ShareGPT's format.
    pub(crate) fn of(name: &str) -> Option<Self> {
        match name {
            "system" | "developer" => Some(Self::System),
            "user" | "human" => Some(Self::User),
            "assistant" | "gpt" | "chatgpt" | "bot" | "model" => Some(Self::Assistant),
            "tool" | "observation" | "function_response" | "ipython" => Some(Self::Tool),
            _ => None,
        }
    }
}

/// Keys that include or exclude a turn from training: OpenAI's `weight` (0 or 1) and the booleans
/// of other trainers.
pub(crate) const TRAIN_FLAG_KEYS: [&str; 3] = ["weight", "train", "training"];
/// Keys under which templates look for the assistant's reasoning. A row's reasoning is stored under
/// all of them.
pub(crate) const REASONING_KEYS: [&str; 2] = ["reasoning_content", "thinking"];
/// Marks around reasoning inside `content`.
pub(crate) const THINK: [&str; 2] = ["<think>", "</think>"];
/// Keys that every chat template reads, or that only link a call with its answer.
const KNOWN_KEYS: [&str; 4] = ["role", "content", "tool_calls", "tool_call_id"];

/// One message. Keys other than `role` and `content`, such as `tool_calls`, are also passed to the
/// template.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    pub role: Role,
    /// `true` if an assistant turn is trained on. A row can exclude single turns.
    pub(crate) learned: bool,
    /// Place in the row or request, from 1, once messages may have moved; 0 for an added one.
    pub(crate) number: Option<usize>,
    /// The whole message object as the template receives it, but that `content` is only the text.
    pub(crate) value: Map<String, Value>,
    /// Images among that text, in order.
    pub(crate) images: Vec<ImagePart>,
}

impl Message {
    /// Returns a message with plain text.
    #[must_use]
    pub fn new(role: Role, content: impl Into<String>) -> Self {
        let mut value = Map::new();
        value.insert("role".into(), role.name().into());
        value.insert("content".into(), content.into().into());
        Self { role, learned: true, number: None, value, images: Vec::new() }
    }

    /// Returns a system message that is not part of the row or request.
    pub(crate) fn added(text: impl Into<String>) -> Self {
        Self { number: Some(0), ..Self::new(Role::System, text) }
    }

    /// Parses one object of a `messages` list.
    pub(crate) fn read(value: &Value) -> Result<Self, String> {
        Self::read_with(value, Image::of_cell, arguments_of_row)
    }

    fn read_with(
        value: &Value,
        read_image: ImageReader,
        read_call: ArgumentsReader,
    ) -> Result<Self, String> {
        let mut object = value.as_object().cloned().ok_or_else(|| {
            format!("is {}, expected an object with `role` and `content`", abbreviate(value))
        })?;
        // Column stores add null keys to messages, but templates test whether a key is defined.
        object.retain(|key, value| !value.is_null() || key == "content");
        if object.get("tool_calls").and_then(Value::as_array).is_some_and(Vec::is_empty) {
            object.shift_remove("tool_calls");
        }
        let learned = take_train_flag(&mut object)?;
        let role = object.get("role").ok_or("has no `role`")?;
        let role = role.as_str().and_then(Role::of).ok_or_else(|| {
            format!(
                "has role {}, expected system, user, assistant or tool; \
                 `message_roles` translates other names",
                abbreviate(role)
            )
        })?;
        let mut images = Vec::new();
        match object.get("content") {
            None | Some(Value::Null) if object.contains_key("tool_calls") => {}
            None => return Err("has no `content`".into()),
            Some(content) => {
                let Content { thought, text, images: parts } =
                    Content::read(content, role == Role::Assistant, read_image)?;
                images = parts;
                object.insert("content".into(), text.into());
                if !thought.is_empty() {
                    object.insert(REASONING_KEYS[0].into(), thought.into());
                }
            }
        }
        if role != Role::User && !images.is_empty() {
            return Err(format!(
                "is by `{}` and has an image, but only the user's messages take images; move it to one",
                role.name()
            ));
        }
        if role != Role::Assistant && learned == Some(true) {
            return Err(format!(
                "is by `{}` and to be learned, but only the assistant's turns are",
                role.name()
            ));
        }
        read_arguments(&mut object, read_call)?;
        let thought = REASONING_KEYS.iter().find_map(|key| object.get(*key)).cloned();
        if let Some(thought) = thought {
            if !thought.is_string() {
                return Err(format!("has reasoning {}, expected text", abbreviate(&thought)));
            }
            for key in REASONING_KEYS {
                object.insert(key.into(), thought.clone());
            }
        }
        // The template receives one name for each role.
        object.insert("role".into(), role.name().into());
        Ok(Self { role, learned: learned.unwrap_or(true), number: None, value: object, images })
    }

    /// Iterates over the keys that a chat template may ignore.
    pub(crate) fn extra_keys(&self) -> impl Iterator<Item = (&str, &Value)> {
        let known = |key: &str| KNOWN_KEYS.contains(&key) || REASONING_KEYS.contains(&key);
        self.value.iter().map(|(key, value)| (key.as_str(), value)).filter(move |(k, _)| !known(k))
    }

    /// Returns the text of the message, or `None` if it only calls tools.
    pub(crate) fn content(&self) -> Option<&str> {
        self.value.get("content").and_then(Value::as_str)
    }

    /// Returns `false` if its content is only white space.
    pub(crate) fn says_something(&self) -> bool {
        !self.images.is_empty() || self.content().is_none_or(|text| !text.trim().is_empty())
    }

    /// Puts texts before and after its content.
    pub(crate) fn surround(&mut self, before: &str, after: &str) {
        let text = [before, self.content().unwrap_or_default(), after].concat();
        self.value.insert("content".into(), text.into());
        self.images.iter_mut().for_each(|part| part.at += before.len());
    }

    /// Appends the text and the images of another message, after a `gap`.
    pub(crate) fn append(&mut self, gap: &str, later: &Self) {
        let offset = self.content().unwrap_or_default().len() + gap.len();
        self.surround("", &format!("{gap}{}", later.content().unwrap_or_default()));
        let moved = |part: &ImagePart| ImagePart { at: offset + part.at, ..part.clone() };
        self.images.extend(later.images.iter().map(moved));
    }

    /// Parses one message of a request, which must bring its images as `data:` URLs.
    fn of_request(value: &Value) -> Result<Self, String> {
        const EXPECTED: &str = "give its bytes as a `data:` URL in `image_url`";
        let read_image: ImageReader = |source| match source.as_str() {
            Some(url) => Image::of_data_url(url),
            None => Err(EXPECTED.to_owned()),
        };
        let message = Self::read_with(value, read_image, |given| Ok(arguments_of_request(given)))?;
        if message.images.iter().any(|part| part.image.is_none()) {
            return Err(format!("has a part without its image; {EXPECTED}"));
        }
        Ok(message)
    }
}

/// Removes the [`TRAIN_FLAG_KEYS`], which templates must not see, and returns their value.
fn take_train_flag(object: &mut Map<String, Value>) -> Result<Option<bool>, String> {
    let mut learned = None;
    for key in TRAIN_FLAG_KEYS {
        learned = match object.shift_remove(key) {
            None => learned,
            Some(Value::Bool(on)) => Some(on),
            Some(Value::Number(n)) if n.as_f64() == Some(0.0) => Some(false),
            Some(Value::Number(n)) if n.as_f64() == Some(1.0) => Some(true),
            Some(other) => {
                return Err(format!(
                    "has `{key}` {}, expected 0, 1, true or false",
                    abbreviate(&other)
                ));
            }
        };
    }
    Ok(learned)
}

/// Parser of the arguments of a call. They are objects or, from OpenAI's API, JSON text. Templates
/// expect objects.
type ArgumentsReader = fn(&Value) -> serde_json::Result<Value>;

fn arguments_of_row(given: &Value) -> serde_json::Result<Value> {
    given.as_str().map_or_else(|| Ok(given.clone()), serde_json::from_str)
}

/// Takes any arguments, because an agent replays a broken call with the error that it caused. What is
/// no object becomes the only argument of one, so that the model reads it through any template.
fn arguments_of_request(given: &Value) -> Value {
    match arguments_of_row(given) {
        Ok(Value::Null) => Map::new().into(),
        Ok(object @ Value::Object(_)) => object,
        // Some clients encode an object twice. Templates such as Qwen3's print its text as it is.
        Ok(Value::String(text)) if serde_json::from_str::<Map<_, _>>(&text).is_ok() => text.into(),
        _ => Value::from_iter([("invalid_arguments", given.clone())]),
    }
}

/// Checks the tool calls of a message, and parses their arguments.
fn read_arguments(object: &mut Map<String, Value>, read: ArgumentsReader) -> Result<(), String> {
    let calls = match object.get_mut("tool_calls") {
        None => return Ok(()),
        Some(Value::Array(calls)) => calls,
        Some(other) => {
            return Err(format!("has `tool_calls` {}, expected a list", abbreviate(other)));
        }
    };
    for (i, call) in calls.iter_mut().enumerate() {
        let function = match call.get_mut("function") {
            Some(function) => function,
            None => call,
        };
        if !function["name"].is_string() {
            return Err(format!("has a `tool_calls[{i}]` without a function name"));
        }
        if let Some(arguments) = function.get_mut("arguments") {
            *arguments = read(arguments).map_err(|e| {
                format!("has `tool_calls[{i}]` with arguments that are not valid JSON: {e}")
            })?;
        }
    }
    Ok(())
}

/// Input of a chat template. The template decides which order of roles it accepts.
#[derive(Clone, Debug, PartialEq)]
pub struct Conversation {
    pub(crate) messages: Vec<Message>,
    /// Tool descriptions, if the row has any.
    pub(crate) tools: Option<Value>,
    /// Further variables of the chat template, such as `enable_thinking`.
    pub(crate) arguments: Map<String, Value>,
    /// Whether it is a row of a run with tools, in which the model makes the last calls itself.
    pub(crate) has_tool_loop: bool,
}

impl Conversation {
    /// Makes a conversation without tools.
    ///
    /// # Errors
    /// If `messages` is empty.
    pub fn new(messages: Vec<Message>) -> Result<Self, String> {
        if messages.is_empty() {
            return Err("the conversation is empty".into());
        }
        Ok(Self { messages, tools: None, arguments: Map::new(), has_tool_loop: false })
    }

    /// Parses the `messages` and `tools` of OpenAI's chat API. `arguments` are further variables of
    /// the chat template; they cannot replace those that rendering sets. Images are `data:` URLs in
    /// the user's messages; no other URL is fetched and no file is opened. Arguments of a call that
    /// are no JSON object become its argument `invalid_arguments`.
    ///
    /// # Errors
    /// If there is no message, one is invalid, or there are too many images. The text names a
    /// message by its index.
    pub fn read(
        messages: &[Value],
        tools: &[Value],
        arguments: Map<String, Value>,
    ) -> Result<Self, String> {
        media::check_messages("messages", messages)?;
        let images: usize = messages.iter().map(|message| count_images(&message["content"])).sum();
        if images > REQUEST_IMAGES_MAX {
            return Err(format!(
                "`messages` has {images} images, expected at most {REQUEST_IMAGES_MAX}; send fewer"
            ));
        }
        let read =
            |(i, item)| Message::of_request(item).map_err(|why| format!("`messages[{i}]` {why}"));
        let messages = messages.iter().enumerate().map(read).collect::<Result<_, _>>()?;
        Ok(Self::new(messages)?.with(tools, arguments))
    }

    /// Returns it with these `tools`, if there are any, and with these variables over its own.
    #[must_use]
    pub fn with(mut self, tools: &[Value], arguments: Map<String, Value>) -> Self {
        self.arguments.extend(arguments);
        if !tools.is_empty() {
            self.set_tools(tools.iter().map(schema::without_null_padding).collect());
        }
        self
    }

    #[must_use]
    pub fn has_tools(&self) -> bool {
        self.tools.is_some()
    }

    /// Sets the tools, and removes null arguments that they do not have from the calls.
    pub(crate) fn set_tools(&mut self, tools: Value) {
        for message in &mut self.messages {
            schema::drop_foreign_nulls(&mut message.value, &tools);
        }
        self.tools = Some(tools);
    }

    /// Records the places of the messages, before they are joined or split.
    pub(crate) fn keep_numbers(&mut self) {
        let own = self.messages.iter_mut().filter(|message| message.number.is_none());
        own.zip(1..).for_each(|(message, number)| message.number = Some(number));
    }

    /// Returns the number by which errors name the message at an index.
    pub(crate) fn number(&self, index: usize) -> usize {
        self.messages[index].number.unwrap_or(index + 1)
    }

    /// Returns the indices of the assistant's messages.
    pub(crate) fn assistant_turns(&self) -> impl Iterator<Item = usize> {
        let roles = self.messages.iter().map(|message| message.role).enumerate();
        roles.filter(|(_, role)| *role == Role::Assistant).map(|(i, _)| i)
    }

    /// Returns the text of the last message.
    pub fn last_text(&self) -> &str {
        self.messages.last().and_then(Message::content).unwrap_or_default()
    }

    /// Returns a conversation with a single user message.
    #[must_use]
    pub fn question(text: &str) -> Self {
        let messages = vec![Message::new(Role::User, text)];
        Self { messages, tools: None, arguments: Map::new(), has_tool_loop: false }
    }
}
