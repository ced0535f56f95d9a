//! Conversations in which a model calls the tools of a run, and reads their results.

use fleetune_spec::episode::Episode;
use serde_json::{Value, json};

use super::conversation::{Conversation, Message, Role};
use super::question::Question;
use super::reply::Reply;

/// Gives a conversation the `schemas` of a run's tools, unless it lists tools of its own.
pub fn offer_tools(conversation: &mut Conversation, schemas: &[Value]) {
    if conversation.tools.is_none() && !schemas.is_empty() {
        conversation.set_tools(schemas.into());
    }
}

/// Adds the text that an environment's `reset` has returned to the last message, as TRL does.
pub fn add_observation(conversation: &mut Conversation, observation: &str) {
    if let Some(last) = conversation.messages.last_mut() {
        last.surround("", observation);
    }
}

/// Returns the text of a question, or its messages without their images.
#[must_use]
pub fn messages_of(question: &Question) -> Value {
    match question {
        Question::Chat(chat) => chat.messages.iter().map(|it| json!(it.value)).collect(),
        _ => question.text().into(),
    }
}

/// Returns the message with the result of a call, for the chat template and as a row has it.
#[must_use]
pub fn result_message(name: &str, content: &str) -> (Message, Value) {
    let mut message = Message::new(Role::Tool, content);
    message.value.insert("name".into(), name.into());
    (message, json!({"role": "tool", "name": name, "content": content}))
}

/// Returns a turn of the model as a row has it.
#[must_use]
pub fn turn_message(reply: &Reply) -> Value {
    let mut message = json!({"role": "assistant", "content": reply.content});
    if !reply.reasoning.is_empty() {
        message["reasoning_content"] = reply.reasoning.as_str().into();
    }
    if !reply.calls.is_empty() {
        message["tool_calls"] = reply.tool_calls().into();
    }
    message
}

/// Returns the last turn of an episode with that episode.
#[must_use]
pub fn ending_episode(mut last: Reply, episode: Episode) -> Reply {
    last.episode = Some(Box::new(episode));
    last
}

/// Returns the episode that a reply ends, if its run has tools.
#[must_use]
pub fn episode_of(reply: &Reply) -> Option<&Episode> {
    reply.episode.as_deref()
}

/// Returns the number of a prompt's messages before the calls and results at its end, which a model with
/// tools produces itself.
pub(crate) fn question_len(messages: &[Message]) -> usize {
    let is_of_episode = |it: &Message| {
        it.role == Role::Tool || (it.role == Role::Assistant && it.value.contains_key("tool_calls"))
    };
    messages.iter().rposition(|it| !is_of_episode(it)).map_or(0, |last| last + 1)
}
