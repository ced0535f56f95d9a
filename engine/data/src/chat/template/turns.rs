//! Messages in an order that a template takes: joined or split where it would drop or refuse them.

use serde_json::Value;

use super::traits::{SystemPlace, TurnTraits};
use crate::chat::conversation::{Message, Role};
use crate::chat::tool_results::paired_by_first_id;
use crate::stored::ResultOrder;

impl TurnTraits {
    /// Joins all system messages at the start.
    pub(super) fn join_systems(self, messages: &mut Vec<Message>) {
        if self.takes_one_system {
            messages.sort_by_key(|message| message.role != Role::System);
            join(messages, "\n\n", |_, later| later.role == Role::System);
        }
    }

    /// Moves the system message into a question where it would be lost. One that the template never reads is moved
    /// only if it `is_ours`, the description of tools.
    pub(super) fn move_system(self, messages: &mut Vec<Message>, is_ours: bool) {
        let mut questions = (0..messages.len()).filter(|i| messages[*i].role == Role::User);
        let to = match self.system {
            SystemPlace::Nowhere if is_ours => questions.next(),
            SystemPlace::ClosingQuestion => {
                questions.next_back().filter(|i| i + 1 < messages.len())
            }
            _ => None,
        };
        if let Some(to) = to.filter(|_| messages[0].role == Role::System) {
            let system = format!("{}\n\n", messages[0].content().unwrap_or_default());
            messages[to].surround(&system, "");
            messages.remove(0);
        }
    }

    /// Joins results that are written as a user's message with the user's messages after them.
    pub(super) fn join_results(self, messages: &mut Vec<Message>) {
        if self.alternates {
            let is_user = |message: &Message| message.value["role"] == Role::User.name();
            join(messages, "\n", |it, later| {
                it.role == Role::Tool && is_user(it) && is_user(later)
            });
        }
    }

    /// Gives each of several answered calls a message of its own, before its result.
    pub(super) fn split_calls(self, messages: &mut Vec<Message>, order: ResultOrder) {
        if !self.takes_one_call {
            return;
        }
        let mut rest = std::mem::take(messages).into_iter().peekable();
        while let Some(mut message) = rest.next() {
            let results = std::iter::from_fn(|| rest.next_if(|it| it.role == Role::Tool));
            let mut results: Vec<_> = results.collect();
            let calls = message.value.get_mut("tool_calls").and_then(Value::as_array_mut);
            let Some(calls) = calls.filter(|calls| calls.len() == results.len()) else {
                messages.push(message);
                messages.append(&mut results);
                continue;
            };
            if order == ResultOrder::AsGiven {
                results = paired_by_first_id(calls, results);
            }
            for (call, result) in std::mem::take(calls).into_iter().zip(results) {
                message.value.insert("tool_calls".into(), vec![call].into());
                let next = Message {
                    value: Message::new(Role::Assistant, "").value,
                    images: Vec::new(),
                    ..message
                };
                messages.extend([std::mem::replace(&mut message, next), result]);
            }
        }
    }
}

/// Appends each message to the one before it, if `belongs` says so.
fn join(messages: &mut Vec<Message>, gap: &str, belongs: impl Fn(&Message, &Message) -> bool) {
    messages.dedup_by(|later, first| {
        let joins = belongs(first, later);
        if joins {
            first.append(gap, later);
        }
        joins
    });
}
