//! Rows with text: Alpaca's columns, a prompt with its completion, or plain text.

use serde_json::Value;

use super::Sample;
use super::chats::{conversation, history, messages, with_system, without_prompt};
use super::columns::{Columns, required, text, text_if_any};
use crate::chat::conversation::{Message, Role};
use crate::values::abbreviate;

/// Parses Stanford Alpaca's columns. With a chat template, a row is a question and its answer.
/// Without one, it is the text that the Alpaca models were trained on (tatsu-lab/stanford_alpaca,
/// `train.py`).
pub(super) fn alpaca(columns: &Columns<'_>, has_template: bool) -> Result<Sample, String> {
    let instruction = text(columns, "instruction")?;
    let input = text_if_any(columns, "input")?;
    let output = text(columns, "output")?;
    if !has_template {
        let prompt = alpaca_prompt(columns, instruction, input)?;
        return Ok(Sample::Text { prompt, completion: output.to_owned() });
    }
    let question = match input {
        // As in LLaMA-Factory.
        Some(input) => format!("{instruction}\n{input}"),
        None => instruction.to_owned(),
    };
    let mut messages = with_system(columns, history(columns)?)?;
    messages.push(Message::new(Role::User, question));
    messages.push(Message::new(Role::Assistant, output));
    // As in LLaMA-Factory, answers of earlier turns are learned too.
    Ok(Sample::Chat { conversation: conversation(messages, columns)?, completion_from: Some(0) })
}

/// Returns the text before the answer of an Alpaca model.
pub(super) fn alpaca_prompt(
    columns: &Columns<'_>,
    instruction: &str,
    input: Option<&str>,
) -> Result<String, String> {
    if !history(columns)?.is_empty() {
        return Err("column `history` holds earlier turns, which only a chat template can \
                    render; name one as `chat_template`"
            .into());
    }
    let prompt = match input {
        Some(input) => format!(
            "Below is an instruction that describes a task, paired with an input that provides further context. \
             Write a response that appropriately completes the request.\n\n\
             ### Instruction:\n{instruction}\n\n### Input:\n{input}\n\n### Response:\n"
        ),
        None => format!(
            "Below is an instruction that describes a task. \
             Write a response that appropriately completes the request.\n\n\
             ### Instruction:\n{instruction}\n\n### Response:\n"
        ),
    };
    let system = with_system(columns, Vec::new())?;
    let system = system.first().and_then(Message::content);
    let system = system.map(|system| format!("{system}\n\n")).unwrap_or_default();
    Ok(system + &prompt)
}

/// Parses `prompt` and `completion`, which are both texts or both lists of messages.
pub(super) fn prompt_completion(columns: &Columns<'_>) -> Result<Sample, String> {
    let (prompt, completion) = (required(columns, "prompt")?, required(columns, "completion")?);
    match (prompt, completion) {
        (Value::Array(_), Value::Array(_)) => {
            let mut all = with_system(columns, messages(columns, "prompt")?)?;
            let completion_from = Some(all.len());
            all.extend(without_prompt(&all, messages(columns, "completion")?));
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
