//! Rows with text: Alpaca's columns, a prompt with its completion, or plain text.

use serde_json::Value;

use super::Sample;
use super::chats::{conversation, dialogue, history, messages, with_system, without_prompt};
use super::columns::{Columns, required, text};
use super::preferences::question;
use crate::chat::conversation::{Conversation, Message, Role};
use crate::values::abbreviate;

/// Parses Stanford Alpaca's columns as a question and its answer.
pub(super) fn alpaca(columns: &Columns<'_>, has_template: bool) -> Result<Sample, String> {
    let mut messages = question(columns, "instruction")?;
    messages.push(Message::new(Role::Assistant, text(columns, "output")?));
    let conversation = instructed(messages, columns, has_template)?;
    // As in LLaMA-Factory, answers of earlier turns are learned too.
    Ok(Sample::Chat { conversation, completion_from: Some(0) })
}

/// Makes a conversation of the messages of Alpaca's columns. Without a chat template it becomes
/// text, which has no place for tools or earlier turns.
pub(super) fn instructed(
    messages: Vec<Message>,
    columns: &Columns<'_>,
    has_template: bool,
) -> Result<Conversation, String> {
    if has_template {
        return conversation(messages, columns);
    }
    if !history(columns)?.is_empty() {
        return Err("column `history` holds earlier turns, which only a chat template can \
                    render; name one as `chat_template`"
            .into());
    }
    Conversation::new(messages)
}

/// Parses `prompt` and `completion`, which are texts or lists of messages. A text after messages is
/// the answer of the assistant.
pub(super) fn prompt_completion(columns: &Columns<'_>) -> Result<Sample, String> {
    let (prompt, completion) = (required(columns, "prompt")?, required(columns, "completion")?);
    match (prompt, completion) {
        (Value::Array(_), Value::Array(_)) => {
            let mut all = with_system(columns, messages(columns, "prompt")?)?;
            let completion_from = Some(all.len());
            all.extend(without_prompt(&all, messages(columns, "completion")?));
            Ok(Sample::Chat { conversation: conversation(all, columns)?, completion_from })
        }
        (Value::Array(_), Value::String(answer)) => {
            let mut all = dialogue(columns, "prompt")?;
            let completion_from = Some(all.len());
            all.push(Message::new(Role::Assistant, answer.as_str()));
            Ok(Sample::Chat { conversation: conversation(all, columns)?, completion_from })
        }
        (Value::Array(_), other) | (other, Value::Array(_)) => Err(format!(
            "one of `prompt` and `completion` is a list of messages, the other {}; make both the same",
            abbreviate(other)
        )),
        _ => Ok(Sample::Text {
            prompt: text(columns, "prompt")?.to_owned(),
            completion: text(columns, "completion")?.to_owned(),
        }),
    }
}

/// Parses the text column `name`. All of its tokens are trained on.
pub(super) fn plain(columns: &Columns<'_>, name: &str) -> Result<Sample, String> {
    Ok(Sample::Plain(text(columns, name)?.to_owned()))
}
