//! Context from a question that the parser of its answer needs.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::function::{Function, any_other, type_of};
use crate::chat::conversation::Conversation;
use crate::chat::question::Question;
use crate::chat::template::{PromptEnd, functions};

/// Functions that an answer may call, and the message that it continues. The default has neither.
#[derive(Clone, Debug, Default)]
pub struct ReplyContext {
    pub(super) functions: Vec<Function>,
    pub(super) continued: Option<String>,
}

impl ReplyContext {
    /// Returns that of a question. The answer continues a last message of the assistant.
    #[must_use]
    pub fn of(question: &Question) -> Self {
        match question {
            Question::Chat(conversation) => Self::of_chat(conversation),
            _ => Self::default(),
        }
    }

    pub(crate) fn of_chat(conversation: &Conversation) -> Self {
        let is_begun = PromptEnd::of_row(conversation) == PromptEnd::InLastMessage;
        Self {
            functions: conversation
                .tools
                .iter()
                .flat_map(functions)
                .filter_map(Function::of)
                .collect(),
            continued: is_begun.then(|| conversation.last_text().to_owned()),
        }
    }

    /// Adds the functions that an expected message calls, for rows that do not list their tools.
    #[must_use]
    pub fn expecting(mut self, message: &Value) -> Self {
        for call in functions(&message["tool_calls"]) {
            let arguments = call["arguments"].as_object().into_iter().flatten();
            let types: Map<_, _> =
                arguments.map(|(key, it)| (key.clone(), json!({"type": type_of(it)}))).collect();
            let function = json!({"name": call["name"], "parameters": {"properties": types}});
            // Of two functions with one name, parsers take the first.
            self.functions.extend(Function::of(&function));
        }
        self
    }

    /// Returns a context in which a call of an unknown function is a call too, if there are any functions.
    #[must_use]
    pub fn with_any_function(mut self) -> Self {
        if !self.functions.is_empty() {
            self.functions.push(any_other());
        }
        self
    }

    /// Returns the context of a later turn of the same conversation, which continues no message.
    #[must_use]
    pub fn for_new_turn(self) -> Self {
        Self { continued: None, ..self }
    }
}

/// Returns a context in which each word of an `expected` answer names a function, for a row of which only the
/// tokens are left. A parser then finds the calls of that answer, whatever their syntax.
#[must_use]
pub fn context_of_words(expected: &str) -> ReplyContext {
    let words = expected.split(|it: char| !it.is_alphanumeric() && !"_-.".contains(it));
    // Harmony writes `functions.NAME`.
    let names = BTreeSet::from_iter(words.map(|it| it.strip_prefix("functions.").unwrap_or(it)));
    let function = |name: &str| Function::of(&json!({"name": name, "parameters": {}}));
    ReplyContext { functions: names.into_iter().filter_map(function).collect(), continued: None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chat::reply::{ReplyParser, ReplyStart};
    use crate::chat::template::{CallSyntax, Markup};

    #[test]
    fn an_unknown_function_is_text_unless_a_run_can_answer_its_call() {
        let known = context_of_words("add");
        for (calls, inside) in [
            (CallSyntax::Json, r#"{"name": "sub", "arguments": {"a": 1}}"#),
            (CallSyntax::Xml, "<function=sub><parameter=a>1</parameter></function>"),
            (CallSyntax::Gemma, "call:sub{a:1}"),
            (CallSyntax::Lfm, "[sub(a=1)]"),
            (CallSyntax::Olmo, "sub(a=1)"),
            (CallSyntax::Mistral, r#"sub[ARGS]{"a": 1}"#),
        ] {
            let read = |context: ReplyContext, inside: &str| {
                let (markup, [open, close]) = (Markup { calls, ..Markup::default() }, calls.pair());
                let mut parser =
                    ReplyParser::new(markup, ReplyStart::Text, context.functions.into());
                let mut parts = parser.push(&format!("{open}{inside}{close}"));
                parts.append(&parser.finish());
                Vec::from_iter(parts.calls.into_iter().map(|it| it.name + &it.arguments))
            };
            assert!(read(known.clone(), inside).is_empty(), "{calls:?}");
            let open = known.clone().with_any_function();
            assert_eq!(read(open.clone(), inside), [r#"sub{"a":1}"#], "{calls:?}");
            assert!(read(open, &inside.replace("sub", "s b")).is_empty(), "{calls:?}");
        }
    }
}
