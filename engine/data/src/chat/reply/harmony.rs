//! Answers of gpt-oss, in OpenAI's Harmony format. An answer is a series of messages, and the header of each says
//! whether it is reasoning, a call or text:
//!
//! ```text
//! <|channel|>analysis<|message|>REASONING<|end|>
//! <|start|>assistant<|channel|>commentary to=functions.NAME <|constrain|>json<|message|>ARGUMENTS<|call|>
//! <|start|>assistant<|channel|>final<|message|>TEXT<|return|>
//! ```

use std::sync::Arc;

use super::function::{Function, find};
use super::held::{Trimmed, partial_mark};
use super::{ReplyParts, syntax};

const MESSAGE: &str = "<|message|>";
const CHANNEL: &str = "<|channel|>";
/// Marks that end a message. The last two also end the answer, unless the request ignores EOS.
const ENDS: [&str; 3] = ["<|end|>", "<|call|>", "<|return|>"];
pub(super) const MARKS: [&str; 7] =
    ["<|start|>", CHANNEL, "<|constrain|>", MESSAGE, ENDS[0], ENDS[1], ENDS[2]];
/// Start of the recipient of a call.
const FUNCTIONS: &str = "functions.";
/// Beginnings of a header.
const HEADERS: [&str; 2] = ["<|", "to="];

#[derive(Debug, PartialEq, Eq)]
enum Section {
    Header,
    Reasoning,
    Text,
    /// A message to this recipient.
    Call(String),
}

#[derive(Debug)]
pub(super) struct HarmonyParser {
    functions: Arc<[Function]>,
    section: Section,
    held: String,
    reasoning: Trimmed,
}

impl HarmonyParser {
    /// Creates a parser that is before a header, or that `continues` the text of a message.
    pub(super) fn new(functions: Arc<[Function]>, continues: bool) -> Self {
        let section = if continues { Section::Text } else { Section::Header };
        Self { functions, section, held: String::new(), reasoning: Trimmed::default() }
    }

    /// Adds a part, and returns what is now certain.
    pub(super) fn push(&mut self, part: &str, is_last: bool) -> ReplyParts {
        self.held.push_str(part);
        let mut reply = ReplyParts::default();
        while self.section != Section::Header || self.take_header(is_last) {
            let ends = ENDS.iter().filter_map(|end| Some((self.held.find(end)?, end.len())));
            let Some((at, end_bytes)) = ends.min() else {
                let kept = match self.section {
                    _ if is_last => None,
                    Section::Call(_) => break,
                    _ => ENDS.iter().map(|end| partial_mark(&self.held, end)).max(),
                };
                self.take_body(self.held.len() - kept.unwrap_or(0), &mut reply);
                break;
            };
            self.take_body(at, &mut reply);
            self.held.drain(..end_bytes);
            self.section = Section::Header;
            // A line break separates the reasoning of several messages.
            self.reasoning.push("\n");
        }
        reply
    }

    /// Takes a header from `held`, and returns whether a body follows. A text without a header is a body.
    fn take_header(&mut self, is_last: bool) -> bool {
        let start = self.held.trim_start();
        let may_grow = |header: &str| header.starts_with(start) && (!is_last || start.is_empty());
        if !HEADERS.iter().any(|header| start.starts_with(header) || may_grow(header)) {
            self.section = Section::Text;
            return true;
        }
        let Some((header, body)) = self.held.split_once(MESSAGE) else { return false };
        let word = |mark| {
            let (_, rest) = header.split_once(mark)?;
            rest.split(|letter: char| letter == '<' || letter.is_whitespace()).next()
        };
        self.section = match (word("to="), word(CHANNEL)) {
            (Some(recipient), _) => Section::Call(recipient.to_owned()),
            (None, Some("analysis")) => Section::Reasoning,
            (None, _) => Section::Text,
        };
        self.held = body.to_owned();
        true
    }

    /// Moves the first bytes of `held` into the reply. An invalid call is text, which keeps its
    /// recipient if the model has tools, so that it counts as a malformed call.
    fn take_body(&mut self, bytes: usize, reply: &mut ReplyParts) {
        let body: String = self.held.drain(..bytes).collect();
        let call = |recipient: &str| {
            let name = recipient.strip_prefix(FUNCTIONS)?;
            let function = find(&self.functions, name)?;
            Some(syntax::call(&function, serde_json::from_str(&body).ok()?))
        };
        match &self.section {
            Section::Reasoning => reply.reasoning += &self.reasoning.push(&body),
            Section::Call(recipient) => match call(recipient) {
                Some(call) => reply.calls.push(call),
                None if self.functions.is_empty() || !recipient.starts_with(FUNCTIONS) => {
                    reply.content += &body;
                }
                None => reply.content += &format!("to={recipient} {body}"),
            },
            Section::Header | Section::Text => reply.content += &body,
        }
    }
}

#[cfg(test)]
mod tests {
    use fleetune_spec::calls::malformed_calls;

    use super::super::function::any_other;
    use super::*;

    #[test]
    fn a_call_with_broken_arguments_is_malformed() {
        for (arguments, counts) in [("{}", [1, 0]), ("{\"a\": ", [0, 1])] {
            let text =
                format!("<|channel|>commentary to=functions.f json{MESSAGE}{arguments}<|call|>");
            let reply = HarmonyParser::new([any_other()].into(), false).push(&text, true);
            assert_eq!([reply.calls.len(), malformed_calls(&reply.content)], counts, "{text}");
        }
    }
}
