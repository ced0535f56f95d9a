//! Checks that a template leaves out no part of a conversation. Missing text, tools and calls refuse the row; other
//! missing parts are reported by name.

use super::escaped::{EscapedConversation, texts};
use super::markup::{Markup, ReasoningMarks};
use super::python;
use crate::chat::conversation::{Conversation, Message, Role};

/// Form in which a template must keep the text of an answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fidelity {
    /// Unchanged, because the model learns to write it.
    Exact,
    /// Also JSON-escaped or with other white space, as the text of other roles.
    Loose,
}

/// Checks that `written` has the text and the calls of each of the assistant's `turns`, in order.
pub(super) fn check_answers(
    conversation: &Conversation,
    escaped: &EscapedConversation,
    turns: &[usize],
    written: &str,
    fidelity: Fidelity,
) -> Result<(), String> {
    let mut rest = written;
    for i in turns {
        let content = escaped.contents[*i].as_str();
        let called = escaped.calls[*i].iter().all(|part| occurs(rest, part));
        let end = rest.find(content).map(|at| at + content.len());
        let end =
            end.or_else(|| (fidelity == Fidelity::Loose && occurs(rest, content)).then_some(0));
        let Some(end) = end.filter(|_| called) else {
            return Err(format!(
                "drops what the assistant {} in message {}; use a template that renders it, or leave it out",
                if called { "says" } else { "calls" },
                conversation.number(*i)
            ));
        };
        rest = &rest[end..];
    }
    Ok(())
}

/// Checks that `text` has the tools, the last message's reasoning and the text of all roles but the assistant.
pub(super) fn check_rest(
    conversation: &Conversation,
    escaped: &EscapedConversation,
    markup: Markup,
    text: &str,
) -> Result<(), String> {
    let tools = conversation.tools.iter().filter_map(|tools| tools.as_array()).flatten();
    let mut names = tools.filter_map(|tool| tool["function"]["name"].as_str());
    if let Some(name) = names.find(|name| !occurs(text, name)) {
        return Err(format!(
            "drops the tool `{name}`; use a template that renders `tools`, such as `chat_template: qwen`, or \
             leave that column out"
        ));
    }
    if escaped.reasoning.last().is_some_and(|thought| !text.contains(thought)) {
        let example = match markup.reasoning {
            Some(ReasoningMarks::Gemma) => {
                " (give the current `chat_template.jinja` of Google's Gemma 4 model as \
                 `chat_template_path`; earlier versions and their copies drop it)"
            }
            _ => "",
        };
        return Err(format!(
            "drops the reasoning of message {}; use a template that renders it{example}, or leave it out",
            conversation.number(escaped.len() - 1)
        ));
    }
    let beside_image = escaped.around_images.iter().find(|(_, part)| !occurs(text, part));
    match first_missing_message(conversation, escaped, text).or(beside_image.map(|(i, _)| *i)) {
        None => Ok(()),
        Some(i) => Err(format!(
            "drops what the {} says in message {}; use a template that renders it, or leave the message out",
            conversation.messages[i].role.name(),
            conversation.number(i)
        )),
    }
}

/// Returns the first message of a role other than the assistant whose text is missing.
fn first_missing_message(
    conversation: &Conversation,
    escaped: &EscapedConversation,
    text: &str,
) -> Option<usize> {
    let content = &escaped.contents;
    let mut rest = text;
    let in_order = content.iter().all(|content| match rest.find(content) {
        Some(at) => {
            rest = &rest[at + content.len()..];
            true
        }
        None => false,
    });
    if in_order {
        return None;
    }
    // Templates may change the order of messages. One text can be part of another, such as a tool's answer that the
    // assistant repeats, so it must occur as often as in the messages.
    let missing = |i: &usize| {
        let part = &content[*i];
        let needed = content.iter().map(|other| other.matches(part).count()).sum();
        !part.is_empty() && !occurs_times(text, part, needed)
    };
    let others = conversation.messages.iter().enumerate();
    let mut others = others.filter(|(_, m)| m.role != Role::Assistant).map(|(i, _)| i);
    others.find(missing)
}

fn occurs(text: &str, part: &str) -> bool {
    text.contains(part) || occurs_times(text, part, 1)
}

/// Returns whether `part` occurs at least `times` times in a text, also JSON-escaped or with other white space.
fn occurs_times(text: &str, part: &str, times: usize) -> bool {
    let quoted = python::quoted(part);
    let quoted = &quoted[1..quoted.len() - 1];
    let count = |part: &str| text.matches(part).count();
    let found = if quoted == part { count(part) } else { count(part) + count(quoted) };
    let squeezed = |text: &str| -> String {
        text.chars().filter(|c| !c.is_whitespace() && !matches!(c, '\\' | '"')).collect()
    };
    found >= times || squeezed(text).matches(&squeezed(part)).count() >= times
}

/// Returns names of other parts that are missing from `text`: reasoning of earlier turns, and variables and message keys
/// that the template's `source` does not mention.
pub(super) fn unread(
    conversation: &Conversation,
    escaped: &EscapedConversation,
    source: &str,
    text: &str,
) -> Vec<String> {
    let mut unread = Vec::new();
    let variables = conversation.arguments.keys().filter(|name| !names(source, name));
    unread.extend(variables.map(|name| format!("`chat_template_kwargs.{name}`")));
    for (key, value) in conversation.messages.iter().flat_map(Message::extra_keys) {
        let mut parts = texts(value).peekable();
        let written = parts.peek().is_some() && parts.all(|part| text.contains(part));
        if !written && !names(source, key) {
            unread.push(format!("`messages[].{key}`"));
        }
    }
    if escaped.reasoning.iter().any(|thought| !text.contains(thought)) {
        unread.push("reasoning of earlier turns".into());
    }
    unread.sort_unstable();
    unread.dedup();
    unread
}

/// Returns whether a template's source has `name` as a word.
fn names(source: &str, name: &str) -> bool {
    let in_word = |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric() || c == '_');
    source.match_indices(name).any(|(at, _)| {
        !in_word(source[..at].chars().next_back())
            && !in_word(source[at + name.len()..].chars().next())
    })
}
