//! Tool calls in the text of an answer, in two formats:
//!
//! - Hermes, Qwen and SmolLM2: `<tool_call>{"name": …, "arguments": {…}}</tool_call>` anywhere, also
//!   with a list of calls inside.
//! - Llama 3: the whole answer is `{"name": …, "parameters": {…}}`, or several with `;` between.
//!
//! Anything that is not a valid call of a known function stays text.

use std::sync::Arc;

use serde_json::{Deserializer, Value};

pub(super) const OPEN: &str = "<tool_call>";
pub(super) const CLOSE: &str = "</tool_call>";

/// Returns whether a token is a tag around calls. Some vocabularies mark these as special.
pub(crate) fn is_call_tag(bytes: &[u8]) -> bool {
    bytes == OPEN.as_bytes() || bytes == CLOSE.as_bytes()
}

/// Call of a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToolCall {
    pub name: String,
    /// A JSON object as text.
    pub arguments: String,
}

/// Text and complete calls of a part of an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parsed {
    pub content: String,
    pub calls: Vec<ToolCall>,
}

/// Separates calls from text in an answer that arrives in parts. The result does not depend on how
/// the answer is divided. White space before a call and after the last one is dropped.
#[derive(Debug)]
pub struct ToolCallParser {
    functions: Arc<[String]>,
    /// Text that may belong to a call.
    held: String,
    /// Whether anything but white space was returned.
    has_begun: bool,
    /// Whether a call was returned last.
    follows_call: bool,
}

impl ToolCallParser {
    /// Creates a parser for calls of the functions with these names.
    #[must_use]
    pub fn new(functions: Arc<[String]>) -> Self {
        Self { functions, held: String::new(), has_begun: false, follows_call: false }
    }

    /// Adds a part, and returns what is now certain.
    pub fn push(&mut self, part: &str) -> Parsed {
        self.held.push_str(part);
        if self.may_be_bare() { Parsed::default() } else { self.take_tagged(false) }
    }

    /// Returns the rest, after the last part.
    pub fn finish(&mut self) -> Parsed {
        if let Some(calls) = self.may_be_bare().then(|| self.bare_calls()).flatten() {
            self.held.clear();
            return Parsed { content: String::new(), calls };
        }
        let mut parsed = self.take_tagged(true);
        let rest = std::mem::take(&mut self.held);
        if !(self.follows_call && rest.trim().is_empty()) {
            parsed.content += &rest;
        }
        parsed
    }

    fn may_be_bare(&self) -> bool {
        !self.has_begun && self.held.trim_start().starts_with('{')
    }

    fn bare_calls(&self) -> Option<Vec<ToolCall>> {
        let (mut rest, mut calls) = (self.held.as_str(), Vec::new());
        while !rest.is_empty() {
            let (value, after) = first_value(rest).ok()?;
            calls.push(self.call(&value)?);
            rest = after.trim_start_matches(|letter: char| letter == ';' || letter.is_whitespace());
        }
        Some(calls)
    }

    /// Takes the calls in tags and the text around them from the start of `held`.
    fn take_tagged(&mut self, is_last: bool) -> Parsed {
        let mut parsed = Parsed::default();
        while let Some(at) = self.held.find(OPEN) {
            let start = self.held[..at].trim_end().len();
            self.release(start, &mut parsed);
            let inside = at - start + OPEN.len();
            match self.tagged_calls(&self.held[inside..], is_last) {
                Tagged::Calls(calls, rest_bytes) => {
                    parsed.calls.extend(calls);
                    self.held.drain(..self.held.len() - rest_bytes);
                    (self.has_begun, self.follows_call) = (true, true);
                }
                Tagged::Text => self.release(inside, &mut parsed),
                Tagged::Unfinished => return parsed,
            }
        }
        let tag = (1..OPEN.len()).find(|bytes| self.held.ends_with(&OPEN[..*bytes])).unwrap_or(0);
        self.release(self.held[..self.held.len() - tag].trim_end().len(), &mut parsed);
        parsed
    }

    /// Returns the first bytes of `held` as text.
    fn release(&mut self, bytes: usize, parsed: &mut Parsed) {
        if bytes > 0 {
            parsed.content.extend(self.held.drain(..bytes));
            (self.has_begun, self.follows_call) = (true, false);
        }
    }

    /// Reads what follows an opening tag. The answer may end in place of the closing tag.
    fn tagged_calls(&self, text: &str, is_last: bool) -> Tagged {
        if !is_last && !text.contains(CLOSE) {
            return Tagged::Unfinished;
        }
        let (value, after) = match first_value(text) {
            Ok(found) => found,
            // The closing tag is inside a string.
            Err(error) if error.is_eof() && !is_last => return Tagged::Unfinished,
            Err(_) => return Tagged::Text,
        };
        let items = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
        let calls: Option<Vec<_>> = items.iter().map(|item| self.call(item)).collect();
        let Some(calls) = calls.filter(|calls| !calls.is_empty()) else { return Tagged::Text };
        let after = after.trim_start();
        match after.strip_prefix(CLOSE) {
            Some(rest) => Tagged::Calls(calls, rest.len()),
            None if !CLOSE.starts_with(after) => Tagged::Text,
            None if is_last => Tagged::Calls(calls, 0),
            None => Tagged::Unfinished,
        }
    }

    fn call(&self, value: &Value) -> Option<ToolCall> {
        let name = self.functions.iter().find(|name| value["name"] == **name)?.clone();
        let arguments = match value.get("arguments").or(value.get("parameters"))? {
            Value::String(text) => serde_json::from_str(text).ok()?,
            other => other.clone(),
        };
        arguments.is_object().then(|| ToolCall { name, arguments: arguments.to_string() })
    }
}

/// Meaning of the text after an opening tag.
enum Tagged {
    /// Calls, and the number of bytes after the closing tag.
    Calls(Vec<ToolCall>, usize),
    Text,
    Unfinished,
}

/// Returns the JSON value at the start of a text, and the text after it.
fn first_value(text: &str) -> serde_json::Result<(Value, &str)> {
    let mut values = Deserializer::from_str(text).into_iter();
    // A text of white space has no value; parsing it as a whole gives the error for that.
    let value = values.next().unwrap_or_else(|| serde_json::from_str(text))?;
    Ok((value, &text[values.byte_offset()..]))
}
